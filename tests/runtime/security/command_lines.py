"""Generates command lines for every row of the command table, from the row's usage text."""

from __future__ import annotations

import re
from collections.abc import Iterator
from functools import cache
from itertools import islice, product

from riverbus.commands import Answered
from riverbus.wire.redis.table import ROWS, command_of

LEAVES = [leaf for row in ROWS.values() for leaf in row.subcommands.values() or [row]]
# A line has these marks where the test fills in its own values.
NAME, OWN, ID, DUMPED = "@name", "@own", "1-1", "@dumped"
_NAMES = {"key", "channel", "shardchannel", "pattern", "source", "sourcekey", "outbox"}
_TARGETS = {"newkey", "destination", "destkey"}
_COMMON = {
    "group": "g",
    "consumer": "c",
    "min-idle": "0",
    "payload": DUMPED,
    "numkeys": "1",
    "numids": "1",
    "*|id": "*",
}
# Other placeholders become the value of "". A line is kept if the parser accepts it.
_VALUES = (
    {"": "1", "start": "-", "end": "+", "id": ID, "id|$": "0", "id|$|+": "0", "id|new": ">", "threshold": "0"},
    {"": "1", "start": "0", "id": "0-0", "id|$": "$", "id|$|+": "+", "id|new": "0", "ttl": "0", "type": "u8"},
    {"": "1", "min": "-", "max": "+", "timeout": "0.001"},
)
_FORMS_MAX = 12  # of one row


def _forms(tokens: list[str]) -> list[list[str]]:
    """Consumes tokens up to a closing bracket. Returns the shortest form, and those that differ from it in one item."""
    choices: list[list[list[str]]] = [[]]  # the alternatives, each a list of items
    while tokens and (token := tokens.pop(0)) not in ("]", ")"):
        if token == "|":
            choices.append([])
        elif token in ("[", "("):
            inner = _forms(tokens)
            choices[-1].append([[], *inner] if token == "[" else inner)
        elif token != "...":
            choices[-1].append([[word] for word in ([token] if token[0] == "<" else token.split("|")) if word])
    forms = []
    for items in choices:
        first = [item[0] for item in items]
        varied = [[*first[:at], other, *first[at + 1 :]] for at, item in enumerate(items) for other in item[1:]]
        last = [item[-1] for item in items]
        forms += [[word for part in parts for word in part] for parts in (first, last, *varied)]
    return forms


def _filled(form: list[str], values: dict[str, str], is_swapped: bool) -> Iterator[str]:
    for word in form:
        holder = word[1:-1]
        if word[0] != "<":
            yield word
        elif holder in _NAMES | _TARGETS:
            yield NAME if (holder in _NAMES) != is_swapped else OWN
        else:
            yield values.get(holder) or _COMMON.get(holder) or values[""]


def has_names(row) -> bool:
    return not _NAMES.isdisjoint(re.findall("<([^>]*)>", row.usage))


@cache
def lines_of(name: str) -> list[str]:
    """Returns valid lines of a command, with each option, and with the name in the source and in the destination."""
    [row] = [each for each in LEAVES if each.name == name]
    tokens = re.findall(r"<[^>]*>|[\[\]()]|[^\s\[\]()<]+", row.usage.replace("<id|>>", "<id|new>"))
    swaps = (False, True) if not _TARGETS.isdisjoint(re.findall("<([^>]*)>", row.usage)) else (False,)
    lines = {}
    for form, values, is_swapped in product(islice(_forms(tokens), _FORMS_MAX), _VALUES, swaps):
        words = [*name.upper().split("|"), *_filled(form, values, is_swapped)]
        command = command_of([word.encode() for word in words])
        if type(command) is not Answered or not has_names(row):
            lines[" ".join(words)] = None
    return list(lines)

"""Short ways to write a row of the command table: defaults, words for tuples, containers with their HELP.

row.py says what a row is. The rows of a family stand below its parsers.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable, Mapping
from dataclasses import replace
from functools import partial
from itertools import takewhile
from typing import Any, get_type_hints

from riverbus.commands import FACTS, Answered, Command, Order, name_of
from riverbus.commands.bounds import I64, Elements, Name, Value
from riverbus.wire.redis import introspection
from riverbus.wire.redis.grammar import Arguments
from riverbus.wire.redis.parsing import checked_body, checked_channel, integer, writable_key
from riverbus.wire.redis.row import CommandRow, Parse

PER_ID = "O(1) for each id"
RETURNED = "O(N) over the messages returned"

_INNERMOST_BRACKETS = re.compile(r"\[[^\[\]]*\]")
_LAYOUTS = {(1, 1, 1): "key", (1, -1, 1): "keys"}  # by where the keys stand: (first, last, step)

# By the type of a field: the parser of its argument, and its word in a layout.
_ARGUMENTS: dict[object, tuple[Callable[[bytes], object], str]] = {
    Name: (checked_channel, "key"),
    tuple[Name, ...]: (checked_channel, "keys"),
    Value: (checked_body, "value"),
    Elements: (checked_body, "elements"),
    I64: (integer, ""),
}


def always(command: Command) -> Parse:
    return lambda args: command


def row(
    name: str,
    flags: str,
    parse: Parse | Arguments,
    since: str,
    complexity: str,
    summary: str,
    usage: str = "",
    *,
    group: str,
    arity: int | None = None,
    categories: str = "",
    keys: tuple[int, int, int] | None = None,
    key_flags: str = "",
    destination_flags: str = "",
    key_keyword: str = "",
    key_keyword_from: int = 1,
    key_count_at: int = 0,
    layout: str | None = None,
    tips: str = "",
) -> CommandRow:
    """A row. Its arity follows from `usage`, unless that has alternatives of several words.

    With `key_flags`, the first argument is the only key, unless `keys`, `key_keyword` or `key_count_at` says otherwise.
    """
    first = 1 + name.count("|")
    if arity is None:
        arity = _arity_of(usage, first)
    if keys is None:
        keys = (first, first, 1) if key_flags and not key_keyword and not key_count_at else (0, 0, 0)
    if layout is None:
        layout = "" if arity == 1 else _LAYOUTS.get(keys)
    return CommandRow(
        name=name,
        arity=arity,
        flags=tuple(flags.split()),
        parse=parse.parser(first) if isinstance(parse, Arguments) else parse,
        group=group,
        since=since,
        complexity=complexity,
        summary=summary,
        usage=usage,
        categories=tuple(categories.split()),
        keys=keys,
        key_flags=tuple(key_flags.split()),
        destination_flags=tuple(destination_flags.split()),
        key_keyword=key_keyword,
        key_keyword_from=key_keyword_from,
        key_count_at=key_count_at,
        layout=layout,
        tips=tuple(tips.split()),
    )


def _arity_of(usage: str, name_words: int) -> int:
    """Counts the words outside brackets. Redis writes "at least so many" as a negative number."""
    required = usage
    while _INNERMOST_BRACKETS.search(required):
        required = _INNERMOST_BRACKETS.sub("", required)
    count = name_words + len(required.split())
    return count if required == usage else -count


def row_of(
    family: Callable[..., CommandRow],
    command: Any,
    flags: str,
    *docs: str,
    fixed: Mapping[str, object] = {},
    **more: str,
) -> CommandRow:
    """The row of a command whose arguments are its required fields: a key and what follows it, or only `keys`.

    Name, parser, usage, key positions, layout and the flag `write` or `readonly` follow from the type. `docs`
    are since, complexity and summary. `fixed` gives fields that the name decides. With `denyoom` it may create its key.
    """
    fields = [field for field in command._fields if field not in command._field_defaults and field not in fixed]
    hints = get_type_hints(command, include_extras=True)
    parsers, words = zip(*[_ARGUMENTS[hints[field]] for field in fields], strict=True)
    if "denyoom" in flags:
        parsers = (writable_key, *parsers[1:])
    name = name_of(command(*fields, **fixed))
    first, is_variadic = 1 + name.count("|"), words[-1] in ("keys", "elements")
    singles = parsers[: len(fields) - is_variadic]
    parse = Arguments(partial(command, **fixed), *singles, rest=parsers[-1] if is_variadic else None)
    last, shown = first if singles else -1, [f"<{it}>" for it in ("key", *fields[1:])]
    if is_variadic:
        item = fields[-1].removesuffix("s")
        shown[-1] = f"<{item}> [<{item}> ...]"
    usage = " ".join(shown)
    flags = f"{'write' if FACTS[command].order is Order.WRITE else 'readonly'} {flags}"
    layout = " ".join(takewhile(bool, words)) if first == 1 else None
    return family(name, flags, parse, *docs, usage, keys=(first, last, 1), layout=layout, **more)


def container(
    family: Callable[..., CommandRow], name: str, since: str, summary: str, subcommands: Iterable[CommandRow]
) -> CommandRow:
    """A command that only has subcommands. Its HELP has the categories of `family`, and it has none itself."""
    one = family(name, "", always(Answered(None)), since, "", summary, arity=-2)  # the arity keeps its parser unused
    return with_subcommands(replace(one, categories=()), " ".join(one.categories), subcommands)


def with_subcommands(one: CommandRow, help_categories: str, subcommands: Iterable[CommandRow]) -> CommandRow:
    """The row with its subcommands, and a HELP made of them."""
    name = one.name
    help_row = row(
        f"{name}|help", "loading stale", always(Answered(None)), "5.0.0", "O(1)", "Print this help.",
        group=one.group, categories=help_categories,
    )  # fmt: skip
    by_name = {each.name.partition("|")[2].encode(): each for each in (*subcommands, help_row)}
    answer = Answered(introspection.help_of(name, by_name), help_row.name)
    by_name[b"help"] = replace(help_row, parse=always(answer))
    return replace(one, subcommands=by_name)

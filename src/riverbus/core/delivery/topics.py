"""The nodes of a cluster report on themselves by topic, for `riverbus top`, `explain`, `doctor` and the console.

A topic is a name and a function. The function gets what was asked, as text, and returns what JSON can have; a long one
is a task of the run queue (core/steps.py). It raises ValueError to refuse what was asked. Any part of a node adds
topics (`Delivery.topics`), and `ask_all` gets the answers of all nodes in reach.

Names of channels and clients are bytes. In JSON they are text, in which `\\xff` stands for a byte that is not valid
text.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping, Sequence
from inspect import isgenerator
from traceback import extract_tb
from typing import Any

import msgspec

from riverbus.core.roster import name_of
from riverbus.core.steps import Task
from riverbus.limits import ANSWER_BYTES_MAX

Given = Mapping[str, str]
Tell = Callable[[Given], object]
ROWS_DEFAULT, ROWS_MAX = 100, 1000  # the rows of an answer that lists something
_ESCAPE = re.compile(rb"\\(?:\\|x([0-9a-f]{2}))")


class Told(msgspec.Struct, frozen=True):
    """One node's answer: `json`, or why it has none."""

    node: int  # its peer number
    json: bytes = b""
    refusal: str = ""


class Topics:
    def __init__(self, on_unreadable: Callable[[OSError], object] = lambda _: None) -> None:
        self._on_unreadable = on_unreadable
        self._tells: dict[str, Tell] = {}

    def add(self, topic: str, tell: Tell) -> None:
        assert topic not in self._tells
        self._tells[topic] = tell

    def tell(self, node: int, topic: str, given: Given) -> Task[Told]:
        tell = self._tells.get(topic)
        if tell is None:
            return Told(node, refusal=f"this node's version knows nothing about {topic}")
        try:
            found: Any = tell(given)
            if isgenerator(found):
                found = yield from found
            json = msgspec.json.encode(found)  # UnicodeEncodeError: a client's bytes were taken for text
        except ValueError as error:
            return Told(node, refusal=shown(str(error)))
        except OSError as error:
            self._on_unreadable(error)
            return Told(node, refusal=shown(f"this node can't read its history: {error}"))
        except Exception as error:  # noqa: BLE001 - all nodes are asked at once: a mistake must not end them all
            at = extract_tb(error.__traceback__)[-1]
            return Told(node, refusal=f"a mistake in Riverbus: {error!r} at {at.name}:{at.lineno}")
        return Told(node, json) if len(json) <= ANSWER_BYTES_MAX else Told(node, refusal="the answer is too long")


def joined(told: Sequence[Told], nodes: Sequence[int]) -> dict[str, object]:
    """The answers by node, and the nodes that have none, with the reason. Raises ValueError: this node refused.

    `nodes` are the peer numbers of all members, with this node first.
    """
    by_node = {each.node: each for each in told}
    if (own := by_node.get(nodes[0])) is not None and own.refusal:
        raise ValueError(own.refusal)
    answers = {name_of(node): msgspec.Raw(each.json) for node, each in sorted(by_node.items()) if each.json}
    silent = {
        name_of(node): by_node[node].refusal if node in by_node else "no answer in time"
        for node in nodes
        if node not in by_node or by_node[node].refusal
    }
    return {"nodes": answers, "silent": silent}


def limit_of(given: Given) -> int:
    """How many rows are asked for by `limit`. Raises ValueError."""
    limit = given.get("limit", str(ROWS_DEFAULT))
    if not limit.isdecimal() or not 0 < int(limit) <= ROWS_MAX:
        raise ValueError(f"limit is a number from 1 to {ROWS_MAX}")
    return int(limit)


def text_of(name: bytes) -> str:
    """A name as JSON has it."""
    return name.replace(b"\\", b"\\\\").decode(errors="backslashreplace")


def shown(text: str) -> str:
    """Makes text fit for JSON. Names of users and errors may hold a client's bytes that are not valid text."""
    return text_of(text.encode(errors="surrogateescape"))


def name_of_text(text: str) -> bytes:
    """The name that this text stands for."""
    return _ESCAPE.sub(lambda found: bytes.fromhex(found[1].decode()) if found[1] else b"\\", text.encode())

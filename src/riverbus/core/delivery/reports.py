"""The nodes of a cluster report on themselves by topic, for `riverbus top`, `explain`, `doctor` and the console.

A topic is a name and a function. The function gets what was asked, as text, and returns what JSON can have; a long one
is a task of the run queue (core/loop/steps.py). It raises ValueError to refuse what was asked. Any part of a node adds
topics (`Delivery.reports`), and `ask_all` gets the answers of all nodes in reach. A topic about clients asks
the node's workers and edges, too (`ask_gateways`), and includes their answers in its own.

Names of channels and clients are bytes. In JSON they are text, in which `\\xff` stands for a byte that is not valid
text.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from inspect import isgenerator
from traceback import extract_tb
from typing import Any, TypeVar

import msgspec

from riverbus.core.loop.steps import Task
from riverbus.core.model.membership import name_of
from riverbus.limits import ANSWER_BYTES_MAX, BYTES_PER_US, GATEWAY_ANSWER_S

Given = Mapping[str, str]
MakeReport = Callable[[Given], object]
ROWS_DEFAULT, ROWS_MAX = 100, 1000  # the rows of an answer that lists something
NO_ANSWER = "no answer in time"
Found = TypeVar("Found")
_ESCAPE = re.compile(rb"\\(?:\\|x([0-9a-f]{2}))")


class NodeReport(msgspec.Struct, frozen=True):
    """One node's answer: `json`, or why it has none."""

    node: int  # its peer number
    json: bytes = b""
    refusal: str = ""
    unheard: dict[str, str] = {}  # its gateways that are missing in the answer, with the reason


class Inquiry(int):
    """A task yields it, as a cost, to ask this node's gateways. core/sessions/gateways.py resumes the task then.

    Any other driver goes on at once, as if there were no gateways.
    """

    report_name: str
    given: Given
    origins: Collection[int] | None  # of the gateways to ask; None: all
    wait_s: float
    answers: list[tuple[int, str, NodeReport]]  # origin, name, and what it told


def ask_gateways(
    report_name: str,
    given: Given,
    kind: type[Found],
    origins: Collection[int] | None = None,
    wait_s: float = GATEWAY_ANSWER_S,
) -> Task[list[tuple[int, str, Found]]]:
    """The origin, name and answer of each gateway that has one in time."""
    inquiry = Inquiry()
    inquiry.report_name, inquiry.given, inquiry.origins, inquiry.wait_s, inquiry.answers = (
        report_name,
        given,
        origins,
        wait_s,
        [],
    )
    yield inquiry
    found = []
    for at, (origin, name, told) in enumerate(inquiry.answers):
        if told.json:
            try:
                found.append((origin, name, msgspec.json.decode(told.json, type=kind)))
            except msgspec.DecodeError as error:
                inquiry.answers[at] = origin, name, NodeReport(0, refusal=f"its release answers otherwise: {error}")
            yield len(told.json) // BYTES_PER_US
    return found


class Reports:
    def __init__(self, on_unreadable: Callable[[OSError], object] = lambda _: None) -> None:
        self._on_unreadable = on_unreadable
        self._tells: dict[str, MakeReport] = {}

    def add(self, report_name: str, tell: MakeReport) -> None:
        assert report_name not in self._tells
        self._tells[report_name] = tell

    def tell(self, node: int, report_name: str, given: Given) -> Task[NodeReport]:
        tell = self._tells.get(report_name)
        if tell is None:
            return NodeReport(node, refusal=f"this node's version knows nothing about {report_name}")
        inquiries: list[Inquiry] = []
        try:
            found: Any = tell(given)
            if isgenerator(found):
                found = yield from _noting(found, inquiries)
            json = msgspec.json.encode(found)  # UnicodeEncodeError: a client's bytes were taken for text
        except ValueError as error:
            return NodeReport(node, refusal=shown(str(error)))
        except OSError as error:
            self._on_unreadable(error)
            return NodeReport(node, refusal=shown(f"this node can't read its history: {error}"))
        except Exception as error:  # noqa: BLE001 - all nodes are asked at once: a mistake must not end them all
            at = extract_tb(error.__traceback__)[-1]
            return NodeReport(node, refusal=f"a mistake in Riverbus: {error!r} at {at.name}:{at.lineno}")
        if len(json) > ANSWER_BYTES_MAX:
            return NodeReport(node, refusal="the answer is too long")
        unheard = {name: told.refusal for each in inquiries for _, name, told in each.answers if told.refusal}
        return NodeReport(node, json, unheard=unheard)


def _noting(task: Iterator[Any], inquiries: list[Inquiry]) -> Task[object]:
    while True:
        try:
            cost = next(task)
        except StopIteration as end:
            return end.value
        if type(cost) is Inquiry:
            inquiries.append(cost)
        yield cost


def joined(told: Sequence[NodeReport], nodes: Sequence[int]) -> dict[str, object]:
    """The answers by node, and the nodes that have none, with the reason. Raises ValueError: this node refused.

    `nodes` are the peer numbers of all members, with this node first. A gateway without an answer is among the
    silent ones, as in `1/worker-2`.
    """
    by_node = {each.node: each for each in told}
    if (own := by_node.get(nodes[0])) is not None and own.refusal:
        raise ValueError(own.refusal)
    answers = {name_of(node): msgspec.Raw(each.json) for node, each in sorted(by_node.items()) if each.json}
    silent = {
        name_of(node): by_node[node].refusal if node in by_node else NO_ANSWER
        for node in nodes
        if node not in by_node or by_node[node].refusal
    }
    silent |= {f"{name_of(each.node)}/{name}": why for each in told for name, why in each.unheard.items()}
    return {"nodes": answers, "silent": silent}


def as_given(asked: msgspec.Struct) -> Given:
    """For a question that only nodes ask, and that is more than some words."""
    return {"asked": msgspec.json.encode(asked).decode()}


def from_given(given: Given, kind: type[Found]) -> Found:
    """Raises ValueError."""
    try:
        return msgspec.json.decode(given.get("asked", ""), type=kind)
    except msgspec.DecodeError as error:
        raise ValueError(f"the question is of another release: {error}") from None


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

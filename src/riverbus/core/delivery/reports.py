"""Named reports in which a node describes itself, for `riverbus top`, `explain`, `doctor` and the console.

A report consists of a name and a function. The function receives its arguments as text and returns a JSON-serializable
value, or raises ValueError to reject the arguments. A slow report is written as a task for the run queue
(core/loop/steps.py).

Any component of a node can register reports in `Delivery.reports`, and `ask_all` collects a report from all reachable
nodes. A report about clients also queries the node's workers and edges with `ask_gateways`, and includes their answers.

Channel and client names are arbitrary bytes, but JSON requires text. A byte that is not valid text is therefore
escaped, for example as `\\xff`.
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
from riverbus.quoting import echoed

Given = Mapping[str, str]
MakeReport = Callable[[Given], object]
ROWS_DEFAULT, ROWS_MAX = 100, 1000  # the rows of an answer that lists something
NO_ANSWER = "no answer in time"
UNKNOWN_REPORT = "this node's version knows nothing about"
Found = TypeVar("Found")
_ESCAPE = re.compile(rb"\\(?:\\|x([0-9a-f]{2}))")


class NodeReport(msgspec.Struct, frozen=True):
    """One node's answer: `json`, or why it has none."""

    node: int  # its peer number
    json: bytes = b""
    refusal: str = ""
    unheard: dict[str, str] = {}  # its gateways that are missing in the answer, with the reason


class Inquiry(int):
    """A request for a report from this node's gateways, which a task yields as its cost.

    core/sessions/gateways.py resumes the task with the answers. Any other driver goes on at once, as if there were no
    gateways.
    """

    report_name: str
    given: Given
    origins: Collection[int] | None  # of the gateways to ask; None: all
    wait_s: float
    answers: list[tuple[int, str, NodeReport]]  # origin, name, and answer


def ask_gateways(
    report_name: str,
    given: Given,
    kind: type[Found],
    origins: Collection[int] | None = None,
    wait_s: float = GATEWAY_ANSWER_S,
) -> Task[list[tuple[int, str, Found]]]:
    """Asks this node's gateways for a report. Returns the origin, name and answer of each that has one in time."""
    inquiry = Inquiry()
    inquiry.report_name, inquiry.given = report_name, given
    inquiry.origins, inquiry.wait_s, inquiry.answers = origins, wait_s, []
    yield inquiry
    found = []
    for at, (origin, name, report) in enumerate(inquiry.answers):
        if report.json:
            try:
                found.append((origin, name, msgspec.json.decode(report.json, type=kind)))
            except msgspec.DecodeError as error:
                inquiry.answers[at] = origin, name, NodeReport(0, refusal=f"its release answers otherwise: {error}")
            yield len(report.json) // BYTES_PER_US
    return found


class Reports:
    def __init__(self, on_unreadable: Callable[[OSError], object] = lambda _: None) -> None:
        self._on_unreadable = on_unreadable
        self._makers: dict[str, MakeReport] = {}

    def add(self, report_name: str, maker: MakeReport) -> None:
        assert report_name not in self._makers
        self._makers[report_name] = maker

    def make(self, node: int, report_name: str, given: Given) -> Task[NodeReport]:
        """Makes the named report, and returns it as JSON. Any error becomes a refusal."""
        maker = self._makers.get(report_name)
        if maker is None:
            return NodeReport(node, refusal=f"{UNKNOWN_REPORT} {report_name}")
        unheard: dict[str, str] = {}
        try:
            found: Any = maker(given)
            if isgenerator(found):
                found, unheard = yield from with_unheard(found)
            json = msgspec.json.encode(found)  # UnicodeEncodeError: a client's bytes were taken for text
        except ValueError as error:
            return NodeReport(node, refusal=shown(str(error)))
        except OSError as error:
            self._on_unreadable(error)
            return NodeReport(node, refusal=shown(f"this node can't read its history: {error}"))
        except Exception as error:  # noqa: BLE001 - all nodes are asked at once: a mistake must not end them all
            at = extract_tb(error.__traceback__)[-1]
            return NodeReport(node, refusal=f"a bug in Riverbus: {error!r} at {at.name}:{at.lineno}")
        if len(json) > ANSWER_BYTES_MAX:
            return NodeReport(node, refusal="the answer is too long")
        return NodeReport(node, json, unheard=unheard)


def with_unheard(task: Iterator[Any]) -> Task[tuple[Any, dict[str, str]]]:
    """Runs a task. Returns its result, and the gateways that it has asked in vain, with the reason."""
    inquiries: list[Inquiry] = []
    while True:
        try:
            cost = next(task)
        except StopIteration as end:
            unheard = {name: report.refusal for each in inquiries for _, name, report in each.answers if report.refusal}
            return end.value, unheard
        if type(cost) is Inquiry:
            inquiries.append(cost)
        yield cost


def joined(reports: Sequence[NodeReport], nodes: Sequence[int]) -> dict[str, object]:
    """Returns the answers by node, and the nodes that have none, with the reason. Raises ValueError: this node refused.

    `nodes` are the peer numbers of all members, with this node first. A gateway without an answer is among the
    silent ones, as in `1/worker-2`.
    """
    by_node = {each.node: each for each in reports}
    if (own := by_node.get(nodes[0])) is not None and own.refusal:
        raise ValueError(own.refusal)
    answers = {name_of(node): msgspec.Raw(each.json) for node, each in sorted(by_node.items()) if each.json}
    silent = {
        name_of(node): by_node[node].refusal if node in by_node else NO_ANSWER
        for node in nodes
        if node not in by_node or by_node[node].refusal
    }
    silent |= {f"{name_of(each.node)}/{name}": why for each in reports for name, why in each.unheard.items()}
    return {"nodes": answers, "silent": silent}


def as_given(asked: msgspec.Struct) -> Given:
    """Encodes structured arguments, for a report that only nodes ask for."""
    return {"asked": msgspec.json.encode(asked).decode()}


def from_given(given: Given, kind: type[Found]) -> Found:
    """Decodes the structured arguments that `as_given` has encoded. Raises ValueError."""
    try:
        return msgspec.json.decode(given.get("asked", ""), type=kind)
    except msgspec.DecodeError as error:
        raise ValueError(f"the question is of another release: {error}") from None


def limit_of(given: Given) -> int:
    """Returns how many rows are asked for by `limit`. Raises ValueError."""
    limit = given.get("limit", str(ROWS_DEFAULT))
    if not limit.isdecimal() or not 0 < int(limit) <= ROWS_MAX:
        raise ValueError(f"limit must be a number from 1 to {ROWS_MAX}, got {echoed(limit)}")
    return int(limit)


def text_of(name: bytes) -> str:
    """Escapes a name for JSON."""
    return name.replace(b"\\", b"\\\\").decode(errors="backslashreplace")


def shown(text: str) -> str:
    """Makes text fit for JSON. Names of users and errors may hold a client's bytes that are not valid text."""
    return text_of(text.encode(errors="surrogateescape"))


def name_of_text(text: str) -> bytes:
    """Turns escaped text back into the name's bytes: the inverse of `text_of`."""
    return _ESCAPE.sub(lambda found: bytes.fromhex(found[1].decode()) if found[1] else b"\\", text.encode())

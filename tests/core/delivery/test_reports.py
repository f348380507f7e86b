"""What nodes tell about topics: names as text, refusals, answers of all nodes joined."""

from __future__ import annotations

from collections.abc import Generator, Mapping

import msgspec
import pytest
from hypothesis import given, strategies

from riverbus.core.delivery.reports import NodeReport, Reports, joined, name_of_text, shown, text_of
from riverbus.limits import ANSWER_BYTES_MAX


def told(reports: Reports, topic: str, given: Mapping[str, str]) -> NodeReport:
    steps = reports.make(7, topic, given)
    while True:
        try:
            next(steps)
        except StopIteration as end:
            answer: NodeReport = end.value
            return answer


@given(strategies.binary() | strategies.text().map(str.encode) | strategies.text("\\xf0a").map(str.encode))
def test_a_name_survives_as_text(name: bytes) -> None:
    assert name_of_text(msgspec.json.decode(msgspec.json.encode(text_of(name)))) == name


def test_a_user_whose_name_is_no_text_can_be_shown() -> None:
    user = b"ann\xff".decode(errors="surrogateescape")
    assert msgspec.json.decode(msgspec.json.encode(shown(user))) == "ann\\xff"


def test_a_topic_may_take_steps_refuse_and_be_unknown() -> None:
    reports = Reports()

    def in_steps(given: Mapping[str, str]) -> Generator[int, None, list[int]]:
        yield 1
        return [int(given["from"])]

    reports.add("steps", in_steps)
    reports.add("long", lambda _: "x" * ANSWER_BYTES_MAX)
    reports.add("bytes", lambda _: b"\xff".decode(errors="surrogateescape"))
    assert told(reports, "steps", {"from": "3"}) == NodeReport(7, b"[3]")
    assert "invalid literal" in told(reports, "steps", {"from": "x"}).refusal
    assert told(reports, "long", {}).refusal == "the answer is too long"
    assert "surrogates not allowed" in told(reports, "bytes", {}).refusal
    assert "knows nothing about nosuch" in told(reports, "nosuch", {}).refusal


def test_a_mistake_in_a_topic_ends_no_node() -> None:
    reports = Reports()
    reports.add("wrong", lambda given: given["not there"])
    assert told(reports, "wrong", {}).refusal.startswith("a bug in Riverbus: KeyError('not there') at <lambda>:")


def test_answers_are_joined_and_silent_nodes_named() -> None:
    found = joined([NodeReport(1, b"[1]"), NodeReport(2, refusal="too old")], [1, 2, 3])
    assert msgspec.json.decode(msgspec.json.encode(found)) == {
        "nodes": {"1": [1]},
        "silent": {"2": "too old", "3": "no answer in time"},
    }
    with pytest.raises(ValueError, match="what is this"):
        joined([NodeReport(1, refusal="what is this")], [1, 2])

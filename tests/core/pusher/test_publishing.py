"""One answer for all messages of a request, and it is true of each."""

from __future__ import annotations

from collections.abc import Sequence

import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st

from riverbus import limits
from riverbus.core.engine import Engine
from riverbus.core.model.rules import NONE, ChannelRule, Rules
from riverbus.core.ports.writes import split
from riverbus.core.pusher.publishing import BadRequest, NewEvent, Publications, notify_each, publish
from riverbus.messages import ID_MIN, BusError, MessageId, NotAccepted, OutcomeUnknown
from riverbus.messages.pusher import App
from tests.core.fakes import FakeNode

APP = App(id="1", key="key", secret="secret", prefix=b"1:")
Outcome = list[bytes] | BusError


def ask(node: FakeNode, *events: NewEvent) -> list[Outcome]:
    """What was told is in the list, once it is."""
    told: list[Outcome] = []
    publish(node.registry, APP, events, told.append)
    return told


def history(node: FakeNode, channel: bytes) -> list[object]:
    machine = node.machine(channel)
    return [msgspec.json.decode(each.body) for each in machine.range(channel, ID_MIN, MessageId(2**60, 0))]


def test_an_event_is_a_message_of_each_of_its_channels(node: FakeNode) -> None:
    told = ask(node, NewEvent("news", "é", ["a", "b", "a"], socket_id="1.2"))
    assert not told, "it is answered when it is in the log"
    node.settle()
    ((first, second),) = told
    event = {"event": "news", "data": "é", "socket": "1.2"}
    assert history(node, b"1:a") == history(node, b"1:b") == [event]
    assert first == node.machine(b"1:a").last_id(b"1:a").to_bytes()
    assert second == node.machine(b"1:b").last_id(b"1:b").to_bytes()
    assert node.registry.counters.published_messages == 2


def test_a_request_with_a_key_that_comes_again_has_no_second_effect(node: FakeNode) -> None:
    event = NewEvent("news", "x", ["a", "b"], idempotency_key="k")
    first, again = ask(node, event), []
    node.settle()
    again = ask(node, event)
    node.settle()
    assert first == again
    assert isinstance(first[0], list)
    assert len(history(node, b"1:a")) == len(history(node, b"1:b")) == 1


def test_a_channel_that_keeps_nothing_gets_its_event_at_once(make_node) -> None:
    node = make_node(Rules(channels=(ChannelRule("1:fleeting*", durability=NONE), ChannelRule("1:small", payload=50))))
    assert ask(node, NewEvent("news", "x", channel="fleeting")) == [[b"0-0"]]
    with pytest.raises(BadRequest, match="remembers no idempotency keys"):
        ask(node, NewEvent("news", "x", ["a", "fleeting"], idempotency_key="k"))
    with pytest.raises(BadRequest, match="at most 50 bytes") as refused:
        ask(node, NewEvent("news", "x" * 50, ["a", "small"]))
    assert refused.value.status == 413
    node.settle()
    assert history(node, b"1:a") == []


@pytest.mark.parametrize(
    ("event", "status"),
    [
        (NewEvent("news", "x"), 400),
        (NewEvent("news", "x", ["a"] * (limits.EVENT_CHANNELS_MAX + 1)), 400),
        (NewEvent("news", "x", ["a", "b:c"]), 400),
        (NewEvent("news", "x", ["a\n"]), 400),
        (NewEvent("news", "x", ["#server-to-user-"]), 400),
        (NewEvent("news", "x", ["#server-to-user-" + "a" * 129]), 400),
        (NewEvent("news", "x", ["a" * 201]), 400),
        (NewEvent("", "x", ["a"]), 400),
        (NewEvent("n" * 201, "x", ["a"]), 400),
        (NewEvent("pusher:error", "x", ["a"]), 400),
        (NewEvent("news", "é" * (limits.WEB_EVENT_BYTES_MAX // 2 + 1), ["a"]), 413),
        (NewEvent("news", "x", ["a"], socket_id="1"), 400),
        (NewEvent("news", "x", ["a"], idempotency_key="k" * 257), 400),
    ],
)
def test_a_request_with_a_mistake_publishes_nothing(node: FakeNode, event: NewEvent, status: int) -> None:
    with pytest.raises(BadRequest) as refused:
        ask(node, NewEvent("good", "x", ["a"]), event)
    assert refused.value.status == status
    assert len(str(refused.value)) < 300
    assert not node.is_busy


class ScriptedNode(FakeNode):
    """Each publish ends as it is told."""

    def __init__(self, outcomes: Sequence[BusError | None]) -> None:
        super().__init__()
        self.outcomes = list(outcomes)
        self.engine.submit = self.submit

    def submit(self, write) -> None:
        for part, error in zip(split(write, range(len(write.commands))).values(), self.outcomes, strict=True):
            if error is None:
                Engine.submit(self.engine, part)
            else:
                part.fail(error)


@given(st.lists(st.sampled_from([None, NotAccepted("no"), OutcomeUnknown("who knows")]), min_size=1, max_size=4))
def test_a_refusal_is_certain_or_it_is_none(outcomes: list[BusError | None]) -> None:
    """`NotAccepted` says that no channel has the event: a backend then repeats it without a key."""
    node = ScriptedNode(outcomes)
    told = ask(node, NewEvent("news", "x", [f"c{number}" for number in range(len(outcomes))]))
    node.settle()
    (outcome,) = told
    if not any(outcomes):
        assert isinstance(outcome, list)
    elif all(type(each) is NotAccepted for each in outcomes):
        assert type(outcome) is NotAccepted
    else:
        assert type(outcome) is OutcomeUnknown


def test_requests_that_come_together_share_a_write_and_each_has_its_own_outcome() -> None:
    node = ScriptedNode([None, NotAccepted("no"), None, OutcomeUnknown("who knows"), None])
    publications, told = Publications(node.registry, notify_each), list[Outcome]()
    for channels in (["a"], ["b"], ["c", "d"], ["a"]):
        publications.add(APP, [NewEvent("news", "x", channels)], told.append)
    with pytest.raises(BadRequest):
        publications.add(APP, [NewEvent("news", "x", ["a"]), NewEvent("", "x", ["a"])], told.append)
    publications.submit()
    node.settle()
    first, last = [each.id.to_bytes() for each in node.machine(b"1:a").range(b"1:a", ID_MIN, MessageId(2**60, 0))]
    assert (told[0], type(told[1]), type(told[2]), told[3]) == ([first], NotAccepted, OutcomeUnknown, [last])
    assert node.registry.counters.other_publish_failures == 3


def test_a_request_does_not_wait_for_a_shard_that_only_others_need() -> None:
    node = FakeNode(Rules(), 2)
    here, there = sorted("ab", key=lambda name: node.engine.shard_of(b"1:" + name.encode()))
    publications, told = Publications(node.registry, notify_each), list[int]()
    for number, channels in enumerate(([there], [here], [here, there], [here])):
        publications.add(APP, [NewEvent("news", "x", channels)], lambda _, number=number: told.append(number))
    publications.submit()
    node.commit(0)
    assert told == [1, 3]
    node.settle()
    assert sorted(told) == [0, 1, 2, 3]


def test_a_write_of_many_requests_is_bounded(node: FakeNode, monkeypatch: pytest.MonkeyPatch) -> None:
    writes = []
    monkeypatch.setattr(node.engine, "submit", writes.append)
    publications = Publications(node.registry, notify_each)
    for data in ["x"] * limits.BATCH_COMMANDS_MAX + ["x" * APP.data_max] * 100:
        publications.add(APP, [NewEvent("news", data, ["a"])], print)
    publications.submit()
    assert len(writes[0].commands) == limits.BATCH_COMMANDS_MAX
    assert sum(len(write.commands) for write in writes) == limits.BATCH_COMMANDS_MAX + 100
    assert max(write.size for write in writes) < limits.ENTRY_BYTES_TARGET + 2 * APP.data_max

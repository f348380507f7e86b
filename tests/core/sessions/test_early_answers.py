"""A publish that is answered early: once, in its place in line, and what waits for writes goes on waiting."""

from __future__ import annotations

from typing import Any

import pytest

from riverbus.commands import BusLen, Exec, Multi, Publish
from riverbus.core.engine import Engine
from riverbus.core.model.counters import MEMORY_UNCONFIRMED
from riverbus.core.model.rules import ChannelRule, Rules
from riverbus.core.ports.writes import Write, hand_out
from riverbus.messages import Kind, NotAccepted, OutcomeUnknown, Repeated
from tests.core.fakes import FakeClient, FakeNode, publish

MEMORY = Rules(channels=(ChannelRule("ticks.*", durability="memory"),))


class Early(FakeNode):
    """Publishes wait until the test says what becomes of them."""

    def __init__(self, shape) -> None:
        super().__init__(MEMORY, *shape)
        self.early: list[Any] = []
        self.engine.submit = self.submit

    def submit(self, write: Write) -> None:
        before = list(map(len, self.queues))
        Engine.submit(self.engine, write)
        if write.ack == "memory":
            self.early += [each for queue, at in zip(self.queues, before, strict=True) for each in queue[at:]]


@pytest.fixture
def node(shape) -> Early:
    return Early(shape)


@pytest.fixture
def client(node: Early) -> FakeClient:
    return node.connect()


def held(node: Early, receivers: int = 0) -> None:
    """A majority has all that was published so far."""
    early, node.early = node.early, []
    for waiter in early:
        waiter.hold([Repeated(receivers, len(each.payloads)) for each in waiter.commands])
    node.end_turn()


def test_it_is_answered_before_the_log_and_once(node: Early, client: FakeClient) -> None:
    client.send(publish(b"ticks.a", b"1", b"2"), publish(b"ticks.a", b"3"))
    assert client.read() == []
    held(node, receivers=4)
    assert client.read() == [4, 4, 4]
    node.settle()
    assert client.read() == []
    assert node.registry.counters.early_answers == node.registry.counters.published_messages == 3
    assert client.do(BusLen(b"ticks.a")) == 3


def test_one_that_is_applied_first_is_answered_by_that(node: Early, client: FakeClient) -> None:
    assert client.do(publish(b"ticks.a", b"1")) == 0
    assert node.registry.counters.early_answers == 0


@pytest.mark.parametrize(
    "command",
    [publish(b"ticks.a", b"1", style="id"), publish(b"other", b"1"), Publish(b"ticks.a", Kind.XADD, [b""], "id")],
)
def test_what_answers_with_an_id_or_is_of_another_rule_waits_for_the_log(
    node: Early, client: FakeClient, command: Publish
) -> None:
    client.send(command)
    assert node.early == []


def test_publishes_of_a_transaction_wait_for_the_log(node: Early, client: FakeClient) -> None:
    client.send(Multi(), publish(b"ticks.a", b"1"), Exec())
    node.settle()
    assert node.early == []
    assert client.read()[-1] == [0]


def test_replies_keep_the_order_of_their_commands(node: Early, client: FakeClient) -> None:
    client.send(publish(b"ticks.a", b"1"), publish(b"other", b"2"), publish(b"ticks.a", b"3"))
    held(node, receivers=7)
    assert client.read() == [7]
    node.settle()
    assert client.read() == [0, 7]


def test_a_read_behind_it_on_its_connection_sees_it(node: Early, client: FakeClient) -> None:
    client.send(publish(b"ticks.a", b"1"), BusLen(b"ticks.a"))
    held(node)
    assert client.read() == [0]
    node.release_reads()
    node.end_turn()
    assert client.read() == []
    node.settle()
    assert client.read() == [1]


def test_a_transaction_behind_it_waits_for_it(node: Early, client: FakeClient) -> None:
    client.send(publish(b"ticks.a", b"1"), Multi(), publish(b"ticks.a", b"2"))
    held(node)
    assert client.read() == [0, b"OK", b"QUEUED"]
    client.send(Exec())
    assert sum(map(len, node.queues)) == 1
    node.settle()
    assert client.read() == [[0]]


@pytest.mark.parametrize("error", [NotAccepted("the leader changed"), OutcomeUnknown("not in time")])
def test_a_failure_after_the_answer_is_counted_and_not_told(
    node: Early, client: FakeClient, error: NotAccepted | OutcomeUnknown
) -> None:
    client.send(publish(b"ticks.a", b"1", b"2"))
    [waiter] = node.early
    held(node)
    node.queues = [[] for _ in node.queues]
    waiter.fail(error)
    node.end_turn()
    assert client.read() == [0, 0]
    assert node.registry.counters.dropped[MEMORY_UNCONFIRMED] == 2
    assert client.do(publish(b"ticks.a", b"3")) == 0  # the connection goes on


def test_a_failure_before_the_answer_is_told(node: Early, client: FakeClient) -> None:
    client.send(publish(b"ticks.a", b"1"))
    [waiter] = node.early
    node.queues = [[] for _ in node.queues]
    waiter.fail(NotAccepted("no leader"))
    node.end_turn()
    assert "no leader" in str(client.read()[0])
    assert node.registry.counters.dropped[MEMORY_UNCONFIRMED] == 0


def test_a_connection_that_is_gone_is_not_answered(node: Early, client: FakeClient) -> None:
    client.send(publish(b"ticks.a", b"1"))
    client.send(publish(b"ticks.a", b"2"))
    first, second = node.early
    first.hold([0])
    node.end_turn()
    client.session.abort()
    second.hold([0])
    node.settle()
    assert node.registry.counters.early_answers == 1


def test_a_connection_that_was_too_full_to_be_read_goes_on_when_its_publishes_are_in_the_log(
    node: Early, client: FakeClient, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("riverbus.limits.SESSION_INFLIGHT_BYTES_MAX", 10)
    client.send(publish(b"ticks.a", bytes(10)))
    [waiter] = node.early
    held(node)
    assert client.read() == [0]
    assert not client.session.wants_read
    hand_out([waiter], [0], [1], node.registry.counters)
    assert client.session.wants_read

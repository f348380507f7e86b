"""A subscriber whose cursor has expired, or was evicted, is told of the gap."""

from __future__ import annotations

import pytest

from riverbus.commands import Subscribe
from riverbus.core.model.counters import CURSORS_EVICTED
from riverbus.core.state import cursors
from tests.core.delivery.durable.test_connection import come_back, received
from tests.core.fakes import FakeClient, FakeNode, publish

CHANNEL, PATTERN = Subscribe("channel", (b"c",)), Subscribe("pattern", (b"c*",))
GAP = b"__riverbus__:gap"


def leave_and_miss(node: FakeNode, subscription: Subscribe) -> None:
    come_back(node, subscription).disconnect()
    node.settle()
    node.advance(0.01)
    node.connect().do(publish(b"c", b"missed"))
    node.advance(0.01)


def expire(node: FakeNode) -> None:
    node.now += node.registry.durable.keep_ms / 1000 + 1


def resume(node: FakeNode, subscription: Subscribe) -> tuple[FakeClient, list[bytes]]:
    """Returns the client, and the channels of the messages that follow its confirmation."""
    client = come_back(node)
    client.send(subscription)
    node.settle()
    confirmation, *messages = client.read()
    assert confirmation[0].endswith(b"subscribe")
    return client, [message[-2] for message in messages]


@pytest.mark.parametrize("subscription", [CHANNEL, PATTERN])
@pytest.mark.parametrize("is_swept", [False, True])
def test_an_expired_name_gets_a_gap_until_one_has_arrived(subscription: Subscribe, is_swept: bool) -> None:
    node = FakeNode()
    leave_and_miss(node, subscription)
    expire(node)
    if is_swept:
        come_back(node, CHANNEL, name=b"durable:other")
    broken = come_back(node)
    broken.send(subscription)
    node.settle()
    broken.output.lose(10)
    broken.disconnect()
    client, channels = resume(node, subscription)
    assert channels == [GAP]
    client.disconnect()
    client, channels = resume(node, subscription)
    assert channels == []
    node.connect().do(publish(b"c", b"live"))
    assert received(client) == [b"live"]


def test_an_expired_name_that_missed_nothing_gets_no_gap() -> None:
    node = FakeNode()
    come_back(node, CHANNEL).disconnect()
    node.settle()
    expire(node)
    assert resume(node, CHANNEL)[1] == []


@pytest.mark.parametrize("subscription", [CHANNEL, PATTERN])
def test_an_evicted_name_is_counted_and_gets_a_gap(subscription: Subscribe, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(cursors, "DURABLE_NAMES_MAX", 1)
    node = FakeNode()
    leave_and_miss(node, subscription)
    come_back(node, CHANNEL, name=b"durable:other")
    for _ in range(3):
        node.advance(1.0)
        node.maintenance.on_tick(is_well=True, is_serving=True, sends_away=False)
    assert node.registry.counters.dropped[CURSORS_EVICTED] == 1
    assert resume(node, subscription)[1] == [GAP]

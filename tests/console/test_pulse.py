"""What a node remembers of each second."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from riverbus.commands import Subscribe
from riverbus.console.reports import Pulse, Second
from riverbus.messages import OutcomeUnknown
from tests.core.fakes import FakeNode, publish


def poll(pulse, node, log):
    pulse.poll(replace(node.status(), log=log), node.now, node.wall_ms())


def test_each_second_has_its_messages_and_how_long_they_took() -> None:
    node, pulse = FakeNode(), Pulse()
    node.connect().do(Subscribe("channel", (b"c",)))
    client = node.connect()
    poll(pulse, node, {"syncs": 3, "sync_ns_total": 7_000_000})
    client.send(publish(b"c", b"1", b"2", b"3", b"4"))
    node.now += 0.5
    node.settle()
    node.advance(1.5)
    poll(pulse, node, {"syncs": 5, "sync_ns_total": 10_000_000})
    node.advance(1)
    poll(pulse, node, {"syncs": 5, "sync_ns_total": 10_000_000})
    told = pulse.report({})
    assert told == [
        Second(node.wall_ms() - 1000, 2.0, 2.0, 0.0, 500.0, 1.5),
        Second(node.wall_ms(), 0.0, 0.0, 0.0, None, None),
    ]
    assert pulse.report({"seconds": "1"}) == told[1:]
    with pytest.raises(ValueError, match="seconds must be a whole number, got 'x'"):
        pulse.report({"seconds": "x"})


def test_the_time_until_an_error_is_not_the_time_of_a_publish() -> None:
    node, pulse = FakeNode(), Pulse()
    poll(pulse, node, {})
    for node.refusal in (OutcomeUnknown("no majority"), None):
        node.connect().do(publish(b"c", b"1"))
        node.advance(1)
        poll(pulse, node, {})
    assert [second.publish_ms for second in pulse.report({})] == [None, 0.0]

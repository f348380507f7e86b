"""The topics `clients`, `busiest` and `gaps`: who has the traffic, who is late, and what they will lose."""

from __future__ import annotations

import pytest

from riverbus import limits
from riverbus.commands import BusSubscribe, Subscribe
from riverbus.core.model.rules import ChannelRule, Rules
from riverbus.core.sessions.clients import Busiest, ClientReport, GapReport
from riverbus.messages import MessageId
from tests.core.fakes import START_MS, FakeNode, publish
from tests.core.topics import told


def clients(node: FakeNode, **given: str) -> list[ClientReport]:
    found: list[ClientReport] = told(node, "clients", dict[str, list[ClientReport] | int], **given)["clients"]
    return found


def test_rates_are_measured_between_two_questions(node: FakeNode) -> None:
    one, two, reader = node.connect(name="1"), node.connect(name="2"), node.connect(name="3")
    reader.do(Subscribe("channel", (b"a", b"b")))
    assert {each.published for each in clients(node)} == {0}
    node.advance(2)
    one.do(publish(b"a", *[b"x" * 10] * 8))
    two.do(publish(b"b", b"x" * 100))
    busiest: Busiest = told(node, "busiest", Busiest)
    assert [(each.address, each.published, each.published_bytes) for each in busiest.publishers] == [
        ("127.0.0.1:2", 0.5, 50),
        ("127.0.0.1:1", 4, 40),
    ]
    assert [(each.address, each.channels) for each in busiest.subscribers] == [("127.0.0.1:3", ["a", "b"])]
    assert busiest.subscribers[0].delivered_bytes > 90
    assert {each.channel for each in busiest.channels} == {"a", "b"}
    node.advance(0.1)
    assert clients(node, sort="published")[0].published == pytest.approx(8 / 2.1, abs=0.1), "another one asks, too"
    node.advance(limits.CLIENT_PAUSE_S_MAX)
    assert clients(node, sort="published")[0].published == 0, "nobody has asked for long"


def test_clients_are_found_by_name_address_and_channel(node: FakeNode) -> None:
    one, two = node.connect(name="1"), node.connect(name="2")
    one.session.name = b"billing"
    two.do(Subscribe("channel", (b"orders",)))
    assert [each.name for each in clients(node, match="bill")] == ["billing"]
    assert [each.address for each in clients(node, match="orders")] == ["127.0.0.1:2"]
    assert clients(node, match="order") == []
    assert len(clients(node, limit="1")) == 1
    for wrong in ({"limit": "0"}, {"limit": "x"}, {"sort": "size"}):
        with pytest.raises(ValueError, match=next(iter(wrong))):
            clients(node, **wrong)


def test_a_slow_subscriber_is_told_with_what_it_will_lose_and_when(make_node) -> None:
    node = make_node(Rules(default=ChannelRule(count=20, age_ms=10**9)))
    node.registry.connections.subscriber_bytes_max = 0
    publisher, slow = node.connect(), node.connect(name="slow")
    slow.do(Subscribe("channel", (b"a",)))
    publisher.do(*[publish(b"a", b"x")] * 5)
    assert clients(node, late="") == []
    slow.session.on_blocked()
    node.advance(10)
    publisher.do(*[publish(b"a", b"x")] * 5)  # 10 messages in 10 seconds: 20 are there after another 10
    node.advance(10)
    [found] = clients(node, late="")
    assert found.late is not None
    assert (found.late.channel, found.late.late_s, found.late.channels) == ("a", 10, 1)
    assert found.late.left_s == 30  # until 20 messages are there, and until the 5 before are gone
    slow.session.on_writable()
    node.settle()
    assert clients(node, late="") == []


def test_a_subscriber_is_as_far_behind_as_its_oldest_unread_message_is_old(node):
    publisher, slow, quick = node.connect(), node.connect(name="slow"), node.connect(name="quick")
    for subscriber in (slow, quick):
        subscriber.do(Subscribe("channel", (b"a",)))
    output = slow.session.output
    output.arrived_bytes, ends = output.written_bytes, []

    def publish_for(seconds):
        for _ in range(seconds):
            publisher.do(publish(b"a", b"x" * 1000))
            ends.append(output.written_bytes)
            node.advance(1)

    def lateness():
        [found] = clients(node, late="")
        assert found.address == "127.0.0.1:slow"
        return round(found.late.late_s), found.unread_bytes // (ends[1] - ends[0]), found.late.channel

    publish_for(60)
    assert lateness() == (60, 60, ""), "the messages are in the socket"
    slow.session.on_blocked()
    publish_for(60)
    assert lateness() == (120, 120, ""), "and in the backlog"
    node.registry.connections.subscriber_bytes_max = 0
    publish_for(3)
    assert lateness() == (123, 120, "a"), "and in the history"
    output.arrived_bytes = ends[29]
    assert lateness() == (93, 90, "a")
    output.arrived_bytes = ends[59]
    assert lateness() == (63, 60, "a")


def test_output_in_transit_does_not_make_an_earlier_message_late(node):
    publisher, subscriber = node.connect(), node.connect()
    subscriber.do(Subscribe("channel", (b"a",)))
    publisher.do(publish(b"a", b"x"))
    subscriber.session.output.arrived_bytes = subscriber.session.output.written_bytes
    node.advance(3600)
    subscriber.do(Subscribe("channel", (b"b",)))
    publisher.do(publish(b"a", b"y"))
    assert clients(node, late="") == []
    node.advance(limits.BEHIND_REPORTED_S + 0.5)
    assert len(clients(node, late="")) == 1


def test_a_bound_that_is_reached_counts_and_so_does_the_age(make_node) -> None:
    for rule, left_s in ((ChannelRule(count=10), 10), (ChannelRule(age_ms=15_000), 5), (ChannelRule(bytes=10), 10)):
        node = make_node(Rules(default=rule))
        node.registry.connections.subscriber_bytes_max = 0
        publisher, slow = node.connect(), node.connect()
        slow.do(Subscribe("channel", (b"a",)))
        publisher.do(*[publish(b"a", b"x")] * 5)
        slow.session.on_blocked()
        node.advance(10)
        publisher.do(*[publish(b"a", b"x")] * 5)
        node.advance(10)
        [found] = clients(node, late="")
        assert found.late is not None
        assert found.late.left_s == left_s
        publisher.do(*[publish(b"a", b"x")] * 7)
        if rule.age_ms > 60_000:
            [found] = clients(node, late="")
            assert found.late is not None
            assert found.late.late_s == pytest.approx(10, abs=0.01)
            assert found.late.left_s == 0, "it has lost some"


@pytest.mark.parametrize("burst", [500, 1000])
def test_a_burst_that_has_ended_predicts_no_loss_before_the_age_limit(make_node, burst: int) -> None:
    node = make_node(Rules(default=ChannelRule(count=1000, age_ms=300_000)))
    node.registry.connections.subscriber_bytes_max = 0
    publisher, slow = node.connect(), node.connect()
    slow.do(Subscribe("channel", (b"a",)))
    slow.session.on_blocked()
    for _ in range(2):
        publisher.do(publish(b"a", *[b"x"] * (burst // 2)))
        node.advance(1)
    [during] = clients(node, late="")
    assert during.late is not None
    assert during.late.left_s == pytest.approx(2 if burst == 500 else 0, abs=0.1)
    node.advance(3)
    [after] = clients(node, late="")
    assert after.late is not None
    assert after.late.left_s == pytest.approx(295, abs=0.1)


def test_who_came_too_late_for_the_history_is_remembered(make_node) -> None:
    node = make_node(Rules(default=ChannelRule(count=2)))
    client = node.connect(3)
    client.do(*[publish(b"a", b"x")] * 5)
    node.advance(60)
    node.connect(3, "new").do(BusSubscribe(b"a", MessageId(0, 0)))
    assert told(node, "gaps") == []
    node.connect(3, "back").do(BusSubscribe(b"a", MessageId(START_MS + 1000, 0)))
    [gap] = told(node, "gaps", list[GapReport])
    assert (gap.channel, gap.client, gap.ago_s) == ("a", "127.0.0.1:back", 0)
    assert gap.needed_s == pytest.approx(node.now - 1, abs=1)

"""`riverbus explain` knows the publishers and subscribers at a node's gateways."""

from __future__ import annotations

import pytest

from riverbus import limits
from riverbus.core.journal import journal
from riverbus.core.model.rules import ChannelRule, Rules
from riverbus.core.observe.explain.answers import Timeline
from riverbus.core.observe.explain.joining import Answers, counts_of, timeline_of
from tests.core.gateway.one_server import Server, named
from tests.core.gateway.rig import Client


@pytest.fixture
def server() -> Server:
    return Server()


def _publish(client: Client, count: int = 1, channel: str = "news") -> list[str]:
    client.home.advance(0.1)
    ids = [client.do(f"BUS.PUBLISH {channel} m").decode() for _ in range(count)]
    client.home.advance(0.1)
    return ids


def _life(server: Server, id_: str, channel: str = "news") -> Timeline:
    return timeline_of(channel, id_, server.about("explain", channel=channel, id=id_))


def _missed(timeline: Timeline) -> dict[str, str]:
    return {each.who.name: each.what for each in timeline.missed}


def _portions(server: Server, subscriber: str) -> list[tuple[object, object]]:
    answers = Answers(server.about("explain", channel="news", subscriber=subscriber))
    counts = counts_of(server.about("explain", channel="news", cuts=",".join(map(str, answers.cuts))))
    return [(each.count, each.what) for each in answers.joined("news", subscriber, counts).portions]


def test_a_message_is_followed_from_one_gateway_to_the_subscribers_of_all(server: Server) -> None:
    for place in (server, server.one, server.edge):
        named(place, "listener", "SUBSCRIBE 1:news")
    named(server.one, "durable:kept", "SUBSCRIBE 1:news")
    server.edge.browser().subscribe("news")
    named(server.two, "early", "SUBSCRIBE 1:news", "UNSUBSCRIBE")
    server.edge.registry.connections.subscriber_bytes_max = 0
    named(server.edge, "slow", "PSUBSCRIBE 1:*").session.on_blocked()
    [id_] = _publish(named(server.two, "shop"), channel="1:news")
    named(server.two, "late", "SUBSCRIBE 1:news")
    timeline = _life(server, id_, "1:news")
    assert timeline.deliveries == {"1": {"at_once": 5, "waiting": 1}}
    assert _missed(timeline) == {"early": "gone", "late": "not_yet", "slow": "waiting"}
    assert [step.what for step in timeline.steps][:2] == ["received", "proposed"]
    assert timeline.steps[0].text.startswith("client shop (")
    assert timeline.steps[0].text.endswith(", at worker-2) published it")
    assert not timeline.remarks


def test_the_newest_messages_name_their_publishers(server: Server) -> None:
    named(server.one, "a", "PUBLISH other 0", "PUBLISH news 1", "PUBLISH news 2")
    named(server.edge, "b", "BUS.PUBLISH news 3 KEY k", "BUS.PUBLISHRUN news producer 1 4 5")
    named(server, "c", "PUBLISH news 6")
    named(server.two, "d", "MULTI", "PUBLISH news 7", "EXEC")
    found = server.told("explain", channel="news")["messages"]
    assert "".join(each["text"] + each["who"]["name"] for each in reversed(found)) == "1a2a3b4b5b6c7d"


def test_a_subscriber_is_followed_across_gateways_that_were_not_fed_while_it_was_away(server: Server) -> None:
    publisher = named(server, "shop")
    _publish(publisher, 1)
    client = named(server.one, "billing", "SUBSCRIBE news")
    _publish(publisher, 2)
    client.do("UNSUBSCRIBE")
    _publish(publisher, 3)
    client.do("SUBSCRIBE news")
    last = _publish(publisher, 4)[-1]
    client.disconnect()
    [missed, *_] = _publish(publisher, 5)
    named(server.edge, "billing", f"BUS.SUBSCRIBE news SINCE {last}")
    _publish(publisher, 6)
    expected = [(1, "gone"), (2, "at_once"), (3, "gone"), (4, "at_once"), (5, "later"), (6, "at_once")]
    assert _portions(server, "billing") == expected
    assert _life(server, missed).deliveries == {"1": {"later": 1}}


def test_a_gap_at_a_gateway_is_explained() -> None:
    server = Server(Rules((ChannelRule(match="news", count=2),)))
    publisher = named(server, "shop")
    [first, second, *_] = _publish(publisher, 5)
    named(server.edge, "billing", f"BUS.SUBSCRIBE news SINCE {first}")
    assert _portions(server, "billing") == [(1, "gone"), (2, "gap"), (2, "later")]
    assert _missed(_life(server, second)) == {"billing": "gap"}


def test_subscriptions_that_move_to_a_proxy_miss_nothing(server: Server) -> None:
    client, publisher = server.one.connect(3), named(server, "shop")
    client.do("SUBSCRIBE news")
    ids = _publish(publisher)
    client.do("SET k 1")
    ids += _publish(publisher)
    assert [_life(server, id_).summary for id_ in ids] == ["delivered to 1 subscriber"] * 2
    assert _portions(server, str(client.session.id)) == [(2, "at_once")]


def test_a_refusal_at_a_gateway_is_explained(server: Server) -> None:
    named(server, "admin", "ACL SETUSER guest on nopass +@all resetchannels")
    named(server.edge, "guest", "AUTH guest x", "SUBSCRIBE news")
    [id_] = _publish(named(server, "shop"))
    assert _missed(_life(server, id_)) == {"guest": "refused"}
    assert [each["who"]["gateway"] for each in server.told("explain", channel="news")["refusals"]] == ["edge paris"]


def test_what_a_silent_or_dead_gateway_delivered_is_not_known(server: Server) -> None:
    named(server.one, "billing", "SUBSCRIBE news")
    [id_] = _publish(publisher := named(server, "shop"))
    server.edge.down.is_stalled = True
    timeline = _life(server, id_)
    assert (timeline.summary, timeline.is_settled) == (
        "delivered to 1 subscriber, and perhaps to more at node 1/edge paris",
        False,
    )
    server.edge.down.is_stalled = False
    server.one.cut()
    assert _life(server, id_).summary == "delivered to 0 subscribers, and perhaps to more at node 1/worker-1"
    [later, _] = _publish(publisher, 2)
    assert _life(server, later).summary == "delivered to 0 subscribers"
    assert _portions(server, "billing") == [(1, "unknown"), (2, "gone")]


def test_a_gateway_that_is_behind_says_so(server: Server, monkeypatch: pytest.MonkeyPatch) -> None:
    named(server.edge, "billing", "SUBSCRIBE news")
    monkeypatch.setattr(server.edge.feed.cursor, "read", lambda _: False)
    [id_] = _publish(named(server, "shop"))
    timeline = _life(server, id_)
    assert (_missed(timeline), timeline.is_settled) == ({"billing": "waiting"}, False)
    assert timeline.remarks == ["node 1/edge paris has not applied the message yet"]
    assert _portions(server, "billing") == [(1, "waiting")]


def test_the_journal_of_a_gateway_is_bounded_and_says_what_it_has_forgotten(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(journal, "JOURNAL_PAGE_BYTES", 100)
    server = Server(journal_bytes=2 * limits.KIB)
    named(server.one, "billing", "SUBSCRIBE news")
    publisher = named(server.one, "shop")
    ids = _publish(publisher) + _publish(publisher, 30)
    assert sum(page.size for pages in server.one.registry.journal.pages.values() for page in pages) < 2 * limits.KIB
    assert _life(server, ids[0]).summary == "delivered to 0 subscribers, and perhaps to more at node 1/worker-1"
    assert _life(server, ids[-1]).summary == "delivered to 1 subscriber"
    assert [what for _, what in _portions(server, "billing")] == ["unknown", "at_once"]

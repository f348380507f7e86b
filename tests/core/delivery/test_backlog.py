"""A slow subscriber receives everything from a shared backlog. If it misses messages anyway, it is disconnected."""

from __future__ import annotations

import pytest
from msgspec import Raw
from msgspec.structs import replace

from riverbus import limits
from riverbus.core.delivery.losses import LOST_CHANNEL, RecentChannels, may_receive_events
from riverbus.core.model.rules import NONE, ChannelRule, Rules
from riverbus.core.pusher.service import PusherService
from riverbus.messages.pusher import ClientEvent
from tests.core.gateway.rig import Client, Home
from tests.core.pusher.browser import APP, Browser
from tests.core.pusher.test_listeners import Source

SHORT = ChannelRule(count=1)
EPHEMERAL = ChannelRule(durability=NONE)
RULES = {"count": SHORT, "bytes": ChannelRule(bytes=1), "age": ChannelRule(age_ms=1), "none": EPHEMERAL}
NUMBERS = [b"%d" % number for number in range(40)]


class Site:
    """A node, and the process at which the subscribers are: the node itself, a worker or an edge."""

    def __init__(self, place: str, rule: ChannelRule) -> None:
        self.home = home = Home(Rules(default=rule))
        self.server = home if place == "node" else home.add_gateway(is_worker=place == "worker")
        self.pusher: PusherService = home.engine.pusher if place == "node" else self.server.pusher
        self.registry = self.pusher.registry
        self.publisher = home.connect()

    def stalled(self, *commands: str, version: int = 2) -> Client:
        client = self.server.connect(version)
        client.do(*commands)
        client.session.on_blocked()
        return client

    def publish(self, *channels: str, verb: str = "PUBLISH") -> None:
        """Publishes NUMBERS, each in a log entry of its own, to the channels in rotation."""
        for at, number in enumerate(NUMBERS):
            self.home.now += 0.01
            self.publisher.do(f"{verb} {channels[at % len(channels)]} {number.decode()}")

    def unblock(self, *clients) -> None:
        for client in clients:
            if not client.session.is_closed:
                client.session.on_writable()
        self.home.advance(0.2)


@pytest.fixture(params=["node", "worker", "edge"])
def place(request) -> str:
    return request.param


def payloads(client: Client) -> list[bytes]:
    return [push[-1] for push in client.read()]


@pytest.mark.parametrize("rule", RULES.values(), ids=RULES)
def test_all_channels_arrive_in_one_order_whatever_they_retain(place: str, rule: ChannelRule) -> None:
    site = Site(place, rule)
    clients = [site.stalled(each, version=version) for each in ("SUBSCRIBE a b", "PSUBSCRIBE *") for version in (2, 3)]
    sharded = site.stalled("SSUBSCRIBE a", "SSUBSCRIBE b")
    site.publish("a", "b", "b")
    site.publish("a", "b", verb="SPUBLISH")
    site.publisher.do("FLUSHALL")
    assert [client.read() for client in (*clients, sharded)] == [[]] * 5
    site.unblock(*clients, sharded)
    assert [payloads(client) for client in (*clients, sharded)] == [NUMBERS] * 5
    assert site.registry.connections.backlog_bytes == 0


@pytest.mark.parametrize("rule", [SHORT, EPHEMERAL], ids=["count", "none"])
def test_web_clients_receive_their_backlog(place: str, rule: ChannelRule) -> None:
    site = Site(place, rule)
    page, one, several = Browser(site.pusher), Source(site.pusher, "a"), Source(site.pusher, "a,b")
    page.subscribe("a", "b")
    site.home.advance(0.2)
    for client in (page, one, several):
        client.read()
        client.session.on_blocked()
    site.publish("1:a", "1:b")
    site.unblock(page, one, several)
    texts = [number.decode() for number in NUMBERS]
    assert [data for _, data in page.take()] == [data for _, data in several.read()] == texts
    assert [data for _, data in one.read()] == texts[::2]


@pytest.mark.parametrize("backlog_bytes", [limits.SUBSCRIBER_BACKLOG_BYTES, 100])
def test_client_events_arrive_or_the_browser_is_disconnected(place: str, backlog_bytes: int) -> None:
    site = Site(place, SHORT)
    site.registry.connections.subscriber_bytes_max = backlog_bytes
    site.home.engine.pusher.configure([app := replace(APP, has_client_events=True)])
    site.home.advance(0.2)
    slow, sender = Browser(site.pusher, app), Browser(site.pusher, app)
    slow.subscribe("private-a", since="now")
    sender.subscribe("private-a")
    site.home.advance(0.2)
    slow.read()
    slow.session.on_blocked()
    for number in NUMBERS[:5]:
        sender.say(ClientEvent("client-moved", "private-a", Raw(number)))
        site.home.settle()
    site.unblock(slow)
    if backlog_bytes == 100:
        assert slow.read()[-1] == {"close": 4100}
    else:
        assert [data for _, data in slow.take()] == ["0", "1", "2", "3", "4"]


def test_a_reply_follows_the_messages_before_it_and_quit_waits_for_both(place: str) -> None:
    site = Site(place, SHORT)
    client = site.stalled("SUBSCRIBE a")
    site.publish("a")
    assert client.do("PING done", "QUIT") == []
    assert not client.is_cut
    site.unblock(client)
    *pushes, last = client.read()
    assert ([push[-1] for push in pushes], last, client.is_cut) == ([*NUMBERS, b"done"], b"OK", True)


def test_a_closing_client_that_never_reads_its_backlog_is_disconnected(monkeypatch) -> None:
    monkeypatch.setattr(limits, "CLOSE_LINGER_S", 0.5)
    site = Site("node", SHORT)
    client = site.stalled("SUBSCRIBE a")
    site.publish("a")
    client.do("QUIT")
    site.home.advance(1.0)
    assert (client.is_cut, site.registry.connections.backlog_bytes) == (True, 0)


def test_a_large_backlog_reaches_the_socket_in_bounded_pieces() -> None:
    site = Site("node", SHORT)
    client = site.server.connect()
    client.do("SUBSCRIBE a")
    client.output.on_write = client.session.on_blocked
    sent = [b"%0100d" % number for number in range(20_000)]
    site.publisher.do(*[[b"PUBLISH", b"a", payload] for payload in sent])
    assert 0 < len(client.output.data) <= limits.OUTBOX_LOW_BYTES
    client.output.on_write = None
    site.unblock(client)
    assert payloads(client) == sent


@pytest.mark.parametrize("first_command", ["PING", "CLIENT SETNAME durable:slow"])
def test_subscribers_of_the_same_channels_share_their_backlog(first_command: str) -> None:
    def cost_of(subscribers: int) -> int:
        site = Site("node", SHORT)
        for _ in range(subscribers):
            site.stalled(first_command, "SUBSCRIBE a b")
        site.stalled("SUBSCRIBE c")
        for _ in range(3):
            site.publish("a", "b", "c")
        return site.registry.client_memory.used_bytes

    assert 0 < cost_of(50) < 1.5 * cost_of(1)


def test_the_memory_limit_disconnects_the_subscribers_that_are_furthest_behind() -> None:
    site = Site("node", SHORT)
    site.registry.client_memory.budget_bytes = 500_000
    worst, others = [site.stalled("SUBSCRIBE a") for _ in range(20)], site.stalled("SUBSCRIBE b")
    site.publish("b")
    site.publisher.do(*[[b"PUBLISH", b"a", bytes(100_000)]] * 4)
    assert not any(client.is_cut for client in worst)
    site.publisher.do([b"PUBLISH", b"a", bytes(100_000)])
    assert all(client.is_cut for client in worst)
    assert site.registry.counters.dropped["clients_memory"] == 20
    site.unblock(others)
    assert payloads(others) == NUMBERS


def test_beyond_the_backlog_only_clients_that_asked_for_gaps_stay_connected(place: str) -> None:
    site = Site(place, SHORT)
    site.registry.connections.subscriber_bytes_max = 100
    plain = [site.stalled(command) for command in ("SUBSCRIBE 1:a", "PSUBSCRIBE *")]
    asking = [site.stalled("SUBSCRIBE 1:a __riverbus__:gap"), site.stalled("BUS.SUBSCRIBE 1:a", version=3)]
    page, resuming = Browser(site.pusher), Browser(site.pusher)
    page.subscribe("a")
    resuming.subscribe("a", since="now")
    site.home.advance(0.2)
    page.session.on_blocked()
    resuming.session.on_blocked()
    site.publish("1:a")
    site.unblock(*plain, *asking, page, resuming)
    for client in plain:
        received = payloads(client)
        assert client.is_cut
        assert received == NUMBERS[: len(received)]
    for client in asking:
        assert b"gap" in client.output.data
        assert (client.is_cut, payloads(client)[-1]) == (False, NUMBERS[-1])
    *events, error, close = page.read()
    assert (error["data"]["code"], close, page.output.is_closed) == (4100, {"close": 4100}, True)
    assert "pusher:gap" not in [each["event"] for each in events]
    assert [each["event"] for each in resuming.read()][-2:] == ["pusher:gap", "message"]


@pytest.mark.parametrize("command", ["SUBSCRIBE a b", "PSUBSCRIBE *"])
def test_beyond_the_backlog_a_plain_subscriber_of_two_channels_is_disconnected(place: str, command: str) -> None:
    site = Site(place, ChannelRule())
    site.registry.connections.subscriber_bytes_max = 100
    plain, asking = site.stalled(command), site.stalled(command, "SUBSCRIBE __riverbus__:gap")
    site.publish("a", "b")
    site.unblock(plain, asking)
    assert (plain.is_cut, payloads(plain), site.registry.counters.dropped["too_many_cursors"]) == (True, [], 1)
    assert (asking.is_cut, sorted(payloads(asking))) == (False, sorted(NUMBERS))


@pytest.mark.parametrize("durability", ["quorum", NONE])
def test_a_live_message_does_not_overtake_what_a_plain_subscriber_reads_from_history(durability: str) -> None:
    home = Home(Rules(channels=(ChannelRule(match="b", durability=durability),)))
    client, publisher, connections = home.connect(), home.connect(), home.registry.connections
    client.do("SUBSCRIBE a b")
    client.session.on_blocked()
    connections.subscriber_bytes_max = 0
    publisher.do("PUBLISH a first")
    connections.subscriber_bytes_max = limits.SUBSCRIBER_BACKLOG_BYTES
    assert not client.is_cut
    publisher.do("PUBLISH b second")
    assert (client.is_cut, client.read()) == (True, [])


def test_beyond_the_backlog_a_plain_subscriber_reads_what_the_history_retains(place: str) -> None:
    site = Site(place, ChannelRule())
    site.registry.connections.subscriber_bytes_max = 100
    client = site.stalled("SUBSCRIBE a")
    site.publish("a")
    site.unblock(client)
    assert (payloads(client), client.is_cut) == (NUMBERS, False)


@pytest.mark.parametrize("backlog_bytes", [limits.SUBSCRIBER_BACKLOG_BYTES, 100])
def test_keyspace_events_arrive_or_the_subscriber_is_disconnected(place: str, backlog_bytes: int) -> None:
    site = Site(place, SHORT)
    site.registry.connections.subscriber_bytes_max = backlog_bytes
    site.publisher.do("CONFIG SET notify-keyspace-events EA")
    client = site.stalled("SUBSCRIBE __keyevent@0__:set")
    site.publisher.do(*[f"SET {number.decode()} v" for number in NUMBERS])
    site.unblock(client)
    is_lost = backlog_bytes == 100
    assert (client.is_cut, site.registry.counters.dropped["events_unread"]) == (is_lost, is_lost)
    assert payloads(client) == ([] if is_lost else NUMBERS)


def test_a_gateway_that_falls_behind_its_feed_disconnects_only_those_who_missed_something(monkeypatch) -> None:
    monkeypatch.setattr(limits, "FEED_RING_BYTES", 50_000)
    monkeypatch.setattr(limits, "FEED_BACKLOG_BYTES", 20_000)
    home = Home(Rules(channels=(replace(EPHEMERAL, match="typing.*"),)))
    edge, publisher = home.add_gateway(), home.connect()
    publisher.do("CONFIG SET notify-keyspace-events KEA")
    commands = ["SUBSCRIBE typing.a", "PSUBSCRIBE __keyspace*", "SUBSCRIBE typing.quiet", "SUBSCRIBE news"]
    clients = [edge.connect() for _ in commands]
    for client, command in zip(clients, commands, strict=True):
        client.do(command)
    edge.down.is_stalled = True
    for number in range(50):
        publisher.do([b"PUBLISH", b"news", bytes(5000)], f"PUBLISH typing.a {number}", f"SET k {number}")
    edge.down.is_stalled = False
    home.advance(0.2)
    assert [client.is_cut for client in clients] == [True, True, False, False]
    assert len(clients[-1].read()) == 50


@pytest.mark.parametrize("is_missed", [False, True])
def test_an_edge_without_a_link_disconnects_subscribers_that_missed_ephemeral_messages(is_missed: bool) -> None:
    site = Site("edge", EPHEMERAL)
    client = site.server.connect()
    client.do("SUBSCRIBE a")
    site.server.cut()
    site.publisher.do("PUBLISH a 1" if is_missed else "PUBLISH other 1")
    site.server.link()
    site.home.advance(0.5)
    assert client.is_cut == is_missed


@pytest.mark.parametrize(
    ("space", "name", "expected"),
    [
        ("channel", b"__keyevent@0__:set", True),
        ("channel", b"news", False),
        ("bus", b"__keyevent@0__:set", False),
        ("pattern", b"*", True),
        ("pattern", b"__key*__:*", True),
        ("pattern", b"__keyspace@0__:user:*", True),
        ("pattern", b"news.*", False),
    ],
)
def test_subscriptions_that_may_receive_keyspace_events(space: str, name: bytes, expected: bool) -> None:
    assert may_receive_events(space, name) == expected


def test_a_report_names_all_channels_if_some_recent_ones_were_forgotten(monkeypatch) -> None:
    monkeypatch.setattr(limits, "RECENT_EPHEMERAL_BYTES", 70)
    recent = RecentChannels()
    for time, channel in enumerate([b"a", b"b", b"a", b"c"]):
        recent.note(channel, time)
    assert [recent.since(time) for time in (1, 2, 3, 4)] == [[LOST_CHANNEL], [b"a", b"c"], [b"c"], []]


def test_a_large_message_is_written_apart_from_the_replies_around_it() -> None:
    site = Site("node", SHORT)
    session = site.stalled("SUBSCRIBE a").session
    large = bytes(limits.OUTBOX_LOW_BYTES + 1)
    session.on_writable()
    session.add_reply(b"before")
    session.deliver(large)
    session.add_reply(b"after")
    assert [session.take(), session.take() is large, session.take()] == [b"before", True, b"after"]

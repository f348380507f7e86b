"""What is removed from a channel's history is not served at a gateway either."""

import pytest

from riverbus import limits
from riverbus.core.model.rules import ChannelRule, Rules
from riverbus.messages.feed import ReadHistory
from tests.core.gateway.rig import Home
from tests.core.pusher.browser import say


def read_since(where, id_):
    client = where.connect()
    return client.do([b"BUS.SUBSCRIBE", b"c", b"SINCE", id_], "PING")


@pytest.mark.parametrize(
    "removal",
    [
        "BUS.ERASE c $id",
        "BUS.ERASE c",
        "XDEL c $id",
        "XTRIM c MAXLEN 1",
        "XADD c MAXLEN 1 * f v",
        "DEL c",
        "PEXPIRE c 1",
        "RENAME c d",
        "FLUSHALL",
        "FLUSHDB",
        "BUS.RULE SET c COUNT 1",
        "BUS.RULE SET c AGE 100ms",
        "PUBLISH c 1;PUBLISH c 2;PUBLISH c 3;PUBLISH c 4",
    ],
)
@pytest.mark.usefixtures("shared_streams")
def test_a_new_subscriber_gets_what_it_would_get_at_the_home(removal):
    home = Home(Rules(default=ChannelRule(count=4)))
    linked, admin = home.add_gateway(is_worker=True), home.connect()
    if not removal.startswith(("BUS", "PUBLISH")):
        admin.do("XGROUP CREATE c g $ MKSTREAM")
    first = admin.do("BUS.PUBLISH c first")
    read_since(linked, b"0-0")
    secret, _ = admin.do("BUS.PUBLISH c secret", "BUS.PUBLISH c last")
    assert b"secret" in repr(read_since(linked, first)).encode()
    admin.do(*removal.replace("$id", secret.decode()).split(";"))
    home.advance(0.2)
    admin.do("SET time passes")
    got = read_since(linked, first)
    assert "secret" not in repr(got)
    assert sorted(map(repr, got)) == sorted(map(repr, read_since(home, first)))


def test_a_page_that_a_slow_subscriber_has_not_taken_is_served_to_nobody_after_an_erasure(home, linked):
    admin, slow = home.connect(), linked.connect()
    secret, _ = admin.do("BUS.PUBLISH c secret", "BUS.PUBLISH c last")
    slow.do("BUS.SUBSCRIBE c")
    linked.down.is_stalled = True
    slow.do("BUS.SUBSCRIBE c SINCE 0-0")
    slow.session.on_blocked()
    linked.down.is_stalled = False
    home.settle()
    admin.do([b"BUS.ERASE", b"c", secret])
    assert "secret" not in repr(read_since(linked, b"0-0"))
    slow.session.on_writable()
    home.settle()
    assert slow.messages() == [b"last"]


def test_a_new_web_client_does_not_get_an_erased_event(home, linked):
    admin, (first, with_history, with_newest) = home.connect(), [linked.browser() for _ in range(3)]
    say(home.engine, "cache-price", "old")
    home.settle()
    first.subscribe("cache-price", since=1)
    home.settle()
    say(home.engine, "cache-price", "kept", "secret")
    home.settle()
    [channel] = first.session.subscribed["bus"]
    [[secret, _]] = admin.do([b"XREVRANGE", channel, b"+", b"-", b"COUNT", b"1", b"CHANNEL"])
    admin.do([b"BUS.ERASE", channel, secret])
    with_history.subscribe("cache-price", since=1)
    with_newest.subscribe("cache-price")
    home.settle()
    assert [data for each in (with_history, with_newest) for _, data in each.take()] == ["kept", "kept"]


def test_readers_of_one_page_share_a_request_and_go_on_with_what_came_meanwhile(monkeypatch, home, linked):
    admin, readers = home.connect(), [linked.connect() for _ in range(20)]
    admin.do("PUBLISH c 1")
    for each in readers:
        each.do("BUS.SUBSCRIBE c")
    requests, on_request = [], linked.feed._on_request
    monkeypatch.setattr(linked.feed, "_on_request", lambda it: (requests.append(type(it)), on_request(it)))
    linked.down.is_stalled = True
    for each in readers:
        each.do("BUS.SUBSCRIBE c SINCE 0-0")
    admin.do("PUBLISH c 2")
    linked.down.is_stalled = False
    home.settle()
    assert [each.messages() for each in readers] == [[b"1", b"2"]] * 20
    assert requests == [ReadHistory]
    assert not linked.gateway.history._tails


@pytest.mark.parametrize("is_in_transaction", [False, True])
def test_an_edge_that_was_away_does_not_get_an_erased_message_from_the_ring(home, linked, is_in_transaction):
    admin, by_name, by_pattern = home.connect(), linked.connect(), linked.connect()
    by_name.do("SUBSCRIBE c")
    by_pattern.do("PSUBSCRIBE c*")
    linked.cut()
    _, secret, _ = admin.do("BUS.PUBLISH c 1", "BUS.PUBLISH c secret", "BUS.PUBLISH c 2")
    erase = [b"BUS.ERASE", b"c", secret]
    admin.do("MULTI", erase, "EXEC") if is_in_transaction else admin.do(erase)
    admin.do("PUBLISH c 3")
    linked.link()
    home.settle()
    admin.do("PUBLISH c 4")
    assert by_name.messages() == by_pattern.messages() == [b"1", b"2", b"3", b"4"]
    home.advance(0.1)
    home.now += limits.FEED_KEEP_S
    admin.do("SET k v")
    admin.do("SET k v")
    assert not home.engine.feeds.ring.erased


def test_an_erasure_invalidates_what_a_tracking_client_has_cached(home):
    admin, reader = home.connect(), home.connect(3)
    admin.do("BUS.PUBLISH c secret")
    reader.do("CLIENT TRACKING ON", "XRANGE c - + CHANNEL")
    admin.do("BUS.ERASE c")
    assert reader.read() == [[b"invalidate", [b"c"]]]

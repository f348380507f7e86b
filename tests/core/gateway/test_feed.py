"""Subscribers at a gateway get what subscribers at its home get, whatever happens to the link."""

import random
from unittest.mock import patch

import pytest

from riverbus import limits
from riverbus.core.model.rules import NONE, ChannelRule, Rules
from tests.core.gateway.rig import Home


def test_a_publish_reaches_and_counts_the_subscribers_of_all_gateways(home, linked):
    other = home.add_gateway()
    subscribers = [each.connect() for each in (home, linked, linked, other)]
    for each in subscribers:
        assert each.do("SUBSCRIBE a") == [b"subscribe", b"a", 1]
    by_pattern = other.connect()
    by_pattern.do("PSUBSCRIBE a*")
    assert linked.connect().do("PUBLISH a 1", "PUBLISH a 2", "PUBLISH ab 3", "SPUBLISH a 4") == [5, 5, 1, 0]
    assert [each.messages() for each in subscribers] == [[b"1", b"2"]] * 4
    assert by_pattern.messages() == [b"1", b"2", b"3"]
    assert other.connect().do("PUBSUB NUMSUB a", "PUBSUB NUMPAT", "PUBSUB CHANNELS") == [[b"a", 4], 1, [b"a"]]
    subscribers[1].disconnect()
    linked.cut()
    assert home.connect().do("PUBLISH a 5") == 3


def test_a_gateway_gets_only_the_channels_that_its_clients_want(home, linked):
    subscriber, publisher = linked.connect(), home.connect()
    subscriber.do("SUBSCRIBE wanted left", "UNSUBSCRIBE left")
    linked.down.is_stalled = True
    publisher.do("PUBLISH wanted yes!", "PUBLISH left no!", "PUBLISH other no!")
    sent = b"".join(linked.down.frames)
    assert (b"yes!" in sent, b"no!" in sent) == (True, False)


def test_a_subscription_is_confirmed_only_when_the_home_feeds_it(home, linked):
    subscriber = linked.connect()
    linked.up.is_stalled = True
    assert subscriber.do("SUBSCRIBE a", "PING") == []
    linked.up.is_stalled = False
    assert subscriber.do() == [[b"subscribe", b"a", 1], [b"pong", b""]]


def test_a_client_gets_its_own_message_after_the_reply_and_none_from_before_it_subscribed(linked):
    linked.connect().do("SUBSCRIBE a")
    client = linked.connect(3)
    replies = client.do("PUBLISH a 1", "SUBSCRIBE a", "PUBLISH a 2")
    assert replies == [1, [b"subscribe", b"a", 1], 2, [b"message", b"a", b"2"]]


@pytest.mark.parametrize("command", ["PING", "UNSUBSCRIBE", "RESET"])
def test_a_subscribers_reply_follows_what_another_gateway_has_acknowledged(home, linked, command):
    subscriber = linked.connect()
    subscriber.do("SUBSCRIBE a")
    linked.down.is_stalled = True
    assert home.add_gateway().connect().do("PUBLISH a 1") == 1
    assert subscriber.do(command) == []
    linked.down.is_stalled = False
    message, _ = subscriber.do()
    assert message == [b"message", b"a", b"1"]


def test_a_subscribers_ping_waits_while_the_home_is_silent(home, linked):
    subscriber = linked.connect()
    subscriber.do("SUBSCRIBE a")
    linked.down.is_stalled = True
    subscriber.send("PING")
    home.advance(1.4)
    assert subscriber.read() == []
    linked.down.is_stalled = False
    assert subscriber.do() == [b"pong", b""]


@pytest.mark.parametrize("command", ["SUBSCRIBE a", "PSUBSCRIBE *"])
def test_a_client_that_does_not_await_the_confirmation_receives_a_publish_of_its_gateway(home, linked, command):
    subscriber, publisher = linked.connect(), linked.connect()
    linked.up.is_stalled = True
    subscriber.send(command)
    publisher.send("PUBLISH a mine")
    home.settle()
    linked.up.is_stalled = False
    confirmation, message = subscriber.do()
    assert (confirmation[0], message[-1]) == (command.split()[0].lower().encode(), b"mine")


@pytest.mark.parametrize("is_at_gateway", [False, True], ids=["leader", "gateway"])
def test_a_subscription_starts_before_an_entry_that_the_leader_proposes_later(home, linked, is_at_gateway):
    subscriber, publisher = (linked if is_at_gateway else home).connect(), home.add_gateway().connect()
    with patch.object(home.engine, "await_read_index"):  # the quorum's answers are slower than the entry
        assert subscriber.do("SUBSCRIBE a") == []
        assert publisher.do("PUBLISH a later") == 1
    assert subscriber.read() == [[b"subscribe", b"a", 1], [b"message", b"a", b"later"]]


def test_a_crowd_that_subscribes_in_one_turn_shares_one_request(home, linked):
    crowd = [linked.connect() for _ in range(200)]
    for number, client in enumerate(crowd):
        client.send(f"SUBSCRIBE c{number}", "SUBSCRIBE a")
    with patch.object(linked.gateway, "await_read_index", wraps=linked.gateway.await_read_index) as asked:
        home.settle()
    assert asked.call_count <= len(crowd) // 20  # a turn has a limited budget
    assert home.connect().do("PUBLISH a 1") == len(crowd)
    assert {client.read()[-1][-1] for client in crowd} == {b"1"}


@pytest.mark.usefixtures("shared_streams")
def test_ids_and_keys_of_publishes(home, linked):
    client = linked.connect()
    first, second, keyed, again = client.do("BUS.PUBLISH a 1", "BUS.PUBLISH a 2", *["BUS.PUBLISH a 3 KEY k"] * 2)
    numbered = client.do("BUS.PUBLISHRUN a me 0 4 5")
    assert keyed == again
    assert [entry[0] for entry in home.connect().do("XRANGE a - +")] == [first, second, keyed, *numbered]
    client.do("SET text x")
    assert str(client.do("PUBLISH text y")) == str(home.connect().do("PUBLISH text y"))


def test_messages_of_durability_none_and_keyspace_events():
    home = Home(Rules((ChannelRule(match="fast*", durability=NONE),)))
    linked = home.add_gateway()
    subscriber, client = linked.connect(), linked.connect()
    subscriber.do("SUBSCRIBE fast __keyspace@0__:k")
    assert client.do("PUBLISH fast 1", "CONFIG SET notify-keyspace-events KA") == [1, b"OK"]
    client.do("SET k v")
    assert subscriber.messages() == [b"1", b"set"]


@pytest.mark.sampled
@pytest.mark.parametrize("shards", [1, 3])
@pytest.mark.parametrize("ring_bytes", [limits.FEED_RING_BYTES, 6000])
@pytest.mark.parametrize("seed", range(4))
def test_lost_links_and_full_sockets_lose_and_double_nothing(monkeypatch, seed, ring_bytes, shards):
    monkeypatch.setattr(limits, "FEED_RING_BYTES", ring_bytes)
    monkeypatch.setattr(limits, "FEED_BACKLOG_BYTES", 600)
    rng, home = random.Random(seed), Home(shards=shards)
    linked = home.add_gateway()
    reference, by_name, by_pattern, slow = home.connect(), linked.connect(), linked.connect(), linked.connect()
    for each in (reference, by_name, slow):
        each.do("SUBSCRIBE a b c")
    by_pattern.do("PSUBSCRIBE *")
    for each in (by_name, by_pattern, slow):
        each.do("SUBSCRIBE __riverbus__:gap")  # so that they may catch up in several channels
    plain = linked.connect()
    plain.do("SUBSCRIBE a b c")
    direct, through = home.connect(), linked.connect()
    is_whole = ring_bytes > 6000
    for step in range(60):
        for client in (direct, through) if is_whole else (direct,):
            client.send(*[f"PUBLISH {rng.choice('abc')} {id(client)}-{step}-{at}" for at in range(rng.randrange(4))])
        if linked.feed is None:
            if rng.random() < 0.3:
                linked.link()
        elif rng.random() < 0.15:
            linked.cut()
        else:
            linked.up.is_stalled, linked.down.is_stalled = rng.random() < 0.2, rng.random() < 0.5
        if rng.random() < 0.2:
            slow.session.on_writable() if slow.session.is_blocked else slow.session.on_blocked()
        home.now += rng.choice((0, 0.002))
        home.settle()
    linked.link() if linked.feed is None else None
    linked.up.is_stalled = linked.down.is_stalled = False
    slow.session.on_writable()
    home.advance(0.5)

    expected = [push[-2:] for push in reference.read()]
    replies = [*direct.read(), *through.read()]
    assert all(isinstance(each, int) for each in replies)
    assert len(replies) == len(expected) == len({payload for _, payload in expected})
    for client in (by_name, by_pattern, slow):
        got = [push[-2:] for push in client.read()]
        assert sorted(got, key=lambda each: each[0]) == sorted(expected, key=lambda each: each[0])
        assert got == expected or not is_whole
    assert not (plain.is_cut and is_whole)
    got = [push[-2:] for push in plain.read()]
    for shard in range(shards):
        own, due = ([each for each in some if home.engine.shard_of(each[0]) == shard] for some in (got, expected))
        assert own == due[: len(own) if plain.is_cut else None]


def test_a_skip_does_not_go_back_behind_the_start_of_a_subscription(monkeypatch, home, linked):
    publisher, subscriber = home.connect(), linked.connect()
    publisher.do("PUBLISH a old")
    subscriber.do("SUBSCRIBE a")
    linked.cut()
    monkeypatch.setattr(limits, "FEED_RING_BYTES", 0)
    publisher.do("PUBLISH a new")
    linked.link()
    home.settle()
    assert subscriber.messages() == [b"new"]


def test_a_skip_does_not_go_back_behind_an_id_that_is_older_than_the_homes_ring(monkeypatch, home, linked):
    monkeypatch.setattr(limits, "FEED_RING_BYTES", 0)
    publisher, subscriber = home.connect(), linked.connect()
    seen = publisher.do("BUS.PUBLISH a old")
    subscriber.do([b"BUS.SUBSCRIBE", b"a", b"SINCE", seen])
    linked.cut()
    publisher.do("PUBLISH a new")
    linked.link()
    home.settle()
    assert subscriber.messages() == [b"new"]


def test_a_stalled_gateway_costs_its_home_bounded_memory_and_is_told_of_a_gap(monkeypatch):
    monkeypatch.setattr(limits, "FEED_RING_BYTES", 50_000)
    monkeypatch.setattr(limits, "FEED_BACKLOG_BYTES", 20_000)
    home = Home(Rules(default=ChannelRule(count=5)))
    linked = home.add_gateway()
    subscriber, publisher = linked.connect(), home.connect()
    subscriber.do("SUBSCRIBE a __riverbus__:gap")
    linked.down.is_stalled = True
    for number in range(50):
        publisher.do([b"PUBLISH", b"a", b"%05d" % number * 1000])
    assert linked.down.backlog_bytes() < 30_000
    assert home.engine.feeds.ring.held_bytes <= 50_000
    linked.down.is_stalled = False
    pushes = subscriber.do()
    assert [push[1] for push in pushes].count(b"__riverbus__:gap") == 1
    assert [int(push[2][:5]) for push in pushes[-5:]] == [45, 46, 47, 48, 49]


def test_a_subscriber_with_an_id_reads_history_and_then_goes_on_live(home, linked):
    publisher, subscriber = home.connect(), linked.connect()
    first, _ = publisher.do("BUS.PUBLISH a 1", "BUS.PUBLISH a 2")
    subscriber.send([b"BUS.SUBSCRIBE", b"a", b"SINCE", first])
    publisher.do("PUBLISH a 3")
    publisher.do("PUBLISH a 4")
    assert subscriber.messages()[1:] == [b"2", b"3", b"4"]
    subscriber.disconnect()
    home.advance(limits.GATEWAY_LEASE_S + 0.2)
    assert not len(linked.feed.watches)


@pytest.mark.parametrize("is_pinned", [False, True])
def test_a_silent_home_is_left_within_a_publishs_deadline_unless_that_ends_a_connection(home, linked, is_pinned):
    linked.gateway.has_other_homes = True
    client = linked.connect()
    linked.connect().do("MULTI" if is_pinned else "GET k")
    linked.down.is_stalled = True
    client.do("PUBLISH a 1")
    home.advance(0.6)
    assert (linked.feed is not None) == is_pinned
    linked.link()
    assert client.do("BUS.LEN a") == [0, 1]


@pytest.mark.parametrize("is_catching_up", [False, True])
def test_a_new_home_that_lacks_entries_is_left_at_once_if_it_is_catching_up(monkeypatch, linked, is_catching_up):
    linked.gateway.has_other_homes = True
    linked.connect().do("SUBSCRIBE a")
    for _ in range(10):
        linked.connect().do("PUBLISH a 1")
    linked.cut()
    linked.home = other = Home()
    other.gateways.append(linked)
    if is_catching_up:  # else it has all that is committed, and the entries are lost
        monkeypatch.setattr(type(other.registry.backend), "await_strict_read_index", lambda *_: None)
    linked.link()
    other.advance(0.5)
    assert linked.up.reason == ("the upstream node is catching up" if is_catching_up else None)


def test_a_publish_without_a_home_fails_in_time_and_has_no_effect(home, linked):
    client = linked.connect()
    linked.cut()
    client.send("PUBLISH a 1")
    home.advance(limits.EDGE_CUT_OFF_S - 0.2)
    assert client.read() == []
    home.advance(0.4)
    assert str(client.read()[0]).startswith("CLUSTERDOWN this gateway has no reachable upstream node")
    linked.link()
    assert client.do("BUS.LEN a") == 0

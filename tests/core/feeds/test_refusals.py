"""A link that breaks the protocol ends with a reason that both ends learn. Nothing else is harmed."""

import random

import msgspec
import pytest

from riverbus import limits
from riverbus.commands import Publish
from riverbus.core.model.levels import LEVEL
from riverbus.core.state.entries import OF_GATEWAY, encode_batch
from riverbus.messages import feed
from tests.core.gateway.rig import Home, Pipe

ATTACH = feed.Attach(feed.VERSION, 77, LEVEL)
BATCH = encode_batch(77, OF_GATEWAY | 1, [Publish(b"a", 0, [b"x"])])


@pytest.mark.parametrize(
    ("records", "words"),
    [
        ([feed.Attach(feed.VERSION + 1, 77)], f"speaks version {feed.VERSION + 1} of the feed"),
        ([feed.Attach(feed.VERSION, 77)], "the edge is too old: it offers levels up to 9"),
        ([feed.Sync(1)], "must be Attach, got Sync"),
        ([ATTACH, ATTACH], "Attach is out of place"),
        ([ATTACH, feed.Welcome("x", 1, 1)], "a bad frame"),
        ([ATTACH, feed.Submit(1, 1, True, BATCH)], "name a shard that exists"),
        ([feed.Attach(feed.VERSION, 78, LEVEL), feed.Submit(0, 1, True, BATCH)], "the gateway's origin"),
        ([ATTACH, feed.Submit(0, 1, True, b"short")], "invalid size, got 5 bytes"),
        ([ATTACH, feed.Commands(5, [[b"PING"]])], "client 5 has no proxy"),
        ([ATTACH, feed.Resume([feed.Position(3, 0, 0, 0)])], "other shards"),
        ([ATTACH, feed.Interest([("pattern", b"*" * (limits.PATTERN_BYTES_MAX + 1), 1)])], "too long"),
        ([ATTACH, feed.ReadIndex(1, [4])], "a read index must name a shard"),
    ],
)
def test_the_home_says_why(records, words):
    home, link = Home(), Pipe()
    home.engine.feeds.open(link, "edge", False).on_frame(msgspec.msgpack.encode(records))
    home.settle()
    assert words in link.reason
    assert msgspec.msgpack.decode(link.frames[-1], type=list[feed.ToGateway]) == [feed.Dismissal(link.reason)]
    assert not home.engine.feeds.linked


def test_one_gateway_too_many(monkeypatch):
    monkeypatch.setattr(limits, "GATEWAYS_MAX", 1)
    home = Home()
    first, second = home.add_gateway(), home.add_gateway()
    assert (first.gateway.is_started, second.gateway.is_started) == (True, False)
    assert second.up.reason == "the upstream node closed the link: this node has 1 gateways already"


def test_a_gateway_refuses_a_home_of_another_cluster():
    linked, other = Home().add_gateway(), Home(shards=2)
    linked.cut()
    linked.home = other
    other.gateways.append(linked)
    linked.link()
    linked.turn()
    other.end_turn()
    linked.turn()
    assert linked.feed is None
    assert linked.gateway.unready()


def test_either_end_gives_up_a_silent_link():
    home = Home()
    deaf, mute = home.add_gateway(), home.add_gateway()
    deaf.down.is_stalled = mute.up.is_stalled = deaf.gateway.has_other_homes = True
    home.advance(limits.HOME_SILENT_S + 0.2)
    assert (deaf.up.reason, mute.down.reason) == ("the upstream node was silent for 1.5 s", None)
    home.advance(limits.GATEWAY_SILENT_S)
    assert mute.down.reason == "the gateway was silent for 10 s"


@pytest.mark.parametrize("seed", range(4))
def test_damaged_frames_of_a_gateway_never_stop_its_home(seed):
    rng, home = random.Random(seed), Home()
    linked = home.add_gateway()
    linked.cut()
    client, browser = linked.connect(3), linked.browser()
    linked.link()
    frames, send = [], linked.up.send
    linked.up.send = lambda frame: (frames.append(frame), send(frame))
    browser.subscribe("news", since=2)
    client.do("SUBSCRIBE a", "PSUBSCRIBE b*", "PUBLISH a 1", "BUS.PUBLISH a 2 KEY k", "GET k", "MULTI", "SET k v")
    linked.cut()
    for _ in range(40):
        target, each = rng.randrange(len(frames)), home.engine.feeds.open(Pipe(), "edge", False)
        for at, frame in enumerate(map(bytearray, frames)):
            if at == target:
                frame[rng.randrange(len(frame))] = rng.choice((0, 1, 0x7F, 0x90, 0xC0, 0xC3, 0xFF, rng.randrange(256)))
            each.on_frame(bytes(frame))
            home.end_turn()
        each.on_closed()
    assert home.connect().do("PUBLISH a 3") == 0

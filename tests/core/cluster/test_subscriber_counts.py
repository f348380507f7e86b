"""Subscriber counts between nodes: pushed, resynced, bounded, and right again after any loss."""

from __future__ import annotations

from collections import defaultdict, deque
from fnmatch import fnmatchcase
from itertools import permutations
from random import Random
from types import SimpleNamespace

import pytest
from msgspec import msgpack

from riverbus import limits
from riverbus._native import BadMessage, Connection
from riverbus.commands import Subscribe
from riverbus.core.cluster.subscriber_counts import CountSender, CountWatcher
from riverbus.core.delivery.remote import cost_of
from riverbus.core.delivery.subscriber import SPACES, Delivery
from riverbus.core.model.levels import LEVEL
from riverbus.messages import PUBLISH, SPUBLISH, XADD
from riverbus.messages.peer import Piece, SubscriberCounts, Watch, WatchCounts
from riverbus.wire.peers.frames import LINK, FrameDecoder, FrameError, encode
from tests.core.delivery.links import FakeLinks
from tests.core.pusher.browser import Browser, edge_of

NODES = (1, 2, 3)
WAYS = list(permutations(NODES, 2))


def through_wire(frame):
    decoder = FrameDecoder(LINK)
    decoder.feed(encode(frame))
    return decoder.next()


class Node:
    def __init__(self, mesh, number):
        self.members = SimpleNamespace(peers=[each for each in NODES if each != number], membership=mesh.membership)
        self.links = FakeLinks(*self.members.peers)
        self.registry = Delivery(SimpleNamespace(time=lambda: mesh.now, schedule=lambda *_: None))
        self.fanout = self.registry.fanout
        self.sender = CountSender(self.links, self.fanout)
        self.watcher = CountWatcher(self.links, self.members, self.registry)
        self.held = []

    def subscribe(self, space, *names):
        for name in names:
            subscriber = Connection()
            subscriber.encoder = SimpleNamespace(key="resp2")
            self.held.append((space, name, subscriber))
            self.fanout.subscribe(*self.held[-1])

    def unsubscribe(self, at=-1):
        self.fanout.unsubscribe(*self.held.pop(at))

    def count(self, channel):
        return self.fanout.receivers(channel, PUBLISH)


class Mesh:
    """Three nodes. Frames stay in `flying` until a test lets them arrive."""

    def __init__(self, level=LEVEL):
        self.now, self.membership = 0.0, SimpleNamespace(level=level)
        self.nodes = {number: Node(self, number) for number in NODES}
        self.one, self.two, self.three = self.nodes.values()
        self.flying = defaultdict(deque)
        self.sent = []
        self.wait(1)

    def end_turn(self):
        for number, node in self.nodes.items():
            node.registry.queue.run()
            node.sender.flush()
            node.fanout.remote.invariants()
            for peer, frame in node.links.sent:
                self.flying[number, peer].append(through_wire(frame))
                self.sent.append((peer, frame))
            node.links.sent.clear()

    def arrive(self, source, target):
        frame, node = self.flying[source, target].popleft(), self.nodes[target]
        (node.sender.on_watch if type(frame) is WatchCounts else node.watcher.on_counts)(source, frame)

    def settle(self):
        for _ in range(1000):
            self.end_turn()
            if not (ways := [way for way in WAYS if self.flying[way]]):
                return
            for way in ways:
                self.arrive(*way)
        raise AssertionError("never quiet")

    def tick(self):
        self.now += limits.COUNTS_WATCH_S
        for node in self.nodes.values():
            node.watcher.poll()

    def wait(self, seconds):
        for _ in range(int(seconds)):
            self.tick()
            self.settle()

    def reset(self, *pair):
        self.end_turn()
        for source, target in permutations(pair):
            self.flying[source, target].clear()
            self.nodes[source].sender.forget(target)
            self.nodes[source].watcher.forget(target)


def hears(space, name, channel, kind):
    if space == "pattern":
        return kind == PUBLISH and fnmatchcase(channel, name)
    return name == channel and kind in {"channel": [PUBLISH], "shard": [SPUBLISH], "bus": [PUBLISH, SPUBLISH]}[space]


@pytest.mark.parametrize("seed", range(30))
def test_counts_are_exact_after_any_faults(seed, monkeypatch):
    random, mesh, names = Random(seed), Mesh(), (b"", b"a", b"b", b"ab", b"a*", b"?", b"*b", b"\xff")
    monkeypatch.setattr(limits, "COUNTS_FRAME_COST", random.choice((1, 400, 10**5)))
    faults = random.sample(("lose", "reset", "congest", "switch", "squeeze"), seed % 6)
    for act in random.choices([*faults, "tick", *["subscribe", "unsubscribe", "turn"] * 3, *["arrive"] * 20], k=800):
        way = random.choice(WAYS)
        node = mesh.nodes[way[0]]
        node.count(random.choice(names))  # fills the caches
        match act:
            case "subscribe":
                node.subscribe(random.choice(SPACES), random.choice(names))
            case "unsubscribe" if node.held:
                node.unsubscribe(random.randrange(len(node.held)))
            case "turn":
                mesh.end_turn()
            case "tick":
                mesh.tick()
            case "arrive" if mesh.flying[way]:
                mesh.arrive(*way)
            case "lose" if mesh.flying[way]:
                mesh.flying[way].pop()
            case "reset":
                mesh.reset(*way)
            case "congest":
                node.links.backlogs[way[1]] = random.choice((0, limits.ASK_BACKLOG_BYTES_MAX))
            case "switch":
                node.watcher.is_on = not node.watcher.is_on
            case "squeeze":
                node.fanout.remote.budget_bytes = random.randrange(4000)
    for node in mesh.nodes.values():
        node.links.backlogs.clear()
        node.fanout.remote.budget_bytes = limits.MIB
    mesh.settle()
    mesh.wait(2 * bool(faults) + limits.COUNTS_REFILL_S * ("squeeze" in faults))
    for node in mesh.nodes.values():
        held = [each for other in mesh.nodes.values() if node.watcher.is_on or other is node for each in other.held]
        for channel in (*names, b"unheard"):
            for kind in (PUBLISH, SPUBLISH, XADD):
                assert node.fanout.receivers(channel, kind) == sum(hears(*each[:2], channel, kind) for each in held)
        assert not node.watcher.warnings()


def test_the_changes_of_a_turn_are_one_frame_with_each_name_once():
    mesh = Mesh()
    mesh.two.subscribe("channel", b"a", b"b", b"a", b"a")
    mesh.two.unsubscribe()
    mesh.end_turn()
    [frame] = mesh.flying[2, 1]
    assert msgpack.decode(frame.counts) == [["channel", b"a", 2], ["channel", b"b", 1]]


def test_a_browser_is_told_to_the_watchers_before_it_is_confirmed(make_node):
    node, links = make_node(), FakeLinks(2)
    node.engine.count_sender = CountSender(links, node.fanout)
    node.inbox.on_messages(2, [WatchCounts(Watch.RESYNC)])
    browser = Browser(edge_of(node))
    browser.read()
    confirmed = []
    links.send = lambda _, frame: confirmed.append((msgpack.decode(frame.counts), bool(browser.output.data)))
    browser.subscribe("news")
    node.settle()
    assert confirmed == [([["bus", b"1:news", 1]], False)]
    assert browser.output.data


def test_further_browsers_are_told_together_after_a_pause_and_redis_clients_at_once(make_node):
    node, links, sent = make_node(), FakeLinks(2), []
    node.engine.count_sender = CountSender(links, node.fanout)
    node.inbox.on_messages(2, [WatchCounts(Watch.RESYNC)])
    links.send = lambda _, frame: sent.append([name for _, name, _ in msgpack.decode(frame.counts)])
    browser = Browser(edge_of(node))
    for channel in "abc":
        browser.subscribe(channel)
        node.settle()
    assert sent == [[b"1:a"]]
    node.advance(limits.COUNTS_PAUSE_S)
    assert sent[1:] == [[b"1:b", b"1:c"]]
    browser.subscribe("d")
    node.connect().do(Subscribe("channel", (b"e",)))
    assert sent[2:] == [[b"1:d", b"e"]]


def test_a_resync_has_one_bounded_piece_in_flight_and_never_counts_0():
    mesh, names = Mesh(), [bytes([number]) * limits.CHANNEL_BYTES_MAX for number in range(256)]
    mesh.two.subscribe("channel", *names, b"last", b"last")
    mesh.reset(1, 2)
    mesh.tick()
    mesh.end_turn()
    mesh.arrive(2, 1)
    mesh.arrive(1, 2)
    mesh.end_turn()
    mesh.end_turn()
    [piece] = mesh.flying[2, 1]
    assert piece.piece == Piece.FIRST | Piece.MORE
    mesh.arrive(2, 1)
    assert mesh.one.count(b"last") == 1
    mesh.settle()
    assert (mesh.one.count(b"last"), mesh.one.count(b"unheard"), mesh.three.count(b"last")) == (2, 0, 2)


def test_at_the_memory_limit_publish_never_counts_0_and_the_node_warns_until_all_fits():
    mesh = Mesh()
    remote = mesh.one.fanout.remote
    remote.budget_bytes = 2 * cost_of("channel", b"a")
    mesh.two.subscribe("channel", b"a", b"b", b"b", b"c", b"c", b"c")
    mesh.sent.clear()
    mesh.wait(30)
    assert not any(getattr(frame, "piece", 0) & Piece.FIRST for _, frame in mesh.sent), "no resync without room"
    assert remote.held_bytes == remote.budget_bytes
    assert [mesh.one.count(name) for name in (b"a", b"b", b"c", b"d")] == [1, 2, 1, 1]
    assert "limits.client_memory" in mesh.one.watcher.warnings()["subscriber counts"]
    mesh.two.unsubscribe(0)
    mesh.wait(1)
    assert [mesh.one.count(name) for name in (b"a", b"b", b"c", b"d")] == [0, 2, 3, 0]
    assert not mesh.one.watcher.warnings()


def test_a_node_that_counts_locally_gets_no_counts_and_still_tells_its_own():
    mesh = Mesh()
    mesh.one.watcher.is_on = False
    for _ in range(2):
        mesh.sent.clear()
        for node in mesh.nodes.values():
            node.subscribe("channel", b"a")
        mesh.wait(1)
    assert [node.count(b"a") for node in mesh.nodes.values()] == [2, 6, 6]
    assert {type(frame) for peer, frame in mesh.sent if peer == 1} == {WatchCounts}


def test_a_removed_member_counts_no_more_though_its_link_is_up():
    mesh = Mesh()
    mesh.two.subscribe("pattern", b"a*", b"*")
    mesh.three.subscribe("pattern", b"a*")
    mesh.settle()
    assert mesh.one.count(b"a") == 3
    mesh.one.members.peers.remove(2)
    mesh.one.watcher.poll()
    assert mesh.one.count(b"a") == 1
    mesh.settle()
    assert list(mesh.one.fanout.remote.patterns.holders) == [b"a*"]


BAD_ROWS = (
    ("channel", b"a", -1), ("channel", b"a", 2**63), ("channel", b"a", 1.5), ("nowhere", b"a", 1), ("channel", 5, 1),
    ("channel", b"a"), None, ("pattern", b"*" * (limits.PATTERN_BYTES_MAX + 1), 1),
    ("channel", bytes(limits.COUNTS_FRAME_BYTES_MAX), 1),
)  # fmt: skip
DAMAGED = (
    *(msgpack.encode([("channel", b"a", 9), row]) for row in BAD_ROWS),
    *(b"", b"\xc1", b"\x90\x90", b"\xdd\xff\xff\xff\xff", b"\x91" * 10_000, b"\x91\x93\xa1\xff\xc4\x00\x01"),
)


@pytest.mark.parametrize("counts", DAMAGED, ids=range(len(DAMAGED)))
def test_a_damaged_frame_changes_nothing_and_a_resync_follows(counts):
    mesh = Mesh()
    mesh.two.subscribe("channel", b"a")
    mesh.settle()
    mesh.two.subscribe("channel", b"a")
    mesh.end_turn()
    with pytest.raises(BadMessage):
        mesh.one.watcher.on_counts(2, mesh.flying[2, 1].pop()._replace(counts=counts))
    assert mesh.one.fanout.remote.tables[2]["channel"].items() == [(b"a", 1)]
    mesh.wait(1)
    assert mesh.one.count(b"a") == 2


@pytest.mark.parametrize("frame", [WatchCounts(3), *(SubscriberCounts(1, piece, 0, b"\x90") for piece in (1, 6, 8))])
def test_unknown_modes_and_pieces_are_no_frames(frame):
    with pytest.raises(FrameError):
        through_wire(frame)

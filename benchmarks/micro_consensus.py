"""What an entry costs a shard's leader, and each of its followers: microseconds, without sockets and disks.

Three engines in one process give each other their messages, and their logs are in memory. Each entry has one message
of 100 B from a client at the leader. With 64 groups, either it goes to one of them and the others are idle, or each of
them gets one in the same turn. Run: python -m benchmarks.micro_consensus
"""

from __future__ import annotations

import time
from collections.abc import Sequence

from benchmarks.engine import START_MS
from benchmarks.micro_sessions import RESP2, RESP3, Sink
from riverbus import limits
from riverbus._native import Log
from riverbus.commands import Publish
from riverbus.core.consensus.members import Members
from riverbus.core.consensus.shard import Settings
from riverbus.core.engine import Engine
from riverbus.core.model.rules import UNLIMITED, ChannelRule, Rules
from riverbus.messages import Kind
from riverbus.messages.peer import PeerMessage
from riverbus.runtime.embedded.node import ForgottenSnapshots
from riverbus.sim.ports import OpenAccess

ROUNDS = 7  # the best one counts, so that a busy machine disturbs it little
TURNS = 500  # a round
LEADER, FOLLOWERS = 1, (2, 3)
PAYLOAD = b"x" * 100


class Post:
    """A node's links: what it sends waits here until the other node takes it."""

    def __init__(self) -> None:
        self.waiting: dict[int, list[PeerMessage]] = {}

    def send(self, peer: int, message: PeerMessage) -> None:
        self.waiting.setdefault(peer, []).append(message)

    def flush(self) -> None: ...

    def is_up(self, peer: int) -> bool:
        return True

    def backlog_bytes(self, peer: int) -> int:
        return 0


class Trio:
    """A cluster whose first node leads all shards. `seconds` is the processor time of each node."""

    def __init__(self, shards: int) -> None:
        self.now = 0.0
        self.seconds = dict.fromkeys((LEADER, *FOLLOWERS), 0.0)
        self.posts = {node: Post() for node in self.seconds}
        self.engines = {node: self._open(node, shards) for node in self.seconds}
        for node, engine in self.engines.items():
            for peer in self.engines.keys() - {node}:
                engine.begin_turn(self.now, START_MS)
                engine.inbox.on_peer_up(peer)
        leader = self.engines[LEADER]
        for shard in leader.shards:
            shard.replica.raft.campaign()
            shard.replica.advance()
        while leader.unready():
            self.now += limits.TICK_S
            for engine in self.engines.values():
                engine.begin_turn(self.now, START_MS + int(self.now * 1000))
                engine.on_tick()
            self.settle()
        assert all(shard.replica.is_leader for shard in leader.shards), "no time has passed for another one to lead"
        self._client = leader.registry.open(Sink(), RESP2, RESP3, "127.0.0.1:1", "127.0.0.1:2", self.now)

    def _open(self, node: int, shards: int) -> Engine:
        rules = Rules(default=ChannelRule(count=10, age_ms=UNLIMITED, bytes=UNLIMITED), shard_bytes_max=UNLIMITED)
        settings = Settings(
            Members.founding(node, (LEADER, *FOLLOWERS)), shards, rules, origin=node, seed=node,
            snapshot_log_bytes=UNLIMITED, snapshot_log_s=float("inf"),
        )  # fmt: skip
        log, links = Log.in_memory(node), self.posts[node]
        return Engine(settings, log, links, ForgottenSnapshots(), OpenAccess({}), lambda: None)

    def publish(self, channels: Sequence[bytes]) -> None:
        start = time.process_time()
        leader = self.engines[LEADER]
        leader.begin_turn(self.now, START_MS + int(self.now * 1000))
        self._client.handle([Publish(channel, int(Kind.PUBLISH), [PAYLOAD], "receivers") for channel in channels])
        leader.do_work()
        self.seconds[LEADER] += time.process_time() - start
        self.settle()

    def settle(self) -> None:
        """Turns, until no node has anything to do."""
        is_over = False
        while not is_over:
            is_over = True
            for node, engine in self.engines.items():
                received = [(peer, post.waiting.pop(node)) for peer, post in self.posts.items() if node in post.waiting]
                if not received and engine.batches.flushed == engine.batches.completed and not engine.turns.dirty:
                    continue
                is_over = False
                self.now += limits.LINGER_S / len(self.engines)
                engine.log.sync()
                start = time.process_time()
                engine.begin_turn(self.now, START_MS + int(self.now * 1000))
                for peer, messages in received:
                    engine.inbox.on_messages(peer, messages)
                engine.on_log()
                engine.timers.fire()
                engine.do_work()
                engine.registry.flush()
                self.seconds[node] += time.process_time() - start


def costs_us(shards: int, channels: Sequence[bytes]) -> tuple[float, float]:
    """Of an entry, at the leader and at a follower."""
    trio = Trio(shards)
    best = (float("inf"), float("inf"))
    for _ in range(ROUNDS):
        before = dict(trio.seconds)
        for _ in range(TURNS):
            trio.publish(channels)
        took = {node: (trio.seconds[node] - before[node]) / TURNS / len(channels) * 1e6 for node in trio.seconds}
        best = min(best[0], took[LEADER]), min(best[1], *(took[node] for node in FOLLOWERS))
    return best


def one_each(shards: int) -> list[bytes]:
    """A channel for each shard."""
    shard_of = Trio(shards).engines[LEADER].shard_of
    found: dict[int, bytes] = {}
    number = 0
    while len(found) < shards:
        found.setdefault(shard_of(name := b"channel:%d" % number), name)
        number += 1
    return list(found.values())


def main() -> None:
    print(f"{'microseconds an entry':<34}{'leader':>8}{'follower':>10}")
    for what, shards, channels in (
        ("1 group", 1, [b"channel"]),
        ("64 groups, 63 of them idle", 64, [b"channel"]),
        ("64 groups, an entry for each", 64, one_each(64)),
    ):
        leader, follower = costs_us(shards, channels)
        print(f"{what:<34}{leader:>8.1f}{follower:>10.1f}")


if __name__ == "__main__":
    main()

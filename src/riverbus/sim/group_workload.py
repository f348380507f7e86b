"""Simulated members of a consumer group, which read, acknowledge, crash, reconnect and claim each other's entries.

A member is identified by its consumer name, and has one command in flight at a time. After each connect, it first reads
its own pending entries and then reads new entries, sometimes with BLOCK. Occasionally it claims entries that other
members have held for too long, with XAUTOCLAIM or with XPENDING and XCLAIM.

A member acknowledges all or some of its entries after a delay, but it may also forget them or crash while it holds
them. One member acknowledges with BUS.ACK, which also removes old entries from the stream.

At the end of the run, `Drainer` consumes all remaining entries. group_checkers.py checks the recorded events.
"""

from __future__ import annotations

from collections.abc import Callable

import hiredis

from riverbus.messages import ID_MIN, MessageId
from riverbus.sim.checkers import Result
from riverbus.sim.cluster import SimCluster
from riverbus.sim.group_checkers import Entries, GroupEvent, GroupOperation
from riverbus.sim.reconnecting import Asking, OnReply, Pause, result_of
from riverbus.sim.workload import parse_id, value_of

GROUP = "workers"
_HELD_MAX = 64  # entries that a member works on at once
_DEATH_S = (2.0, 12.0)


class GroupClient(Asking):
    """Has one command under way at a time. It records those that change the group as events."""

    def __init__(self, world: SimCluster, name: str, stream: str) -> None:
        super().__init__(world, name)
        self.stream = stream
        self.member = name
        self._group = stream.encode(), GROUP.encode()  # as commands name it
        self._asked = 0
        self._event: GroupEvent | None = None

    def ask_one(self, then: OnReply, *words: bytes, blocks_s: float = 0.0) -> None:
        """If no reply comes in time, it hangs up and goes to another node."""
        if self.connection is None:
            return
        self._asked += 1
        asked = self._asked
        self.ask(then, words, blocks_s=blocks_s)

        def lose_patience() -> None:
            if self._asked == asked and self.awaited:
                self.leave()

        self.world.clock.after(self.patience_s + blocks_s, lose_patience)

    def ask_group(
        self,
        operation: GroupOperation,
        then: Callable[[GroupEvent], None],
        *words: bytes,
        entries: Entries = (),
        idle_ms: int = 0,
        blocks_s: float = 0.0,
    ) -> None:
        """A question whose answer is an event. `then` gets the event, also if the question was refused."""
        now = self.world.clock.now
        began_ms = self.world.log_ms(self.stream)
        self._event = GroupEvent(
            now, now, self.member, operation, self.stream, GROUP, entries, "info", self.node_id, began_ms, 0, idle_ms
        )
        self.ask_one(lambda reply: then(self._answered(words[0], reply)), *words, blocks_s=blocks_s)

    def on_closed(self) -> None:
        if self._event is not None:
            self._record("info", (), 0)
        super().on_closed()

    def _answered(self, verb: bytes, reply: object) -> GroupEvent:
        assert self._event is not None
        match verb, reply:
            case _, hiredis.ReplyError():
                self.world.tally.refused += 1
                return self._record(result_of(reply), (), 0)
            case b"XACK" | b"BUS.ACK", int():
                return self._record("ok", self._event.entries, reply)
            case b"XREADGROUP", None:
                return self._record("ok", (), 0)
            case (b"XREADGROUP", [[bytes(), list(entries)]]) | (b"XAUTOCLAIM", [bytes(), list(entries), []]):
                return self._record("ok", _entries_of(entries), 0)
            case b"XCLAIM", list(entries):
                return self._record("ok", _entries_of(entries), 0)
        raise AssertionError(f"a bug in Riverbus: a group's consumer was answered with {reply!r}")

    def _record(self, result: Result, entries: Entries, counted: int) -> GroupEvent:
        event, self._event = self._event, None
        assert event is not None
        if result == "ok":
            event = event._replace(entries=entries, counted=counted)
        ended_ms = self.world.log_ms(self.stream)
        event = event._replace(done=self.world.clock.now, result=result, ended_ms=ended_ms)
        self.world.record_group(event)
        return event


def _entries_of(reply: list[list[bytes | list[bytes]]]) -> Entries:
    found = []
    for id_, fields in reply:
        assert isinstance(id_, bytes)
        assert isinstance(fields, list), f"a bug in Riverbus: entry {id_!r} is gone, though nothing was deleted"
        found.append((parse_id(id_), value_of(fields[1])))
    return tuple(found)


class Member(GroupClient):
    """A member of a consumer group, which reads, acknowledges and claims entries, and dies now and then.

    `held` has the entries that it got and has not acknowledged, as far as it knows.
    """

    def __init__(self, world: SimCluster, name: str, stream: str) -> None:
        self._has_group = False
        self._dead_until = 0.0
        self._is_catching_up = True
        self._seen = ID_MIN  # how far it has read its own pending entries
        self.held: dict[MessageId, None] = {}
        super().__init__(world, name, stream)
        world.clock.after(self.random.uniform(3.0, 20.0), self._die)

    def connect(self) -> None:
        if (left := self._dead_until - self.world.clock.now) > 0:
            self.world.clock.after(left, self.connect)
        elif not self.is_stopped:
            super().connect()

    def _die(self) -> None:
        """Takes this member away for a while, with or without closing its connection. Others claim what it held."""
        if self.is_stopped:
            return
        self._dead_until = self.world.clock.now + self.random.uniform(*_DEATH_S) * self.random.choice((0.0, 1.0))
        self.leave(vanishing=0.5)
        self.world.clock.after(self.random.uniform(3.0, 20.0), self._die)

    def on_connected(self) -> None:
        self._is_catching_up, self._seen = True, ID_MIN
        self.held.clear()
        if not self._has_group:
            self.ask_one(self._on_group, b"XGROUP", b"CREATE", *self._group, b"0", b"MKSTREAM")
        else:
            self._go_on()

    def _on_group(self, reply: object) -> None:
        self._has_group = reply == b"OK" or str(reply).startswith("BUSYGROUP")
        self._go_on()

    def _go_on(self, pause_s: Pause = (0.0, 0.1)) -> None:
        asked = self._asked
        self.world.clock.after(self.random.uniform(*pause_s), lambda: self._next(asked))

    def _next(self, asked: int) -> None:
        if self.is_stopped or self.connection is None or self.awaited or self._asked != asked:
            return
        if not self._has_group:
            self.on_connected()
        elif self._is_catching_up:
            self._read(self._seen.to_bytes(), "again")
        elif self.held and self.random.random() < 0.7:
            self._acknowledge()
        elif len(self.held) < _HELD_MAX and self.random.random() < 0.8:
            self._read(b">", "new", self.random.choice((0, 0, 200, 3000)))
        elif self.random.random() < 0.5:
            self._claim_all(self.world.swarm.claim_ms, 20)
        else:
            self.ask_one(self._claim_some, b"XPENDING", *self._group, b"-", b"+", b"20")

    # --- what it asks -------------------------------------------------------------------------------------------------

    def _read(self, after: bytes, operation: GroupOperation, block_ms: int = 0, count: int = 0) -> None:
        words = [b"XREADGROUP", b"GROUP", GROUP.encode(), self.member.encode()]
        words += [b"COUNT", b"%d" % (count or self.random.choice((1, 5, 20)))]
        if block_ms:
            words += [b"BLOCK", b"%d" % block_ms]
        words += [b"STREAMS", self.stream.encode(), after]
        self.ask_group(operation, self._on_given, *words, blocks_s=block_ms / 1000)

    def _on_given(self, event: GroupEvent) -> None:
        if event.result == "ok":
            self.held.update((id_, None) for id_, _ in event.entries)
            self.world.tally.handed_out += len(event.entries)
            if event.operation == "again":
                self._is_catching_up = bool(event.entries)
                self._seen = event.entries[-1][0] if event.entries else ID_MIN
        if self.random.random() < 0.03:
            self.held.clear()  # forgotten: only a claim, or its next read of its pending entries, finds them
        self._go_on((0.0, 0.3) if event.result == "ok" else (0.1, 1.0))

    def _acknowledge(self) -> None:
        ids = list(self.held)
        if self.random.random() < 0.4:
            ids = ids[: self.random.randint(1, len(ids))]
        self.acknowledge(ids)

    def acknowledge(self, ids: list[MessageId]) -> None:
        words = [b"BUS.ACK" if self.member == "m1" else b"XACK", *self._group, *(id_.to_bytes() for id_ in ids)]
        self.ask_group("ack", self._on_acknowledged, *words, entries=tuple((id_, None) for id_ in ids))

    def _on_acknowledged(self, event: GroupEvent) -> None:
        if event.result == "ok":  # else it asks again, which does no harm
            self.world.tally.group_acked += event.counted
            for id_, _ in event.entries:
                self.held.pop(id_, None)
        self._go_on()

    def _claim_all(self, idle_ms: int, count: int) -> None:
        words = [b"XAUTOCLAIM", *self._group, self.member.encode(), b"%d" % idle_ms, b"0-0", b"COUNT", b"%d" % count]
        self.ask_group("claim", self._on_given, *words, idle_ms=idle_ms)

    def _claim_some(self, reply: object) -> None:
        """Claim some of the entries that XPENDING lists. XCLAIM itself decides if they were idle for long enough."""
        listed = reply if isinstance(reply, list) else []
        ids = [id_ for id_, member, *_ in listed if member != self.member.encode() and self.random.random() < 0.5]
        if not ids:
            self._go_on()
            return
        idle_ms = self.world.swarm.claim_ms
        words = [b"XCLAIM", *self._group, self.member.encode(), b"%d" % idle_ms, *ids]
        self.ask_group("claim", self._on_given, *words, idle_ms=idle_ms)


class Drainer(Member):
    """A member that reads, claims and acknowledges entries at the end of a run, until none is left."""

    def __init__(self, world: SimCluster, name: str, stream: str) -> None:
        self.is_done = False
        super().__init__(world, name, stream)

    def _die(self) -> None: ...

    def _next(self, asked: int) -> None:
        if self.connection is None or self.awaited or self._asked != asked or self.is_done:
            return
        if not self._has_group:
            self.on_connected()
        elif self.held:
            self.acknowledge(list(self.held))
        elif self._is_catching_up:  # new ones first
            self._read(b">", "new", count=500)
        else:
            self._claim_all(0, 500)

    def _on_given(self, event: GroupEvent) -> None:
        if event.result == "ok":
            self.held.update((id_, None) for id_, _ in event.entries)
            self.world.tally.handed_out += len(event.entries)
            if not event.entries:
                self.is_done = event.operation == "claim"
                self._is_catching_up = False
        self._go_on()

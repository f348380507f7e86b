"""Fan-out: knows which subscriber of this node receives which channel, and hands out messages in one loop.

Each run goes, in log order, to `receivers` (for the publisher's reply) and then to `on_run`. Consecutive runs of one
channel and kind are joined; `spill` writes them out when another channel's come, before any subscription changes, and
at the end of the turn. So the order between channels is kept, and a subscriber gets one append a turn and channel.
Bytes are made once for each (joined run, protocol, space, pattern) and shared.

A run that nobody here receives costs some dictionary lookups. Which patterns match a channel is remembered, for a
bounded number of channels, until a pattern comes or goes.

XADD's entries are for readers of history: no subscriber receives them. BUS.SUBSCRIBE receives what PUBLISH and SPUBLISH
appended. Each is a receiver, in PUBLISH's reply and in PUBSUB NUMSUB.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Iterable, Iterator, Sequence
from itertools import pairwise
from typing import TYPE_CHECKING

from riverbus.core.counters import FLEETING_UNREAD
from riverbus.core.delivery.catch_up import CatchUp
from riverbus.core.delivery.traffic import Traffic
from riverbus.core.glob import Glob
from riverbus.core.glob_index import GlobIndex
from riverbus.core.journal.notes import Key
from riverbus.limits import PATTERN_BYTES_PER_TURN, PATTERN_CACHE_CHANNELS_MAX
from riverbus.messages import ID_MIN, PUBLISH, SPUBLISH, MessageId

if TYPE_CHECKING:
    from riverbus._native import Runs
    from riverbus.core.counters import Counters
    from riverbus.core.delivery.outbox import Outbox
    from riverbus.core.delivery.subscriber import Subscriber
    from riverbus.core.delivery.waiting import BlockedReads
    from riverbus.core.ports import ReplyEncoder
    from riverbus.core.state.entries import Run

SUBSCRIPTION_COST = 500  # the bytes that a name's only subscription takes, without the name
PATTERN_COSTS = {b"*": 128, b"[": 512, b"?": 16}  # the further bytes for each of these characters in a pattern
ASKED_PER_PUBLISH = 256  # a new channel is tried against so many patterns in the time of a publish, some 10 us
MATCHED_PER_PUBLISH = 4  # so many deliveries by a pattern take the time of a publish


class Subscribers:
    """The subscribers of one channel, pattern or shard channel, grouped by protocol, in order of subscription."""

    __slots__ = ("count", "glob", "groups")

    def __init__(self, glob: Glob | None) -> None:
        self.groups: list[tuple[ReplyEncoder, dict[Outbox, None]]] = []
        self.count = 0
        self.glob = glob

    def add(self, outbox: Outbox) -> None:
        found = [members for encoder, members in self.groups if encoder.key == outbox.encoder.key]
        if not found:
            found = [{}]
            self.groups.append((outbox.encoder, found[0]))
        members = found[0]
        assert outbox not in members
        members[outbox] = None
        self.count += 1

    def remove(self, outbox: Outbox) -> None:
        for at, (encoder, members) in enumerate(self.groups):
            if encoder.key == outbox.encoder.key:
                del members[outbox]
                self.count -= 1
                if not members:
                    del self.groups[at]
                return
        raise AssertionError("not subscribed")

    def __iter__(self) -> Iterator[Outbox]:
        for _, members in self.groups:
            yield from members


Table = dict[bytes, Subscribers]
_NOBODY: tuple[Subscribers, ...] = ()


class Fanout:
    """`dirty` are the sessions with messages to write, longest first; shared with the registry."""

    def __init__(self, counters: Counters, dirty: deque[Subscriber], blocked: BlockedReads) -> None:
        self._counters = counters
        self._blocked = blocked
        self._dirty = dirty
        self.traffic = Traffic()
        self.held_bytes = 0  # about how much memory the subscriptions take
        self._channels: Table = {}
        self._patterns: Table = {}
        self._shards: Table = {}
        self._bus: Table = {}
        self._tables = {"channel": self._channels, "pattern": self._patterns, "shard": self._shards, "bus": self._bus}
        self._by_name = (self._channels, self._shards, self._bus)
        self.pattern_room = PATTERN_BYTES_PER_TURN  # the bytes that this turn may still make for patterns
        self._globs = GlobIndex()  # the index of `_patterns`
        self._matched = 0  # how many patterns runs have matched since `take_pattern_work`
        # Matching patterns by channel, in two generations: a cheap stand-in for least recently used.
        self._young: dict[bytes, tuple[Subscribers, ...]] = {}
        self._old: dict[bytes, tuple[Subscribers, ...]] = {}
        # The joined runs that wait for `spill`.
        self._channel = b""
        self._kind = -1
        self.runs: list[tuple[MessageId, Sequence[bytes]]] = []
        self._targets: tuple[Subscribers | None, Subscribers | None, tuple[Subscribers, ...]] = (None, None, ())
        # The first channel and id handed out since the registry last looked.
        self.first_out: tuple[bytes, MessageId] | None = None
        self.hits: list[tuple[CatchUp, bytes]] = []  # deliveries to sessions that lag; see core/delivery/catch_up.py

    # --- subscriptions ----------------------------------------------------------------------------------------------

    def subscribe(self, space: str, name: bytes, outbox: Outbox) -> None:
        """Subscribes a session from the next run on. The caller knows that it is not subscribed yet."""
        self.spill()
        table = self._tables[space]
        subscribers = table.get(name)
        if subscribers is None:
            glob = Glob(name) if space == "pattern" else None
            subscribers = table[name] = Subscribers(glob)
            if glob is not None:
                self._globs.add(glob)
                self._forget_matches()
        subscribers.add(outbox)
        self.held_bytes += _cost(space, name)

    def unsubscribe(self, space: str, name: bytes, outbox: Outbox) -> None:
        self.spill()
        table = self._tables[space]
        subscribers = table[name]
        subscribers.remove(outbox)
        self.held_bytes -= _cost(space, name)
        if not subscribers.count:
            del table[name]
            if subscribers.glob is not None:
                self._globs.remove(subscribers.glob)
                self._forget_matches()

    def _forget_matches(self) -> None:
        self._young.clear()
        self._old.clear()

    def _matching(self, channel: bytes) -> tuple[Subscribers, ...]:
        """The subscribers of the patterns that match, in order of the patterns' first subscription."""
        found = self._young.get(channel)
        if found is not None:
            return found
        found = self._old.get(channel)
        if found is None:
            found = tuple([self._patterns[glob.pattern] for glob in self._globs.matching(channel)])
        if len(self._young) >= PATTERN_CACHE_CHANNELS_MAX:
            self._old, self._young = self._young, {}
        self._young[channel] = found
        return found

    # --- the trip ---------------------------------------------------------------------------------------------------

    def take_pattern_work(self) -> int:
        """The time that patterns took since the last call. The unit is a publish that matches no pattern."""
        asked, self._globs.asked = self._globs.asked, 0
        matched, self._matched = self._matched, 0
        return asked // ASKED_PER_PUBLISH + matched // MATCHED_PER_PUBLISH

    def receivers(self, channel: bytes, kind: int) -> int:
        """How many subscriptions on this node a message of this kind goes to."""
        if kind == PUBLISH:
            exact = self._channels.get(channel)
            count = sum([each.count for each in self._matching(channel)]) if self._patterns else 0
        elif kind == SPUBLISH:
            exact = self._shards.get(channel)
            count = 0
        else:
            return 0
        if exact is not None:
            count += exact.count
        if self._bus and (with_ids := self._bus.get(channel)) is not None:
            count += with_ids.count
        return count

    def receivers_of(self, runs: Runs) -> list[int]:
        """`receivers` of each."""
        counts = [0] * len(runs)
        if self.held_bytes:
            for at, channel, kind, _ in runs.named_in(None if self._patterns else self._by_name):
                counts[at] = self.receivers(channel, kind)
        return counts

    def on_run(self, channel: bytes, run: Run, first: MessageId) -> None:
        """Messages of one channel were applied; `first` is the id of the first, the others follow it."""
        self.traffic.tally.add(channel, run.count, run.body_bytes)
        if self._blocked.waiting:
            self._blocked.on_run(channel, run.count)
        if self.held_bytes:  # somebody subscribes here
            self._join(channel, run, first)

    def on_runs(self, runs: Runs) -> None:
        """`on_run` of each. Those that nobody here receives or waits for are passed over natively."""
        self.traffic.tally.add_runs(runs)
        if self._blocked.waiting:
            for _, channel, _, count in runs.named_in((self._blocked.waiting,)):
                self._blocked.on_run(channel, count)
        if not self.held_bytes or not (heard := runs.named_in(None if self._patterns else self._by_name)):
            return
        if len(runs) == 1:
            self._join(heard[0][1], runs.run(0), *runs.firsts())
            return
        firsts, before = runs.firsts(), self._channel if self.runs else None
        for (at, channel, kind, count), behind in pairwise([*heard, heard[-1]]):
            is_alone = before != channel != behind[1]  # the last one may be joined by a run of the next batch
            before = channel
            if not is_alone or kind != PUBLISH or self._patterns or channel in self._bus:
                self._join(channel, runs.run(at), firsts[at])
            elif (exact := self._channels.get(channel)) is not None:  # as `_join` and `spill`, in fewer calls
                if self.runs:
                    self.spill()
                first, payloads = firsts[at], runs.payloads(at)
                self.first_out = self.first_out or (channel, first)
                for encoder, members in exact.groups:
                    self._hand_out(members, encoder.deliver("channel", channel, None, first, payloads), count)
                if self.hits:
                    self._settle(("channel", channel, None), [(first, payloads)], count)

    def _join(self, channel: bytes, run: Run, first: MessageId) -> None:
        kind = run.kind
        if channel == self._channel and kind == self._kind and self.runs:
            self.runs.append((first, run.payloads()))
            return
        if kind == PUBLISH:
            exact = self._channels.get(channel)
            matched = self._matching(channel) if self._patterns else _NOBODY
        elif kind == SPUBLISH:
            exact = self._shards.get(channel)
            matched = _NOBODY
        else:
            return
        with_ids = self._bus.get(channel) if self._bus else None
        if exact is None and with_ids is None and not matched:
            return
        self.spill()
        self._matched += len(matched)
        self._channel = channel
        self._kind = kind
        self._targets = (exact, with_ids, matched)
        self.runs.append((first, run.payloads()))

    def spill(self) -> None:
        """Hand the joined runs to their subscribers. Cheap when there is nothing."""
        runs = self.runs
        if not runs:
            return
        self.runs = []
        channel, first = self._channel, runs[0][0]
        self.first_out = self.first_out or (channel, first)
        exact, with_ids, matched = self._targets
        payloads = runs[0][1] if len(runs) == 1 else [payload for _, some in runs for payload in some]
        if exact is not None:
            space = "channel" if self._kind == PUBLISH else "shard"
            for encoder, members in exact.groups:
                self._hand_out(members, encoder.deliver(space, channel, None, first, payloads), len(payloads))
            if self.hits:
                self._settle((space, channel, None), runs, len(payloads))
        for subscribers in matched:
            assert subscribers.glob is not None
            pattern = subscribers.glob.pattern
            if self.pattern_room <= 0:
                _leave_to_cursors(subscribers, ("pattern", channel, pattern), first.previous())
                continue
            for encoder, members in subscribers.groups:
                data = encoder.deliver("pattern", channel, pattern, first, payloads)
                self.pattern_room -= len(data)
                self._hand_out(members, data, len(payloads))
            self._settle(("pattern", channel, pattern), runs, len(payloads))
        if with_ids is not None:
            for encoder, members in with_ids.groups:
                for at, some in _with_consecutive_ids(runs):
                    self._hand_out(members, encoder.deliver("bus", channel, None, at, some), len(some))
                    self._settle(("bus", channel, None), [(at, some)], len(some))

    def deliver_now(self, channel: bytes, kind: int, payloads: Sequence[bytes], unread: str = FLEETING_UNREAD) -> None:
        """Delivers messages that no channel keeps.

        They have no ids, and a subscriber that can't take them now loses them.

        The counter `unread` counts the messages that full sockets lose. BUS.SUBSCRIBE receives what was published, and
        no events.
        """
        self.spill()
        if kind == PUBLISH:
            space, exact = "channel", self._channels.get(channel)
            matched = self._matching(channel) if self._patterns else _NOBODY
        else:
            space, exact, matched = "shard", self._shards.get(channel), _NOBODY
        if exact is not None:
            for encoder, members in exact.groups:
                self._hand_out_now(
                    members, encoder.deliver(space, channel, None, ID_MIN, payloads), len(payloads), unread
                )
        for subscribers in matched:
            assert subscribers.glob is not None
            pattern = subscribers.glob.pattern
            if self.pattern_room <= 0:
                self._counters.dropped[unread] += subscribers.count * len(payloads)
                continue
            for encoder, members in subscribers.groups:
                data = encoder.deliver("pattern", channel, pattern, ID_MIN, payloads)
                self.pattern_room -= len(data)
                self._hand_out_now(members, data, len(payloads), unread)
        with_ids = self._bus.get(channel) if self._bus and unread is FLEETING_UNREAD else None
        if with_ids is not None:
            for encoder, members in with_ids.groups:  # one by one: all of them have the id 0-0
                for payload in payloads:
                    self._hand_out_now(members, encoder.deliver("bus", channel, None, ID_MIN, (payload,)), 1, unread)

    def _hand_out_now(self, members: dict[Outbox, None], data: bytes, count: int, unread: str) -> None:
        for outbox in members:
            if outbox.session.is_blocked:
                self._counters.dropped[unread] += count
                continue
            outbox.stream.append(data)
            if not outbox.is_dirty:
                outbox.is_dirty = True
                self._dirty.append(outbox.session)
            self._counters.delivered_messages += count

    def _hand_out(self, members: dict[Outbox, None], data: bytes, count: int) -> None:
        dirty = self._dirty
        for outbox in members:  # the hottest loop of a node: one append for each subscriber
            outbox.inbox.append(data)
            if not outbox.is_dirty:
                outbox.is_dirty = True
                dirty.append(outbox.session)
        self._counters.delivered_messages += count * len(members)

    def _settle(self, key: Key, runs: Sequence[tuple[MessageId, Sequence[bytes]]], count: int) -> None:
        """Settles the deliveries that the loop gave to sessions that lag."""
        if not self.hits:
            return
        first, (last, some) = runs[0][0], runs[-1]
        last = last.plus(len(some) - 1)
        hits = self.hits[:]
        self.hits.clear()  # in place: each `CatchUp` appends to this list
        for catch_up, data in hits:
            if not catch_up.on_hit(key, first, last, data):
                self._counters.delivered_messages -= count

    # --- questions --------------------------------------------------------------------------------------------------

    def names(self, shard: bool) -> list[bytes]:
        """Channels that have a subscriber here, as PUBSUB CHANNELS and SHARDCHANNELS see them."""
        if shard:
            return list(self._shards)
        return [*self._channels, *(name for name in self._bus if name not in self._channels)]

    def patterns(self) -> list[bytes]:
        return list(self._patterns)

    def subscriber_count(self, channel: bytes, shard: bool) -> int:
        tables = (self._shards,) if shard else (self._channels, self._bus)
        return sum(table[channel].count for table in tables if channel in table)

    def receiving(self, channels: Iterable[bytes]) -> Iterator[tuple[Key, list[Outbox]]]:
        """All subscriptions to these channels: the key of each, as a cursor has it, and its outboxes."""
        for channel in channels:
            for space in ("channel", "shard", "bus"):
                if (subscribers := self._tables[space].get(channel)) is not None:
                    yield (space, channel, None), list(subscribers)
            for subscribers in self._matching(channel) if self._patterns else _NOBODY:
                assert subscribers.glob is not None
                yield ("pattern", channel, subscribers.glob.pattern), list(subscribers)

    def receiving_patterns(self) -> Iterator[tuple[bytes, list[Outbox]]]:
        """All patterns that have subscribers, each with its outboxes."""
        for pattern, subscribers in self._patterns.items():
            yield pattern, list(subscribers)

    def sizes(self) -> dict[str, int]:
        """Names with a subscriber, by space."""
        return {space: len(table) for space, table in self._tables.items()}

    def invariants(self) -> None:
        assert not self.hits
        counted = [
            each.count * _cost(space, name) for space, held in self._tables.items() for name, each in held.items()
        ]
        assert self.held_bytes == sum(counted)
        for space, table in self._tables.items():
            for name, subscribers in table.items():
                assert 0 < subscribers.count == sum(len(members) for _, members in subscribers.groups)
                assert (subscribers.glob is not None) == (space == "pattern")
                for encoder, members in subscribers.groups:
                    assert all(outbox.encoder.key == encoder.key for outbox in members)
                    assert all(name in outbox.session.subscribed[space] for outbox in members)
        self._globs.invariants()
        assert len(self._young) <= PATTERN_CACHE_CHANNELS_MAX


def _leave_to_cursors(subscribers: Subscribers, key: Key, after: MessageId) -> None:
    """They read these messages from the window in later turns, as slow subscribers do."""
    for outbox in subscribers:
        if not (session := outbox.session).is_closed:
            session.need_catch_up().fall_behind(key, after)
            session.want_turn()


def _cost(space: str, name: bytes) -> int:
    """About how many bytes a subscription takes."""
    cost = SUBSCRIPTION_COST + len(name)
    if space == "pattern":
        cost += sum([name.count(special) * each for special, each in PATTERN_COSTS.items()])
    return cost


def _with_consecutive_ids(runs: list[tuple[MessageId, Sequence[bytes]]]) -> list[tuple[MessageId, Sequence[bytes]]]:
    """The same messages in as few runs as their ids allow."""
    joined: list[tuple[MessageId, Sequence[bytes]]] = []
    tail: list[bytes] = []
    for first, payloads in runs:
        if joined and joined[-1][0].plus(len(tail)) == first:
            tail += payloads
        else:
            tail = list(payloads)
            joined.append((first, tail))
    return joined

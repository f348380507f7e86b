"""Fan-out: knows which subscriber of this node receives which channel, and hands out messages in one loop.

Runs arrive in log order. Consecutive runs of one channel and kind are joined. The last ones are held back until another
channel's arrive, a subscription changes, or the turn ends (`spill`). So the order between channels is kept, and a
subscriber gets one append a turn and channel. Bytes are made once for each (joined run, protocol, space, pattern).

A run that nobody here receives costs some dictionary lookups.

XADD's entries are for readers of history: no subscriber receives them. BUS.SUBSCRIBE receives what PUBLISH and SPUBLISH
appended. Each is a receiver, in PUBLISH's reply and in PUBSUB NUMSUB. Both also count the subscribers at this node's
gateways, which get the messages by their feeds. The reply counts those of other nodes too.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Iterable, Iterator, Sequence
from functools import lru_cache
from itertools import chain, repeat
from typing import TYPE_CHECKING, Protocol

from riverbus.core.delivery.catch_up import CatchUp
from riverbus.core.delivery.patterns import PatternTable, specials_cost
from riverbus.core.delivery.remote import RemoteCounts
from riverbus.core.delivery.traffic import Traffic
from riverbus.core.journal.journal import Key
from riverbus.core.model.counters import EPHEMERAL_UNREAD
from riverbus.core.model.glob import Glob
from riverbus.limits import PATTERN_BYTES_PER_TURN, RECEIVERS_CACHE_CHANNELS_MAX
from riverbus.messages import ID_MIN, PUBLISH, SPUBLISH, XADD, MessageId

if TYPE_CHECKING:
    from riverbus._native import Runs
    from riverbus.core.delivery.outbox import Outbox
    from riverbus.core.delivery.subscriber import Subscriber
    from riverbus.core.delivery.waiting import BlockedReads
    from riverbus.core.model.counters import Counters
    from riverbus.core.ports.interfaces import ReplyEncoder

DELIVERED = 1 << PUBLISH | 1 << SPUBLISH  # a mask of kinds
SUBSCRIPTION_COST = 500  # the bytes that a name's only subscription takes, without the name
ASKED_PER_PUBLISH = 256  # a new channel is tried against so many patterns in the time of a publish, some 10 us
MATCHED_PER_PUBLISH = 4  # so many deliveries by a pattern take the time of a publish


class Tap(Protocol):
    """Sees all that the node could deliver, in order (core/feeds/feeds.py)."""

    def on_runs(self, runs: Runs) -> None: ...

    def on_ephemeral(self, channel: bytes, kind: int, payloads: Sequence[bytes], is_event: bool) -> None: ...


class Subscribers:
    """The subscribers of one channel, pattern or shard channel, grouped by protocol, in order of subscription."""

    __slots__ = ("count", "fed", "glob", "groups", "space")

    def __init__(self, space: str, glob: Glob | None) -> None:
        self.groups: list[tuple[ReplyEncoder, dict[Outbox, None]]] = []
        self.count = 0
        self.fed = 0  # further ones at gateways
        self.space = space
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
Span = tuple[MessageId, Sequence[bytes]]  # payloads with consecutive ids, and the first of those
Joined = tuple[bytes, int, tuple[Subscribers, ...], list[Span]]  # channel, kind, audience, messages


class Fanout:
    """`dirty` are the sessions with messages to write, longest first; shared with the registry."""

    def __init__(self, counters: Counters, dirty: deque[Subscriber], blocked: BlockedReads) -> None:
        self._counters = counters
        self._blocked = blocked
        self._dirty = dirty
        self.traffic = Traffic()
        self.held_bytes = 0  # about how much memory the subscriptions take
        self.remote = RemoteCounts()
        self.tap: Tap | None = None
        self._fed = 0  # subscriptions at gateways
        self.changed: dict[tuple[str, bytes], None] | None = None  # counts to send to other nodes; None if none watches
        self.has_receivers = False  # at any node
        self.receivers = lru_cache(RECEIVERS_CACHE_CHANNELS_MAX)(self._count_receivers)  # a hit runs no Python
        self._channels: Table = {}
        self._patterns: Table = {}
        self._shards: Table = {}
        self._bus: Table = {}
        self._tables = {"channel": self._channels, "pattern": self._patterns, "shard": self._shards, "bus": self._bus}
        self._by_name = (self._channels, self._shards, self._bus)
        self.pattern_room = PATTERN_BYTES_PER_TURN  # the bytes that this turn may still make for patterns
        self._globs = PatternTable[Subscribers]()  # the index of `_patterns`
        self._matched = 0  # how many patterns runs have matched since `take_pattern_work`
        self.runs: list[Joined] = []  # held back for `spill`
        # The first channel and id handed out since the registry last measured the delay of delivery.
        self.first_out: tuple[bytes, MessageId] | None = None
        self.hits: list[tuple[CatchUp, bytes]] = []  # deliveries to sessions that lag; see core/delivery/catch_up.py

    # --- subscriptions ----------------------------------------------------------------------------------------------

    def subscribe(self, space: str, name: bytes, outbox: Outbox) -> None:
        """Subscribes a session from the next run on. The caller knows that it is not subscribed yet."""
        self.spill()
        self._subscribers(space, name).add(outbox)
        self.held_bytes += _cost(space, name)
        self._note_change(space, name)

    def unsubscribe(self, space: str, name: bytes, outbox: Outbox) -> None:
        self.spill()
        self._tables[space][name].remove(outbox)
        self.held_bytes -= _cost(space, name)
        self._note_change(space, name)

    def count_fed(self, space: str, name: bytes, more: int) -> None:
        """A gateway has so many more subscribers, or fewer."""
        self._subscribers(space, name).fed += more
        self._fed += more
        self._note_change(space, name)

    def _subscribers(self, space: str, name: bytes) -> Subscribers:
        table = self._tables[space]
        if (subscribers := table.get(name)) is None:
            glob = Glob(name) if space == "pattern" else None
            subscribers = table[name] = Subscribers(space, glob)
            if glob is not None:
                self._globs.add(glob, subscribers)
        return subscribers

    def _note_change(self, space: str, name: bytes) -> None:
        subscribers = self._tables[space][name]
        if not subscribers.count and not subscribers.fed:
            del self._tables[space][name]
            if subscribers.glob is not None:
                self._globs.remove(subscribers.glob)
        if self.changed is not None:
            self.changed[space, name] = None
        self.on_counts_changed()

    def on_counts_changed(self) -> None:
        """Call it after a change of `remote`."""
        self.receivers.cache_clear()
        self.has_receivers = bool(self.held_bytes or self._fed or self.remote.partial or self.remote.held_bytes)

    # --- delivery ---------------------------------------------------------------------------------------------------

    def take_pattern_work(self) -> int:
        """The time that patterns took since the last call. The unit is a publish that matches no pattern."""
        local, remote = self._globs.index, self.remote.patterns.index
        asked, local.asked, remote.asked = local.asked + remote.asked, 0, 0
        matched, self._matched = self._matched, 0
        return asked // ASKED_PER_PUBLISH + matched // MATCHED_PER_PUBLISH

    def _audience(self, channel: bytes, kind: int) -> tuple[Subscribers, ...]:
        """Who receives a message of this kind, in the order of delivery."""
        if kind == XADD:
            return ()
        exact = (self._channels if kind == PUBLISH else self._shards).get(channel)
        found: tuple[Subscribers, ...] = () if exact is None else (exact,)
        if self._patterns and kind == PUBLISH:
            found += self._globs.matching(channel)
        if channel in self._bus:
            found += (self._bus[channel],)
        return found

    def _count_receivers(self, channel: bytes, kind: int) -> int:
        """How many subscriptions a message of this kind goes to, here and at the watched nodes.

        It is at least 1 while some are unknown, because publishers take 0 as a reason to send again.
        """
        if kind == XADD:
            return 0
        count, remote = 0, self.remote
        if self.held_bytes or self._fed:
            for subscribers in self._audience(channel, kind):
                count += subscribers.count + subscribers.fed
        if not remote.tables:
            return count
        space = "channel" if kind == PUBLISH else "shard"
        patterns = remote.patterns.matching(channel) if remote.globs and kind == PUBLISH else ()
        for tables in remote.tables.values():
            count += tables[space].get(channel, 0) + tables["bus"].get(channel, 0)
            for pattern in patterns:
                count += tables["pattern"].get(pattern, 0)
        self._matched += len(patterns)
        return 1 if remote.partial and not count else count

    def on_runs(self, runs: Runs) -> None:
        """A batch has appended these messages. Those that nobody here receives or waits for are skipped natively."""
        self.traffic.tally.add_runs(runs)
        if self.tap is not None:
            self.tap.on_runs(runs)
        if self._blocked.waiting:
            for channel, count in runs.counts(self._blocked.waiting):
                self._blocked.on_run(channel, count)
        if self.held_bytes:
            self.on_selected(runs.select(None if self._patterns else self._by_name, DELIVERED))

    def on_selected(self, runs: list[tuple[bytes, int, MessageId, list[bytes]]]) -> None:
        """Runs that may have a subscriber here, each with its channel, kind and first id."""
        joined = self.runs
        for channel, kind, first, payloads in runs:
            if joined and (last := joined[-1])[0] == channel and last[1] == kind:
                last[3].append((first, payloads))
            elif audience := self._audience(channel, kind):
                self.first_out = self.first_out or (channel, first)
                joined.append((channel, kind, audience, [(first, payloads)]))
        if len(joined) > 1:
            self.runs = [joined.pop()]  # the next batch may continue it
            self._deliver(joined)

    def spill(self) -> None:
        """Delivers what is held back."""
        if joined := self.runs:
            self.runs = []
            self._deliver(joined)

    def deliver_now(self, channel: bytes, kind: int, payloads: Sequence[bytes], unread: str = EPHEMERAL_UNREAD) -> None:
        """Delivers ephemeral messages, whose id is 0-0. The counter `unread` counts those that full sockets lose.

        BUS.SUBSCRIBE receives what was published, and no events.
        """
        self.spill()
        if self.tap is not None:
            self.tap.on_ephemeral(channel, kind, payloads, unread is not EPHEMERAL_UNREAD)
        audience = self._audience(channel, kind)
        spans: list[Span] = [(ID_MIN, payloads)]
        if audience and audience[-1].space == "bus":
            if unread is EPHEMERAL_UNREAD:
                spans = [(ID_MIN, (payload,)) for payload in payloads]
            else:
                audience = audience[:-1]
        if audience:
            self._deliver([(channel, kind, audience, spans)], unread)

    def _deliver(self, joined: list[Joined], unread: str | None = None) -> None:
        """Encodes messages and appends them to their subscribers' inboxes. With `unread` they are ephemeral."""
        dirty, delivered = self._dirty, 0
        for channel, _, audience, spans in joined:
            whole = spans if len(spans) == 1 else [(spans[0][0], [each for _, some in spans for each in some])]
            for subscribers in audience:
                space, pattern = subscribers.space, None
                if subscribers.glob is not None:
                    pattern = subscribers.glob.pattern
                    self._matched += unread is None
                    if self.pattern_room <= 0:
                        self._skip(subscribers, (space, channel, pattern), whole[0], unread)
                        continue
                for first, payloads in _with_consecutive_ids(spans) if space == "bus" else whole:
                    delivered += len(payloads) * subscribers.count
                    for encoder, members in subscribers.groups:
                        data = encoder.deliver(space, channel, pattern, first, payloads)
                        if pattern is not None:
                            self.pattern_room -= len(data)
                        for outbox in members:  # the hottest loop of a node
                            outbox.inbox.append(data)
                            if not outbox.is_dirty:
                                outbox.is_dirty = True
                                dirty.append(outbox.session)
                    if self.hits:
                        sent = [(first, payloads)] if space == "bus" else spans
                        self._settle((space, channel, pattern), sent, len(payloads), unread)
        self._counters.delivered_messages += delivered

    def _skip(self, subscribers: Subscribers, key: Key, span: Span, unread: str | None) -> None:
        """The turn has no room for another copy. The subscribers read the messages from history, if it has them."""
        if unread is not None:
            self._counters.dropped[unread] += subscribers.count * len(span[1])
            return
        for outbox in subscribers:
            if not (session := outbox.session).is_closed:
                session.need_catch_up().fall_behind(key, span[0].previous())
                session.want_turn()

    def _settle(self, key: Key, spans: list[Span], count: int, unread: str | None) -> None:
        """Settles the deliveries that the loop gave to sessions that lag."""
        first, (last, some) = spans[0][0], spans[-1]
        last = last.plus(len(some) - 1)
        hits = self.hits[:]
        self.hits.clear()  # in place: each `CatchUp` appends to this list
        for catch_up, data in hits:
            if not (catch_up.on_hit(key, first, last, data) if unread is None else catch_up.offer(data)):
                self._counters.delivered_messages -= count
                if unread is not None:
                    self._counters.dropped[unread] += count

    # --- questions --------------------------------------------------------------------------------------------------

    def names(self, shard: bool) -> list[bytes]:
        """Channels that have a subscriber here, as PUBSUB CHANNELS and SHARDCHANNELS see them."""
        if shard:
            return list(self._shards)
        return [*self._channels, *(name for name in self._bus if name not in self._channels)]

    def patterns(self) -> list[bytes]:
        return list(self._patterns)

    def subscribed(self) -> Iterator[tuple[str, bytes]]:
        """The space and name of all that has a subscriber here now. Later changes don't affect the iterator."""
        return chain.from_iterable([zip(repeat(space), list(table)) for space, table in self._tables.items()])

    def count_in(self, space: str, name: bytes) -> int:
        subscribers = self._tables[space].get(name) if space in self._tables else None
        return 0 if subscribers is None else subscribers.count + subscribers.fed

    def subscriber_count(self, channel: bytes, shard: bool) -> int:
        tables = (self._shards,) if shard else (self._channels, self._bus)
        return sum(table[channel].count + table[channel].fed for table in tables if channel in table)

    def receiving(self, channels: Iterable[bytes]) -> Iterator[tuple[Key, list[Outbox]]]:
        """All subscriptions to these channels: the key of each, as a cursor has it, and its outboxes."""
        for channel in channels:
            for space in ("channel", "shard", "bus"):
                if (subscribers := self._tables[space].get(channel)) is not None:
                    yield (space, channel, None), list(subscribers)
            for subscribers in self._globs.matching(channel) if self._patterns else ():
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
        assert self._fed == sum(each.fed for table in self._tables.values() for each in table.values())
        for space, table in self._tables.items():
            for name, subscribers in table.items():
                assert subscribers.count == sum(len(members) for _, members in subscribers.groups)
                assert subscribers.count + subscribers.fed > 0 <= subscribers.fed
                assert (subscribers.glob is not None) == (space == "pattern")
                for encoder, members in subscribers.groups:
                    assert all(outbox.encoder.key == encoder.key for outbox in members)
                    assert all(name in outbox.session.subscribed[space] for outbox in members)
        self._globs.invariants()
        self.remote.invariants()


def _cost(space: str, name: bytes) -> int:
    """About how many bytes a subscription takes."""
    return SUBSCRIPTION_COST + len(name) + (specials_cost(name) if space == "pattern" else 0)


def _with_consecutive_ids(runs: list[Span]) -> list[Span]:
    """The same messages in as few runs as their ids allow."""
    joined: list[Span] = []
    tail: list[bytes] = []
    for first, payloads in runs:
        if joined and joined[-1][0].plus(len(tail)) == first:
            tail += payloads
        else:
            tail = list(payloads)
            joined.append((first, tail))
    return joined

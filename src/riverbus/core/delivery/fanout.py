"""Fan-out: knows which subscriber of this node receives which channel, and hands out messages.

The crate finds the subscribers of each run, and appends its bytes to their output (native/src/connections/fanout.rs).
It holds the last run back until another channel's arrives, a subscription changes, or the turn ends (`spill`). This
file changes its tables, and decides about subscribers that lag.

XADD's entries are for readers of history: no subscriber receives them. BUS.SUBSCRIBE receives what PUBLISH and SPUBLISH
appended. Each is a receiver, in PUBLISH's reply and in PUBSUB NUMSUB. Both also count the subscribers at this node's
gateways, which get the messages by their feeds. The reply counts those of other nodes too.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from functools import lru_cache
from itertools import chain, filterfalse, repeat
from typing import TYPE_CHECKING, Protocol

from riverbus._native import FanoutBase, GlobIndex, Runs, Subscribers
from riverbus.core.delivery.remote import RemoteCounts
from riverbus.core.delivery.traffic import Traffic
from riverbus.core.delivery.waiting import BlockedReads
from riverbus.core.journal.journal import Key
from riverbus.core.model.counters import EPHEMERAL_UNREAD, Counters
from riverbus.core.model.glob import specials_cost
from riverbus.limits import PATTERN_BYTES_PER_TURN, PATTERN_CACHE_CHANNELS_MAX, RECEIVERS_CACHE_CHANNELS_MAX
from riverbus.messages import PUBLISH, SPUBLISH, MessageId

if TYPE_CHECKING:
    from riverbus.core.delivery.subscriber import Subscriber

DELIVERED = 1 << PUBLISH | 1 << SPUBLISH  # a mask of kinds
_BY_NAME = "channel", "shard", "bus"
SUBSCRIPTION_COST = 500  # the bytes that a name's only subscription takes, without the name
ASKED_PER_PUBLISH = 256  # a new channel is tried against so many patterns in the time of a publish, some 10 us
MATCHED_PER_PUBLISH = 4  # so many deliveries by a pattern take the time of a publish


class Tap(Protocol):
    """Sees all that the node could deliver, in order (core/feeds/feeds.py)."""

    def on_runs(self, runs: Runs) -> None: ...

    def on_ephemeral(self, channel: bytes, kind: int, payloads: Sequence[bytes], is_event: bool) -> None: ...


class Fanout(FanoutBase):
    def __init__(self, counters: Counters, blocked: BlockedReads) -> None:
        self.counters = counters
        self._blocked = blocked
        self.traffic = Traffic()
        self.held_bytes = 0  # about how much memory the subscriptions take
        self.remote = RemoteCounts()
        self.tap: Tap | None = None
        self._fed = 0  # subscriptions at gateways
        self.changed: dict[tuple[str, bytes], None] | None = None  # counts to send to other nodes; None if none watches
        self.has_receivers = False  # at any node
        self._channels, self._shards, self._bus, self._patterns = self.tables
        self._tables = {"channel": self._channels, "pattern": self._patterns, "shard": self._shards, "bus": self._bus}
        self.pattern_room = PATTERN_BYTES_PER_TURN
        self._globs = GlobIndex[Subscribers](cached_max=PATTERN_CACHE_CHANNELS_MAX)  # the index of `_patterns`
        self.matching = self._globs.matching
        self.pattern_receivers = lru_cache(RECEIVERS_CACHE_CHANNELS_MAX)(self._count_by_patterns)

    # --- subscriptions ----------------------------------------------------------------------------------------------

    def subscribe(self, space: str, name: bytes, session: Subscriber) -> None:
        """Subscribes a session to a channel's or pattern's later messages. It must not be subscribed yet."""
        self.spill()
        subscribers = self._subscribers(space, name)
        subscribers.add(session)
        self.held_bytes += _cost(space, name)
        self._note_change(space, name, subscribers)

    def unsubscribe(self, space: str, name: bytes, session: Subscriber) -> None:
        self.spill()
        subscribers = self._tables[space][name]
        subscribers.remove(session)
        self.held_bytes -= _cost(space, name)
        self._note_change(space, name, subscribers)

    def count_fed(self, space: str, name: bytes, more: int) -> None:
        """Adds `more`, which may be negative, to the number of a name's subscribers at this node's gateways."""
        subscribers = self._subscribers(space, name)
        subscribers.fed += more
        self._fed += more
        self._note_change(space, name, subscribers)

    def _subscribers(self, space: str, name: bytes) -> Subscribers:
        table = self._tables[space]
        if (subscribers := table.get(name)) is None:
            subscribers = table[name] = Subscribers(space, name if space == "pattern" else None)
            if space == "pattern":
                self._globs.add(name, subscribers)
        return subscribers

    def _note_change(self, space: str, name: bytes, subscribers: Subscribers) -> None:
        """Drops a name that has no subscribers left, and marks its count to be sent to other nodes."""
        if not subscribers.count and not subscribers.fed:
            del self._tables[space][name]
            if space == "pattern":
                self._globs.remove(name)
        if self.changed is not None:
            self.changed[space, name] = None
        self._on_receivers_changed()

    def on_counts_changed(self) -> None:
        """Updates what a publish counts as its receivers. Call it after a change of `remote`.

        While some subscribers are unknown, a publish has at least 1 receiver: publishers take 0 as a reason to repeat.
        """
        remote = self.remote
        self.receivers_min = int(bool(remote.partial))
        channels, shards, bus = ([each[space] for each in remote.tables.values()] for space in _BY_NAME)
        self.remote_counts = channels + bus, shards + bus
        self._on_receivers_changed()

    def _on_receivers_changed(self) -> None:
        remote = self.remote
        self.pattern_receivers.cache_clear()
        self.counts_patterns = bool(self._patterns or remote.patterns.holders)
        self.has_receivers = bool(self.held_bytes or self._fed or remote.partial or remote.held_bytes)

    # --- delivery ---------------------------------------------------------------------------------------------------

    def take_pattern_work(self) -> int:
        """Returns the time that patterns took since the last call. The unit is a publish that matches no pattern."""
        asked = self._globs.take_tried() + self.remote.patterns.index.take_tried()
        matched, self.matched = self.matched, 0
        return asked // ASKED_PER_PUBLISH + matched // MATCHED_PER_PUBLISH

    def _count_by_patterns(self, channel: bytes) -> int:
        """Returns how many subscriptions to patterns match, here and at the watched nodes."""
        remote = self.remote
        count = sum([each.count + each.fed for each in self.matching(channel)]) if self._patterns else 0
        for pattern in remote.patterns.matching(channel) if remote.patterns.holders else ():
            self.matched += 1
            for tables in remote.tables.values():
                count += tables["pattern"].get(pattern, 0)
        return count

    def on_runs(self, runs: Runs) -> None:
        """Hands the messages that a batch has appended to gateways, blocked readers and subscribers."""
        self.traffic.tally.add_runs(runs)
        if self.tap is not None:
            self.tap.on_runs(runs)
        if self._blocked.waiting:
            self._blocked.on_runs(runs)
        if self.held_bytes:
            self.deliver_runs(runs)

    def deliver_now(self, channel: bytes, kind: int, payloads: Sequence[bytes], unread: str = EPHEMERAL_UNREAD) -> None:
        """Delivers ephemeral messages, whose id is 0-0. The counter `unread` counts those that full sockets lose.

        BUS.SUBSCRIBE receives what was published, and no events.
        """
        self.spill()
        is_event = unread is not EPHEMERAL_UNREAD
        if self.tap is not None:
            self.tap.on_ephemeral(channel, kind, payloads, is_event)
        self.deliver_ephemeral(channel, kind, payloads, unread, is_event)

    def skip(self, subscribers: Subscribers, key: Key, first: MessageId, count: int, unread: str | None) -> None:
        """Has the subscribers read these messages from history, because the turn has no room for another copy.

        Ephemeral messages are counted as dropped.
        """
        if unread is not None:
            self.counters.dropped[unread] += subscribers.count * count
            return
        for session in subscribers.members():
            if not session.is_closed:
                session.need_catch_up().fall_behind(key, first.previous())
                session.want_turn()

    def settle(
        self,
        lagging: list[tuple[Subscriber, bytes]],
        key: Key,
        first: MessageId,
        last: MessageId,
        count: int,
        unread: str | None,
    ) -> None:
        """Offers `count` messages to sessions that lag, and corrects the counters for those that don't take them.

        Each session comes with the bytes that it would have got.
        """
        for session, data in lagging:
            catch_up = session.catch_up
            assert catch_up is not None
            if not (catch_up.on_hit(key, first, last, data) if unread is None else catch_up.offer(data)):
                self.counters.delivered_messages -= count
                if unread is not None:
                    self.counters.dropped[unread] += count

    # --- questions --------------------------------------------------------------------------------------------------

    def names(self, shard: bool) -> Iterator[bytes]:
        """Yields the channels of PUBSUB CHANNELS or SHARDCHANNELS. Those that come or go meanwhile may be missing."""
        if shard:
            return iter(self._shards)
        smaller, larger = sorted((self._bus, self._channels), key=len)  # a home may have a million names in one
        copied = dict.fromkeys(smaller)
        return chain(filterfalse(copied.__contains__, larger), copied)

    def patterns(self) -> list[bytes]:
        return list(self._patterns)

    def subscribed(self) -> Iterator[tuple[str, bytes]]:
        """Yields the space and name of all that has a subscriber here. What comes or goes meanwhile may be missing."""
        return chain.from_iterable([zip(repeat(space), table) for space, table in self._tables.items()])

    def count_in(self, space: str, name: bytes) -> int:
        subscribers = self._tables[space].get(name) if space in self._tables else None
        return 0 if subscribers is None else subscribers.count + subscribers.fed

    def subscriber_count(self, channel: bytes, shard: bool) -> int:
        tables = (self._shards,) if shard else (self._channels, self._bus)
        return sum(table[channel].count + table[channel].fed for table in tables if channel in table)

    def receiving(self, channels: Iterable[bytes]) -> Iterator[tuple[Key, list[Subscriber]]]:
        """Yields all subscriptions to these channels: the key of each, as a cursor has it, and its sessions."""
        for channel in channels:
            named = [self._tables[space][channel] for space in _BY_NAME if channel in self._tables[space]]
            for subscribers in (*named, *(self.matching(channel) if self._patterns else ())):
                yield (subscribers.space, channel, subscribers.pattern), subscribers.members()

    def receiving_patterns(self) -> Iterator[tuple[bytes, list[Subscriber]]]:
        """Yields all patterns that have subscribers, each with its sessions."""
        for pattern, subscribers in self._patterns.items():
            yield pattern, subscribers.members()

    def sizes(self) -> dict[str, int]:
        """Returns the number of names with a subscriber, by space."""
        return {space: len(table) for space, table in self._tables.items()}

    def invariants(self) -> None:
        counted = [
            each.count * _cost(space, name) for space, held in self._tables.items() for name, each in held.items()
        ]
        assert self.held_bytes == sum(counted)
        assert self._fed == sum(each.fed for table in self._tables.values() for _, each in table.items())
        for space, table in self._tables.items():
            for name, subscribers in table.items():
                members = subscribers.members()
                assert subscribers.count == len(members)
                assert subscribers.count + subscribers.fed > 0
                assert all(name in session.subscribed[space] for session in members)
        assert len(self._globs) == len(self._patterns)
        self.remote.invariants()


def _cost(space: str, name: bytes) -> int:
    """Returns about how many bytes a subscription takes."""
    return SUBSCRIPTION_COST + len(name) + (specials_cost(name) if space == "pattern" else 0)

"""Fan-out: tracks which subscribers on this node receive which channels, and delivers applied messages to them.

`on_runs` receives the *runs* that an entry appended, each a group of consecutive messages to one channel. The Rust
extension finds each run's subscribers and appends the encoded messages to their output
(native/src/connections/fanout.rs). This module maintains the subscription tables, and handles subscribers that lag
(catch_up.py).

The Rust extension buffers the latest run, so that following messages to the same channel can be delivered with it.
`spill` delivers the buffered run. That happens when a run for another channel arrives, when a subscription changes, and
at the end of the turn.

A subscription belongs to one of four *spaces*: "channel", "pattern", "shard" or "bus". BUS.SUBSCRIBE ("bus") receives
messages from both PUBLISH and SPUBLISH. No subscription receives XADD's entries, which are only read from history.

Subscribers, including those of BUS.SUBSCRIBE, are counted in the reply to PUBLISH and in PUBSUB NUMSUB. Both counts
include the subscribers at this node's gateways, which receive messages through their feeds. The reply to PUBLISH also
includes the subscribers on other nodes.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Sequence
from functools import lru_cache
from itertools import chain, filterfalse, repeat
from typing import TYPE_CHECKING, Protocol

from riverbus._native import FanoutBase, GlobIndex, Runs, Subscribers
from riverbus.core.delivery.losses import LOST_CHANNEL, RecentChannels, key_of_event, may_receive_events
from riverbus.core.delivery.remote import RemoteCounts
from riverbus.core.delivery.traffic import Traffic
from riverbus.core.delivery.waiting import BlockedReads
from riverbus.core.journal.journal import Key
from riverbus.core.model.counters import EPHEMERAL_UNREAD, EVENTS_UNREAD, Counters
from riverbus.core.model.glob import specials_cost
from riverbus.limits import PATTERN_BYTES_PER_TURN, PATTERN_CACHE_CHANNELS_MAX, RECEIVERS_CACHE_CHANNELS_MAX
from riverbus.messages import PUBLISH, SPUBLISH, MessageId

if TYPE_CHECKING:
    from riverbus.core.delivery.catch_up import Pieces
    from riverbus.core.delivery.subscriber import Subscriber

DELIVERED = 1 << PUBLISH | 1 << SPUBLISH  # the mask of message kinds that subscribers receive
_BY_NAME = "channel", "shard", "bus"
SUBSCRIPTION_COST = 500  # approximate bytes for a name's only subscription, excluding the name itself
ASKED_PER_PUBLISH = 256  # testing a new channel against this many patterns takes as long as a publish (about 10 us)
MATCHED_PER_PUBLISH = 4  # this many deliveries through patterns take as long as a publish


class Tap(Protocol):
    """Observes, in order, every message that the node could deliver, on behalf of gateways (core/feeds/feeds.py)."""

    def on_runs(self, runs: Runs) -> None: ...

    def on_ephemeral(self, channel: bytes, kind: int, payloads: Sequence[bytes], is_event: bool) -> None: ...


class Fanout(FanoutBase):
    def __init__(self, counters: Counters, blocked: BlockedReads, time: Callable[[], float]) -> None:
        self.counters = counters
        self.usage = counters.apps
        self._blocked = blocked
        self._time = time
        self.recent = RecentChannels()  # the channels whose ephemeral messages were passed to `tap`
        self._loss = EPHEMERAL_UNREAD  # the drop reason for the ephemeral messages that are being delivered
        self._event_key: bytes | None = None  # the key that they concern, if they are keyspace events
        self.traffic = Traffic()
        self.held_bytes = 0  # the approximate memory used by subscriptions
        self.remote = RemoteCounts()
        self.tap: Tap | None = None
        self._fed = 0  # the number of subscriptions at this node's gateways
        # Names whose counts must be sent to other nodes; None if no node is watching.
        self.changed: dict[tuple[str, bytes], None] | None = None
        self.is_change_urgent = False  # not all of those changes are by web clients
        self.has_receivers = False  # there may be a subscriber somewhere in the cluster
        self._channels, self._shards, self._bus, self._patterns = self.tables
        self._tables = {"channel": self._channels, "pattern": self._patterns, "shard": self._shards, "bus": self._bus}
        self.pattern_room = PATTERN_BYTES_PER_TURN
        self._globs = GlobIndex[Subscribers](cached_max=PATTERN_CACHE_CHANNELS_MAX)  # an index over `_patterns`
        self.matching = self._globs.matching
        self.pattern_receivers = lru_cache(RECEIVERS_CACHE_CHANNELS_MAX)(self._count_by_patterns)

    # --- subscriptions ----------------------------------------------------------------------------------------------

    def subscribe(self, space: str, name: bytes, session: Subscriber, is_urgent: bool = True) -> None:
        """Subscribes a session to future messages for a channel or pattern. The session must not be subscribed yet.

        Unless `is_urgent`, other nodes may learn the new count a little later (core/cluster/subscriber_counts.py).
        """
        self.spill()
        subscribers = self._subscribers(space, name)
        subscribers.add(session)
        self.held_bytes += _cost(space, name)
        self._note_change(space, name, subscribers, is_urgent)

    def unsubscribe(self, space: str, name: bytes, session: Subscriber, is_urgent: bool = True) -> None:
        self.spill()
        subscribers = self._tables[space][name]
        subscribers.remove(session)
        self.held_bytes -= _cost(space, name)
        self._note_change(space, name, subscribers, is_urgent)

    def count_fed(self, space: str, name: bytes, more: int) -> None:
        """Adds `more`, which may be negative, to the number of subscribers that a name has at this node's gateways."""
        subscribers = self._subscribers(space, name)
        subscribers.fed += more
        self._fed += more
        self._note_change(space, name, subscribers, is_urgent=True)

    def _subscribers(self, space: str, name: bytes) -> Subscribers:
        table = self._tables[space]
        if (subscribers := table.get(name)) is None:
            subscribers = table[name] = Subscribers(space, name if space == "pattern" else None)
            if space == "pattern":
                self._globs.add(name, subscribers)
        return subscribers

    def _note_change(self, space: str, name: bytes, subscribers: Subscribers, is_urgent: bool) -> None:
        """Removes a name that has no subscribers left, and marks the name's count to be sent to other nodes."""
        if not subscribers.count and not subscribers.fed:
            del self._tables[space][name]
            if space == "pattern":
                self._globs.remove(name)
        if self.changed is not None:
            self.changed[space, name] = None
            self.is_change_urgent |= is_urgent
        self._on_receivers_changed()

    def on_counts_changed(self) -> None:
        """Updates the receiver counts that PUBLISH reports. Call it after `remote` has changed.

        While some nodes' subscribers are unknown, PUBLISH reports at least 1, because publishers may retry when they
        see 0.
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
        """Returns the work spent on patterns since the last call, in units of one publish that matches no pattern."""
        asked = self._globs.take_tried() + self.remote.patterns.index.take_tried()
        matched, self.matched = self.matched, 0
        return asked // ASKED_PER_PUBLISH + matched // MATCHED_PER_PUBLISH

    def _count_by_patterns(self, channel: bytes) -> int:
        """Returns the number of pattern subscriptions that match a channel, on this node and on the watched nodes."""
        remote = self.remote
        count = sum([each.count + each.fed for each in self.matching(channel)]) if self._patterns else 0
        for pattern in remote.patterns.matching(channel) if remote.patterns.holders else ():
            self.matched += 1
            for tables in remote.tables.values():
                count += tables["pattern"].get(pattern, 0)
        return count

    def on_runs(self, runs: Runs) -> None:
        """Passes the messages that a batch appended to gateways, blocked readers and subscribers."""
        self.traffic.tally.add_runs(runs)
        if self.tap is not None:
            self.tap.on_runs(runs)
        if self._blocked.waiting:
            self._blocked.on_runs(runs)
        if self.held_bytes:
            self.deliver_runs(runs)

    def deliver_now(self, channel: bytes, kind: int, payloads: Sequence[bytes], is_event: bool = False) -> None:
        """Delivers ephemeral messages, which are not logged and have the ID 0-0, or a report of their loss (losses.py).

        A subscriber whose backlog is full is disconnected. BUS.SUBSCRIBE does not receive keyspace events (`is_event`).
        """
        self.spill()
        is_report = channel == LOST_CHANNEL
        if self.tap is not None:
            self.tap.on_ephemeral(channel, kind, payloads, is_event)
            if not is_event:
                for name in payloads if is_report else (channel,):
                    self.recent.note(name, self._time())
        if not is_report:
            self._loss = EVENTS_UNREAD if is_event else EPHEMERAL_UNREAD
            self._event_key = key_of_event(channel, payloads[0]) if is_event and self.held_bytes else None
            self.deliver_ephemeral(channel, kind, payloads, is_event)
        elif is_event:
            self.on_events_lost()
        elif LOST_CHANNEL in payloads:
            self._cut_off_all(lambda _space, _name: True, EPHEMERAL_UNREAD)
        else:
            for _, members in self.receiving(payloads):
                for session in members:
                    session.cut_off(EPHEMERAL_UNREAD)

    def on_events_lost(self) -> None:
        """Disconnects the subscribers of keyspace events, because this process has skipped log entries."""
        self.spill()
        self._cut_off_all(may_receive_events, EVENTS_UNREAD)

    def _cut_off_all(self, is_affected: Callable[[str, bytes], bool], reason: str) -> None:
        for space, name in self.subscribed():
            if is_affected(space, name):
                for session in self._tables[space][name].members():
                    session.cut_off(reason)

    def skip(self, subscribers: Subscribers, key: Key, first: MessageId, is_ephemeral: bool) -> None:
        """Makes subscribers read these messages from history, because the turn has no budget left for another copy.

        Ephemeral messages have no history, so their subscribers are disconnected instead.
        """
        for session in subscribers.members():
            if is_ephemeral:
                session.cut_off(self._loss)
            elif not session.is_closed:
                session.need_catch_up().fall_behind(key, first.previous())
                session.want_turn()

    def settle(
        self,
        lagging: list[tuple[Subscriber, Pieces]],
        key: Key,
        first: MessageId,
        last: MessageId,
        count: int,
        is_ephemeral: bool,
    ) -> None:
        """Offers `count` messages to sessions that lag or whose backlog is full, and handles those that decline.

        Each item of `lagging` pairs a session with the encoded messages that it would have received.
        """
        logged_name = self._event_key if is_ephemeral else key[1]
        for session, pieces in lagging:
            if session.starts is not None:
                shard = None if logged_name is None else session.backend.shard_of(logged_name)
                if not session.starts.has_started(key, shard):
                    self._take_back(key, count)
                    continue
            catch_up = session.need_catch_up()
            if not (catch_up.offer(key, pieces) if is_ephemeral else catch_up.on_hit(key, first, last, pieces)):
                self._take_back(key, count)
                if is_ephemeral:
                    session.cut_off(self._loss)

    def _take_back(self, key: Key, count: int) -> None:
        """Corrects the counters, in which the Rust extension has included a subscriber that declines the messages."""
        self.counters.delivered_messages -= count
        self.usage.add_delivered(key[1], -count)

    # --- queries ------------------------------------------------------------------------------------------------------

    def names(self, shard: bool) -> Iterator[bytes]:
        """Yields the channels for PUBSUB CHANNELS or SHARDCHANNELS. Channels that change meanwhile may be missing."""
        if shard:
            return iter(self._shards)
        # Copy the smaller; an upstream node may have a million names in one table.
        smaller, larger = sorted((self._bus, self._channels), key=len)
        copied = dict.fromkeys(smaller)
        return chain(filterfalse(copied.__contains__, larger), copied)

    def patterns(self) -> list[bytes]:
        return list(self._patterns)

    def subscribed(self) -> Iterator[tuple[str, bytes]]:
        """Yields (space, name) for every name with a subscriber here. Names that change meanwhile may be missing."""
        return chain.from_iterable([zip(repeat(space), table) for space, table in self._tables.items()])

    def count_in(self, space: str, name: bytes) -> int:
        subscribers = self._tables[space].get(name) if space in self._tables else None
        return 0 if subscribers is None else subscribers.count + subscribers.fed

    def subscriber_count(self, channel: bytes, shard: bool) -> int:
        if shard:
            return self.count_in("shard", channel)
        return self.count_in("channel", channel) + self.count_in("bus", channel)

    def receiving(self, channels: Iterable[bytes]) -> Iterator[tuple[Key, list[Subscriber]]]:
        """Yields each subscription that receives one of these channels, as its catch-up cursor key and its sessions."""
        for channel in channels:
            named = [self._tables[space][channel] for space in _BY_NAME if channel in self._tables[space]]
            for subscribers in (*named, *(self.matching(channel) if self._patterns else ())):
                yield (subscribers.space, channel, subscribers.pattern), subscribers.members()

    def receiving_patterns(self) -> Iterator[tuple[bytes, list[Subscriber]]]:
        """Yields each pattern that has subscribers, together with its sessions."""
        for pattern, subscribers in self._patterns.items():
            yield pattern, subscribers.members()

    def sizes(self) -> dict[str, int]:
        """Returns the number of names that have a subscriber, for each space."""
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
    """Returns the approximate memory of one subscription, in bytes."""
    return SUBSCRIPTION_COST + len(name) + (specials_cost(name) if space == "pattern" else 0)

"""Tracks what one gateway subscribes to, and the gateway's position in the ring of applied entries (ring.py).

The cursor converts the entries after its position into feed records, as fast as the link to the gateway accepts them.

If the ring has already dropped entries that the gateway needs, the cursor *skips* ahead in that shard. It tells the
gateway which of its channels have changed, and the gateway's subscribers read the missed messages from history.
Searching for the changed channels takes many event loop iterations, and may report more channels than necessary. Extra
channels are harmless, because a subscriber ignores live messages while it reads history. Ephemeral messages have no
history, so the cursor reports their loss instead (core/delivery/losses.py).

When a user's access is withdrawn, the gateway must act on the withdrawal before it delivers any later message. The feed
therefore pauses until all revocations have been sent in three cases: after an entry with a withdrawal, after a skip,
and at the start of a link.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from functools import partial
from math import inf

from riverbus import limits
from riverbus._native import BadMessage, Run, Runs
from riverbus.commands import FACTS, RevokeTokens, WebClientOpen, WithdrawAccess, XAdd
from riverbus.core.access.rules import bytes_of
from riverbus.core.access.users import USERS_SHARD
from riverbus.core.delivery.fanout import DELIVERED, Fanout
from riverbus.core.delivery.losses import LOST_CHANNEL
from riverbus.core.delivery.remote import CountedPatterns, CountTable
from riverbus.core.delivery.subscriber import SPACES, SUBSCRIPTION_US
from riverbus.core.feeds.revocations import RevocationsCursor
from riverbus.core.feeds.ring import Item, Ring, RingEntry, Views
from riverbus.core.feeds.tails import WatchedTails
from riverbus.core.loop.cold_reads import fetching
from riverbus.core.loop.steps import Task, slices
from riverbus.core.model.presence import members_between
from riverbus.core.model.slots import PARTITIONS
from riverbus.core.ports.interfaces import Backend
from riverbus.core.ports.queries import ChangedChannels, PresenceMembers
from riverbus.core.ports.results import BatchResult
from riverbus.core.sessions.registry import Registry
from riverbus.core.state.replies import Deferred
from riverbus.messages import ID_MAX, ID_MIN, SPUBLISH, ErrorReply, MessageId, Status, feed

_RELAY_DELAY_S = 1.0  # an ephemeral message may reach the gateway's previous home so much later than this node
_ANSWERED = frozenset((WebClientOpen, *(kind for kind, facts in FACTS.items() if facts.is_plain)))
_AS_THEY_ARE = frozenset((bytes, int, float, Status, type(None)))


class Watches(CountTable):
    """What one gateway watches. Its subscribers count in the node's `Fanout`, for PUBLISH, PUBSUB and other nodes."""

    def __init__(self, fanout: Fanout, all_tails: WatchedTails) -> None:
        super().__init__((*SPACES, "history", "members"), CountedPatterns())
        self._fanout = fanout
        self._all_tails = all_tails
        self.tails: dict[bytes, None] = {}
        self.rooms = self.tables["members"]
        self.globs = self.patterns.holders
        self.channels: dict[bytes, int] = {}  # in how many spaces each is watched

    def set(self, space: str, name: bytes, count: int) -> int:
        """Sets how many subscribers the gateway has for a name. Returns the cost in microseconds. Raises BadMessage."""
        if (more := self.put(space, name, count)) and space in SPACES:
            self._fanout.count_fed(space, name, more)
        return SUBSCRIPTION_US.get(space, 5) + (len(name) if space == "pattern" else 0)

    def _add(self, space: str, name: bytes) -> None:
        if space == "pattern" and len(name) > limits.PATTERN_BYTES_MAX:
            raise BadMessage("a pattern is too long")
        if self.held_bytes > limits.FEED_WATCHES_BYTES_MAX:
            raise BadMessage(f"the names that it watches take more than {limits.FEED_WATCHES_BYTES_MAX} bytes")
        super()._add(space, name)
        if space not in ("pattern", "members"):
            self.channels[name] = self.channels.get(name, 0) + 1

    def _remove(self, space: str, name: bytes) -> None:
        super()._remove(space, name)
        if space not in ("pattern", "members") and (left := self.channels.pop(name) - 1):
            self.channels[name] = left

    def follow_tails(self, names: Iterable[bytes]) -> None:
        if new := {name: None for name in names if name not in self.tails}:
            self.tails |= new
            self._all_tails.names.update(new.keys())

    def follow_expiry(self, name: bytes) -> None:
        if name in self.tails:
            self._all_tails.paged.add(name)

    def forget_tails(self, names: Iterable[bytes]) -> None:
        for name in names:
            if name in self.tails:
                del self.tails[name]
                self._all_tails.release((name,))

    def clear(self) -> Task[None]:
        for some in slices(list(self.tails)):
            self.forget_tails(some)
            yield len(some)
        for space, table in self.tables.items():
            for name in table:
                yield self.set(space, name, 0)

    def has(self, channel: bytes) -> bool:
        return channel in self.channels or bool(self.globs and self.patterns.matching(channel))

    def select(self, appended: list[Runs]) -> list[feed.FedRun]:
        """Returns the appended runs of the channels that the gateway watches."""
        found: list[feed.FedRun] = []
        tables = None if self.globs else (self.channels,)
        for runs in appended:
            found += runs.select(tables, DELIVERED)
        if not self.globs:
            return found
        return [(name, kind, first, payloads) for name, kind, first, payloads in found if self.has(name)]


class FeedCursor:
    """One gateway's position in the ring. It turns later entries into records for that gateway."""

    def __init__(
        self,
        ring: Ring,
        registry: Registry,
        *,
        watches: Watches,
        frame: feed.Frame,
        origin: int,
        revoked: RevocationsCursor,
        positions: list[feed.Position],
    ) -> None:
        """Begins after `positions`, or at the ring's end if there are none."""
        self._ring = ring
        self._registry = registry
        self._watches = watches
        self._frame = frame
        self._origin = origin
        self._revoked = revoked
        self.positions = positions or list(ring.ends)
        self.number = -1 if positions else ring.next  # of the next entry to read
        self._began = ring.next  # the last home has sent the ephemeral messages before this entry
        away_ms = min([registry.backend.time_ms(each.shard) - each.time_ms for each in positions], default=0)
        # The gateway has received the ephemeral messages before this time.
        self._read_until = registry.backend.time() - (max(0, away_ms) / 1000 + _RELAY_DELAY_S if positions else 0)
        self._moved = set() if positions else set(range(len(ring.ends)))  # shards whose position is not sent yet
        self.owes_revocations = True
        self.lost: set[int] = set()  # shards that have to be skipped
        self.ahead = {each.shard for each in positions if each.index > ring.ends[each.shard].index}

    @property
    def is_live(self) -> bool:
        """True if all is fed, so that the gateway will have seen exactly this node's state."""
        return self.number == self._ring.next and not self.lost and not self.ahead and not self.owes_revocations

    @property
    def lags_in_users(self) -> bool:
        return self.is_before(self._ring.users_changed)

    def is_before(self, number: int) -> bool:
        """True if the gateway may lack entry `number` of the ring, or an entry of shard 0 that the ring has dropped."""
        return self.number < self._ring.first or self.number <= number or USERS_SHARD in self.lost

    def read(self, room_bytes: int) -> bool:
        """Adds the records of the ring's next entries to the frame, until that has about `room_bytes`.

        Returns True if only the end of its share of the turn stopped it.
        """
        ring = self._ring
        work = 0
        if self.number < ring.first:
            self._fall_off()
        if self.owes_revocations and self._waits_for_revocations():
            return room_bytes > 0
        while self.number < ring.next and not self.lost and len(self._frame.data) < room_bytes:
            if work > limits.FEED_WORK_PER_TURN:
                return True
            entry = ring.entries[self.number]
            if self._is_new(entry):
                shard = 0 if entry.position is None else entry.position.shard
                for batch in entry.batches:  # first: a publisher that also subscribes gets its message after the reply
                    if batch.origin == self._origin:
                        self._frame.add(_outcome(shard, batch, self._registry.fanout.receivers))
                for item in entry.items:
                    self._add(shard, item)
                work += entry.work
                self._read_until = max(self._read_until, entry.at if self.number >= self._began else -inf)
            work += 1
            self.number += 1
            if self.owes_revocations and self._waits_for_revocations():
                return True
        return False

    def _waits_for_revocations(self) -> bool:
        """True until the revocations that are owed have been sent. A home that is behind the gateway has none yet."""
        if USERS_SHARD in self.ahead:
            return False
        self.owes_revocations = self._revoked.is_behind(self._registry.backend.view.revocations)
        return self.owes_revocations

    def _fall_off(self) -> None:
        """Jumps to the oldest entry still buffered, and marks as `lost` the shards where the gateway missed entries."""
        self.number = self._ring.first
        self._report_lost(self._registry.fanout.recent.since(self._read_until))
        for position, start in zip(self.positions, self._ring.starts, strict=True):
            if position.index <= start.index:
                self._on_reached(start)

    def _report_lost(self, channels: Iterable[bytes]) -> None:
        """Reports that the gateway may have missed ephemeral messages of these channels."""
        if names := [name for name in channels if name == LOST_CHANNEL or self._watches.has(name)]:
            self._frame.add(feed.Ephemeral(LOST_CHANNEL, SPUBLISH, names, is_event=False))

    def _is_new(self, entry: RingEntry) -> bool:
        """True if the gateway has not seen this entry. Then its position moves there."""
        if (position := entry.position) is None:
            return self.number >= self._began
        index = self.positions[position.shard].index
        if position.index > index:
            self.positions[position.shard] = position
            self._moved.add(position.shard)
        elif position.index == index:
            self._on_reached(position)
        return position.index > index

    def _on_reached(self, position: feed.Position) -> None:
        """Notes a gap in a shard's feed unless the gateway is exactly at `position`, where buffered entries go on.

        The same index is not enough: a new leader may have replaced the entry.
        """
        own = self.positions[position.shard]
        self.ahead.discard(position.shard)
        if (own.index, own.time_ms) != (position.index, position.time_ms):
            self.lost.add(position.shard)
        elif position.term > own.term:
            self.positions[position.shard] = position
            self._moved.add(position.shard)

    def _add(self, shard: int, item: Item) -> None:
        """Adds one effect of an applied entry, such as messages, to the gateway's next frame if it concerns it."""
        watches = self._watches
        add = self._frame.add
        if isinstance(item, list):
            runs = watches.select(item)
            if self._ring.erased and self.number < self._ring.fresh:
                runs = self._withhold_erased(shard, runs)
            if runs:
                add(feed.Fed(shard, runs))
        elif isinstance(item, feed.TailsFed):
            self._add_tails(item)
        elif isinstance(item, feed.TailsLost):
            if watches.tails:
                add(item)
        elif isinstance(item, feed.Ephemeral):
            if item.channel == LOST_CHANNEL:
                self._report_lost(item.payloads)
            elif watches.has(item.channel):
                add(item)
        elif isinstance(item, feed.PresenceUpdated):
            self._add_presence(shard, item)
        elif isinstance(item, RevokeTokens | WithdrawAccess):
            self.owes_revocations = True
        elif isinstance(item, feed.UserDismissed):
            if item.command.user in watches.rooms:
                add(item)
        elif isinstance(item, feed.UsersChanged) or item.command.origin == self._origin:
            add(item)

    def _add_presence(self, shard: int, item: feed.PresenceUpdated) -> None:
        """Adds to the frame who joined or left the channels that the gateway follows. Its own update always goes."""
        rooms = self._watches.rooms
        update = item.command
        come = tuple([each for each in update.come if each.channel in rooms])
        gone = tuple([(channel, member) for channel, member in update.gone if channel in rooms])
        if come or gone or update.origin == self._origin:
            self._frame.add(feed.PresenceUpdated(shard, update._replace(come=come, gone=gone), item.is_full))

    def _add_tails(self, item: feed.TailsFed) -> None:
        """Adds to the frame the changes of those streams that the gateway follows.

        Entries that may have been erased since count as trimmed, until the erasure brings a new state.
        """
        watched = self._watches.tails
        runs = [(name, first, bodies, gone_until) for name, first, bodies, gone_until in item.runs if name in watched]
        if self._ring.erased:
            for at, (name, first, _, _) in enumerate(runs):
                if self._is_erased_since(name):
                    runs[at] = name, first, [b""], ID_MAX
        expiries = []
        for name, ttl_s, expire_ms in item.expiries:
            if name in watched:
                expiries.append((name, ttl_s, expire_ms))
        states = [(name, found, last_id, end) for name, found, last_id, end in item.states if name in watched]
        if states or runs or expiries:
            self._frame.add(feed.TailsFed(runs, states, expiries))

    def _withhold_erased(self, shard: int, runs: list[feed.FedRun]) -> list[feed.FedRun]:
        """Reports the runs of channels that were erased since as withheld, and returns the other runs."""
        kept, withheld = [], []
        for run in runs:
            name, _, first, payloads = run
            if self._is_erased_since(name):
                withheld.append((name, first, first.plus(len(payloads) - 1)))
            else:
                kept.append(run)
        if withheld:
            self._frame.add(feed.Withheld(shard, withheld))
        return kept

    def _is_erased_since(self, channel: bytes) -> bool:
        """True if the entry that is being read, or a later one, has erased the channel."""
        return self._ring.erased.get(channel, -1) >= self.number

    def send_positions(self) -> None:
        """Adds the gateway's new log position in each shard that advanced to its frame. Call it before sending that."""
        for shard in self._moved:
            self._frame.add(self.positions[shard])
        self._moved.clear()

    def send_passed(self) -> None:
        """Sends the ids that watched channels got in each shard's last millisecond, for the sake of new watches.

        A skip goes back to the start of the position's millisecond, but not behind these ids.
        """
        for shard in range(len(self.positions)):
            runs = [run for runs in self._ring.newest_runs(shard) for run in self._watches.select(runs)]
            if runs:
                self._frame.add(
                    feed.Passed(shard, [(name, first.plus(len(some) - 1)) for name, _, first, some in runs])
                )

    def skip(self, shard: int, views: Views) -> Task[None]:
        """Skips a gap in a shard's feed, up to its newest entry, and sends which channels changed. Raises OSError."""
        end = self._ring.ends[shard]
        first = self._ring.first
        users = views.current().users if shard == USERS_SHARD else None
        changed, forgotten_until = yield from self._changed(shard, before(self.positions[shard]))
        if end.index > self._ring.ends[shard].index and first != self._ring.first:
            return  # the state was rewound meanwhile
        self.send_positions()
        if users is not None:
            self._frame.add(feed.UsersChanged(users, [], is_whole=True))
        if self._registry.settings.event_flags:
            self._frame.add(feed.Ephemeral(LOST_CHANNEL, SPUBLISH, [], is_event=True))
        self._frame.add(feed.Skipped(end, list(changed.items()), forgotten_until))
        self.positions[shard] = end
        self.owes_revocations = True
        self.lost.remove(shard)
        self.ahead.discard(shard)

    def _changed(self, shard: int, after: MessageId) -> Task[tuple[dict[bytes, MessageId], MessageId]]:
        """Returns the last ids of watched channels with messages above `after`, and up to where ids are forgotten."""
        backend = self._registry.backend
        volume = self._registry.reads.volume
        watches = self._watches
        changed: dict[bytes, MessageId] = {}
        for some in slices(list(watches.channels)):
            for name in some:
                if backend.shard_of(name) == shard:
                    end = yield from fetching(volume, partial(backend.history.end, name), is_patient=True)
                    if end > after:
                        changed[name] = end
            yield 3 * len(some)
        partition, start_name = 0, b""
        forgotten_until = ID_MIN
        while watches.globs and partition < PARTITIONS:
            query = ChangedChannels((partition, start_name), after, b"*", limits.SCAN_NAMES_PER_STEP)
            found = yield from fetching(volume, partial(backend.query, shard, query), is_patient=True)
            changed |= {name: last_id for name, last_id in found.last_ids if last_id > after and watches.has(name)}
            partition, start_name = found.end
            forgotten_until = found.forgotten_until
            yield found.scanned
        return changed, forgotten_until


def before(position: feed.Position) -> MessageId:
    """Returns an id that is below those of all messages in the entries after `position`."""
    return max(ID_MIN, MessageId(position.time_ms, 0).previous())


def room_of(backend: Backend, channel: bytes, start: int, count: int) -> feed.Room:
    """Returns `count` presence members of a channel from `start` on, or all if it is 0, for `ReadMembers`."""
    members = backend.query(backend.shard_of(channel), PresenceMembers(channel))
    some = members_between(members, start, start + (count or len(members)))
    return tuple([(member, present.info, present.origins) for member, present in some])


def _outcome(shard: int, batch: BatchResult, receivers: Callable[[bytes, int], int]) -> feed.Outcome:
    """Returns the record that gives a gateway the results of its batch.

    Only plain writes and `WebClientOpen` have results that a gateway uses.
    """
    ops = batch.ops
    appended = batch.appended
    kinds = set(map(type, batch.ops))
    if kinds == {Run} and len(appended) == len(ops):  # none is refused
        runs = appended.select()
        return feed.Outcome(shard, batch.seq, [(first, receivers(name, kind)) for name, kind, first, _ in runs])
    results = [
        None
        if type(op) not in _ANSWERED and type(outcome) is not ErrorReply
        else (outcome if type(outcome) in _AS_THEY_ARE else _plain(outcome))
        for op, outcome in zip(ops, batch.outcomes, strict=True)
    ]
    published = [at for at, op in enumerate(ops) if type(op) is Run and results[at] is None] if Run in kinds else []
    for at in published:
        [(name, kind, first, _)] = appended.between(at, at + 1).select()
        results[at] = first, receivers(name, kind)
    once = [at for at, op in enumerate(ops) if type(op) is XAdd and op.producer is not None]
    duplicates = [at for at in once if not appended.between(at, at + 1)]
    return feed.Outcome(shard, batch.seq, results, duplicates)


def _plain(reply: object) -> object:
    """Converts a reply to values that a record can carry. An error becomes its text."""
    if type(reply) is Deferred:
        reply = reply.render()
    if type(reply) is ErrorReply:
        return bytes_of(reply.text).decode(errors="replace")
    return list(map(_plain, reply)) if type(reply) is list else reply

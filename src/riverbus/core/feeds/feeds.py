"""Manages the feeds of all gateways that are attached to this node.

Everything that the node applies or relays is recorded once in a ring buffer (ring.py), and each gateway's feed reads
from that ring.

The driver calls `start` if the node accepts gateways, `open` for each new link, and `flush` as the last step of each
event loop iteration. Nothing is recorded before `start`. A node without gateways of its own still accepts write batches
from other nodes' gateways for the shards that it leads.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Sequence
from functools import partial
from itertools import count
from typing import TYPE_CHECKING, Protocol, cast

import msgspec

from riverbus import limits
from riverbus._native import BadMessage, Runs
from riverbus.commands import (
    AppRemove,
    AppSet,
    Command,
    Dismiss,
    PresenceUpdate,
    RevokeTokens,
    WebClientsLost,
    WithdrawAccess,
)
from riverbus.core.access.users import USERS_SHARD
from riverbus.core.consensus.batch_numbers import FEED_NUMBERS, SEQ_MASK, batch_number_of, feed_of
from riverbus.core.consensus.forwarded_writes import ForwardedWrites, header_of, writes_in
from riverbus.core.delivery import cluster_query
from riverbus.core.delivery.cluster_query import Answered, OpenQuestions, Questions
from riverbus.core.feeds.apps import APPS_IN_FORCE, report_in_force
from riverbus.core.feeds.feed import Feed
from riverbus.core.feeds.proxies import Parse, Proxies
from riverbus.core.feeds.ring import Item, Ring, Views, change_of
from riverbus.core.feeds.tails import WatchedTails, size_of_record
from riverbus.core.loop.meter import FEED_FIXED_S
from riverbus.core.model.rules import Rules
from riverbus.core.ports.results import ERASED, BatchResult
from riverbus.core.state.entries import IN_MEMORY, OF_GATEWAY, UnknownEntry, check_batch
from riverbus.messages import BusError
from riverbus.messages import feed as records
from riverbus.messages.peer import CheckedForward, bad_frame

if TYPE_CHECKING:
    from riverbus.core.access.rules import User
    from riverbus.core.consensus.group_commit import ShardTurns
    from riverbus.core.consensus.members import Members
    from riverbus.core.consensus.replica import Replica
    from riverbus.core.consensus.reservations import Reservations
    from riverbus.core.consensus.shard import Shard
    from riverbus.core.delivery.reports import Given
    from riverbus.core.feeds.cursor import FeedCursor
    from riverbus.core.model.presence import MemberChange
    from riverbus.core.ports.interfaces import Done, FeedLink, Links, ReplyEncoder
    from riverbus.core.ports.results import AppliedEntry
    from riverbus.core.pusher.service import PusherService
    from riverbus.core.sessions.registry import Registry

_PULSE_TICKS = 2  # two pulses fit into HOME_SILENT_WRITING_S
_STEPS_PER_TURN = 4  # of revocations, for all gateways together
_REPORT = "gateway origins"
_NOTIFY_S, _BELIEVED_S = 1.0, 2.5


class HomeNode(Protocol):
    """The engine, as its feeds need it."""

    registry: Registry
    pusher: PusherService
    links: Links
    members: Members
    shards: list[Shard]
    turns: ShardTurns
    forwarded_writes: ForwardedWrites
    questions: Questions

    def is_unfit(self) -> bool: ...

    def is_last_resort(self) -> bool: ...


class Feeds:
    """Serves the gateways of a node: it records what is applied for their feeds, and passes on their batches."""

    ring: Ring

    def __init__(self, node: HomeNode, reservations: Reservations, touch: Callable[[], None]) -> None:
        self._node = node
        self._reservations = reservations
        # By shard and number; a copy replaces its original.
        self._parked: dict[tuple[Feed, int, int], records.Submit] = {}
        self._touch = touch
        self.registry = node.registry
        self.provider_keys = node.pusher.provider_keys
        self._backend = node.registry.backend
        self._meter = node.registry.queue.meter
        self.is_on = False
        self.linked: dict[int, Feed] = {}  # by origin
        self._open: dict[int, Feed] = {}  # by number, also those that have not attached yet
        self._numbers = count(1)
        self.liveness = Liveness(node.registry, self.linked.keys(), self._notify_nodes)
        self.views = Views(node.pusher)
        node.registry.reports.add(APPS_IN_FORCE, partial(report_in_force, node.pusher, self.linked, self.views))
        self.tails = WatchedTails()
        self._items: list[Item] | None = None  # of the entry that is being applied
        self._shard = 0  # of that entry
        self._items_bytes = 0  # what its items hold beside the entry's bytes
        self._questions = OpenQuestions()
        self.has_news = False  # gateways need a `Pulse`
        self.awake: dict[int, None] = {}  # the numbers of the feeds that may have work at the end of the turn
        self._behind: list[int] = []  # those that need another turn for more revocations
        self._ticks = 0
        self._offered_until = 0  # the ring's end when all feeds last had a turn
        self._view: records.View | None = None

    def or_at_next_entry(self, shard: int, done: Done) -> Done:
        return self._node.shards[shard].or_at_next_entry(done)

    def start(self, parse: Parse, encoders: tuple[ReplyEncoder, ReplyEncoder], cluster_id: str, keeps_s: float) -> None:
        """Begins to record applied entries, so that gateways can attach.

        The ring keeps entries for `keeps_s`, for gateways that come from another home.
        """
        self.is_on = True
        self.registry.gateways.ask = self.ask
        self.new_proxies: Callable[..., Proxies] = partial(Proxies, self.registry, parse, encoders)
        self._cluster_id = cluster_id
        self.ring = Ring([_position_of(shard.replica) for shard in self._node.shards], keeps_s)
        self.registry.fanout.tap = self.registry.applied.tap = self

    def open(self, link: FeedLink, name: str, is_worker: bool) -> Feed:
        number = next(self._numbers) % FEED_NUMBERS or next(self._numbers) % FEED_NUMBERS
        feed = self._open[number] = Feed(self, number, link, name, is_worker)
        return feed

    # --- called by feeds --------------------------------------------------------------------------------------------

    def attach(self, feed: Feed) -> None:
        """Registers and welcomes a gateway, and closes its former link. Refuses it if there are too many."""
        if (former := self.linked.get(feed.origin)) is not None:
            former.close("the gateway has made a new link")
        if len(self.linked) >= limits.GATEWAYS_MAX:
            feed.close(f"this node has {limits.GATEWAYS_MAX} gateways already")
            return
        self.linked[feed.origin] = feed
        self.registry.gateways.on_linked(feed)
        feed.frame.add(records.Welcome(self._cluster_id, self._backend.topology().node, len(self._node.shards)))

    def detach(self, feed: Feed) -> None:
        del self._open[feed.number]
        self.registry.gateways.on_ended(feed)
        if self.linked.get(feed.origin) is feed:
            del self.linked[feed.origin]
        self._questions.on_lost(feed.origin)

    def submit(self, feed: Feed, submit: records.Submit) -> None:
        """Passes a gateway's batch on to its leader, unless it has to wait for a reservation. Raises BadMessage."""
        origin, seq = header_of(submit.batch)
        if submit.shard >= len(self._node.shards) or origin != feed.origin or not seq & OF_GATEWAY:
            raise BadMessage("a batch must have the gateway's origin, and name a shard that exists")
        if submit.shard not in feed.first_batches:
            feed.first_batches[submit.shard] = seq & ~IN_MEMORY
        if not (self._reservations.is_active and self._parks(feed, submit, seq)):
            self._pass_on(feed, submit, seq)

    def has_submitted(self, shard: int, batch: BatchResult) -> bool:
        """True if a linked gateway has sent this batch through this node, and not through an earlier upstream node."""
        if batch.origin not in self.linked:
            return False
        first_batches = self.linked[batch.origin].first_batches
        return shard in first_batches and batch.seq & ~IN_MEMORY >= first_batches[shard]

    def _parks(self, feed: Feed, submit: records.Submit, seq: int) -> bool:
        """Holds a batch back if one of its names is reserved, and then returns True.

        The gateway's later ones wait behind it.
        """
        key = feed, submit.shard, seq
        try:
            operations = [each for each in check_batch(submit.batch).ops if type(each) is not Rules]
        except UnknownEntry:
            operations = []  # it is refused in its turn
        sender = feed, submit.shard
        if key in self._parked or self._reservations.delays(sender, operations, partial(self._unpark, *key)):
            self._parked[key] = submit
        return key in self._parked

    def _unpark(self, feed: Feed, shard: int, seq: int) -> None:
        submit = self._parked.pop((feed, shard, seq))
        try:
            if not feed.is_closed:
                self._pass_on(feed, submit, seq)
        except BadMessage as error:
            feed.close(bad_frame(error))

    def _pass_on(self, feed: Feed, submit: records.Submit, seq: int) -> None:
        """Hands a gateway's batch to the shard's leader, which may be this node.

        A batch that can't be passed on is dropped: the gateway sends it again.
        """
        replica = self._node.shards[submit.shard].replica
        links = self._node.links
        batch_number = batch_number_of(feed.number, seq, submit.is_first)
        forward = CheckedForward(submit.shard, submit.term, batch_number, submit.users_index, submit.batch)
        if replica.is_leader:
            if (refusal := self._node.forwarded_writes.take(None, forward)) is not None:
                self.on_rejected(submit.shard, forward.seq, refusal.code, refusal.reason)
            return
        is_leader_in_reach = submit.term == self._led_term(replica)
        if is_leader_in_reach and links.backlog_bytes(replica.leader) < limits.ASK_BACKLOG_BYTES_MAX:
            is_too_large = len(submit.batch) > limits.OPERATION_BYTES_MAX + limits.MIB
            if is_too_large or isinstance(writes_in(submit.batch), BusError):
                raise BadMessage("a batch that no node can take")
            links.send(replica.leader, forward)

    def on_rejected(self, shard: int, batch_number: int, code: str, reason: str) -> None:
        if (feed := self._open.get(feed_of(batch_number))) is not None:
            feed.frame.add(records.Unproposed(shard, batch_number & SEQ_MASK, code, reason))

    def _notify_nodes(self, question: bytes) -> None:
        """Sends a question to all peers and leaders, and ignores their answers.

        A node that is being removed is no peer any more, and may still lead a shard.
        """
        leaders = {shard.replica.leader for shard in self._node.shards if not shard.replica.is_leader}
        nodes = sorted(leaders.union(self._node.members.peers) - {0})
        self._node.questions.ask(nodes, question, self._backend.time() + limits.COMMAND_DEADLINE_S, lambda _: None)

    def _led_term(self, replica: Replica) -> int:
        """Returns the shard's term if its leader is this node or is linked to it, and else 0."""
        return replica.term if replica.is_leader or (replica.leader and self._node.links.is_up(replica.leader)) else 0

    # --- questions for gateways -------------------------------------------------------------------------------------

    def ask(self, question: bytes, origins: Collection[int], deadline: float, done: Answered) -> None:
        """Sends a question to these gateways, and calls `done` with their answers (delivery/cluster_query.py).

        One that is congested, or does not answer in time, is left out.
        """
        feeds = [self.linked[origin] for origin in origins]
        if not (feeds := [feed for feed in feeds if feed.view is not None and feed.room_bytes > 0]):
            done({})
            return
        number = next(self._numbers)
        self._questions.add(number, [feed.origin for feed in feeds], done)
        for feed in feeds:
            feed.frame.add(records.Ask(number, question))
        self._backend.schedule(deadline, partial(self._questions.finish, number))

    def on_answer(self, feed: Feed, answer: records.Answer) -> None:
        if self._questions.awaits(answer.number, feed.origin):
            self._questions.on_answer(answer.number, feed.origin, msgspec.msgpack.decode(answer.value, type=bytes))

    # --- what the node applies and delivers -------------------------------------------------------------------------

    def begin_entry(self, shard: int) -> None:
        self._shard = shard
        self._items = []
        self._items_bytes = 0

    def on_runs(self, runs: Runs) -> None:
        if self._items and isinstance(last := self._items[-1], list):
            last.append(runs)
        elif self._items is not None:
            self._items.append([runs])

    def on_ephemeral(self, channel: bytes, kind: int, payloads: Sequence[bytes], is_event: bool) -> None:
        item = records.Ephemeral(channel, kind, list(payloads), is_event)
        if is_event and self._items is not None:
            self._items.append(item)
        elif self.linked:
            self.ring.add(None, [], [item], len(channel) + sum(map(len, payloads)), len(payloads), self._backend.time())

    def on_write(self, command: Command, outcome: object) -> None:
        """Records for the gateways what an applied command has changed in presence, web clients or apps."""
        assert self._items is not None
        if isinstance(command, PresenceUpdate):
            self._items.append(self._presence_record(command, cast("list[MemberChange]", outcome)))
        elif isinstance(command, Dismiss):
            self._items.append(records.UserDismissed(command))
        elif isinstance(command, RevokeTokens | WithdrawAccess):
            self._items.append(command)
        elif isinstance(command, WebClientsLost):
            self._items.append(records.OffsetsLost(command))
        elif isinstance(command, AppSet | AppRemove):
            self.ring.apps_changed = self.ring.next

    def _presence_record(self, command: PresenceUpdate, changes: list[MemberChange]) -> records.PresenceUpdated:
        """Returns the record of an applied update, without the members for whom the table had no room."""
        space = self._node.shards[self._shard].replica.machine.keyspace
        # The state is that of the entry's end. A later operation may have made room that this one did not find.
        added = {(change.channel, change.member) for change in changes if change.has_come}
        is_held = partial(space.tables.presence.is_held, command.origin)
        come = tuple([each for each in command.come if (key := (each.channel, each.member)) in added or is_held(key)])
        admitted = command if len(come) == len(command.come) else command._replace(come=come)
        return records.PresenceUpdated(self._shard, admitted, space.tables.is_presence_full)

    def on_user_changed(self, name: str, user: User | None) -> None:
        assert self._items is not None
        self._items.append(change := change_of(name, user))
        self._items_bytes += len(change.users)
        self.ring.users_changed = self.ring.next

    def end_entry(self, replica: Replica, index: int, applied: AppliedEntry) -> None:
        """Adds the entry that was just applied to the ring, with all that was recorded since `begin_entry`."""
        items, self._items = self._items or [], None
        position = records.Position(replica.shard, index, applied.time_ms, replica.applied_term)
        self.has_news |= position.term != self.ring.ends[replica.shard].term
        batches = [batch for batch in applied.results if batch.seq & OF_GATEWAY]
        if replica.machine.keyspace.erased == index:
            for _, change, name in applied.changes:
                if change == ERASED:
                    self.ring.on_erased(name)
        size = applied.size_bytes + self._items_bytes
        record = self.tails.record_of(replica.shard, replica.machine, applied) if self.tails.names else None
        if record is not None:
            items.append(record)
            size += size_of_record(record)
        self.ring.add(position, batches, items, size, applied.work, self._backend.time())

    def on_state_replaced(self, replica: Replica, is_rewound: bool) -> None:
        """Drops the entries buffered for gateways, after a snapshot or a rewind has replaced a shard's state."""
        if not self.is_on:
            return
        self.ring.restart(_position_of(replica))
        for feed in self.linked.values():
            if is_rewound and feed.cursor is not None:
                feed.cursor.lost.add(replica.shard)

    # --- time -------------------------------------------------------------------------------------------------------

    def on_tick(self) -> None:
        self._ticks += 1
        self.has_news |= not self._ticks % _PULSE_TICKS
        self.liveness.on_tick()
        self.registry.gateways.on_tick()
        for feed in list(self._open.values()):
            feed.on_tick()

    def end_turn(self) -> None:
        """Fills the feeds' frames with new entries, views and pulses, and trims the ring.

        Call it after the registry's, when the node's own subscribers have all that was applied.
        """
        has_entries = self._offered_until != self.ring.next
        concerns_all = has_entries or self.has_news
        if not (concerns_all or self.awake or self.registry.connections.replied):
            return  # the view changes only by an entry, by a command that is answered, or by a reload
        unread = self._offered_until = self.ring.next
        view = self.views.current() if self.linked else None
        if concerns_all or view is not self._view:
            self.awake.update(dict.fromkeys(self._open))
        pulse = self._pulse() if self.has_news and self.linked else None
        self._view = view
        self.has_news = False
        started = self._meter.clock()
        for number in list(self.awake):
            feed = self._open.get(number)
            if feed is not None and feed.origin and view is not None:
                self._end_turn_of(feed, view, pulse)
                unread = unread if feed.cursor is None else min(unread, feed.cursor.number)
        if self.awake:
            self._meter.feeding_s += max(0.0, self._meter.clock() - started - FEED_FIXED_S * len(self.awake))
        self.ring.trim(unread, self._backend.time(), self.registry.request_budget.buffer_bytes(limits.FEED_RING_BYTES))

    def _end_turn_of(self, feed: Feed, view: records.View, pulse: records.Pulse | None) -> None:
        """Adds to one feed's frame what its gateway lacks: entries, answers, revocations, the view and the pulse."""
        are_owed = feed.cursor is not None and feed.cursor.owes_revocations
        if are_owed:
            self._send_revocations(feed)
        if feed.end_turn():
            self._touch()
        table = self._backend.view.revocations
        lacks_revocations = feed.revoked.table is not table or feed.revoked.changes != table.changes
        if lacks_revocations and not are_owed:
            self._send_revocations(feed)
        if (pulse is None and feed.view is view) or feed.room_bytes <= 0:
            return
        if feed.view is not view and feed.cursor is not None and self._may_show_view(feed, feed.cursor):
            pulse = pulse or self._pulse()
            feed.cursor.send_positions()
            feed.frame.add(self.views.since(feed.view))
            feed.view = view
        if pulse is not None:
            self._send_pulse(feed, pulse)

    def _send_pulse(self, feed: Feed, pulse: records.Pulse) -> None:
        """Adds the heartbeat to a feed's frame. The gateway decides by it whether to look for another home."""
        if pulse.is_unfit and self._node.is_last_resort():
            if feed.is_worker:
                pulse = records.LastResortPulse(*msgspec.structs.astuple(pulse))
            else:
                pulse = msgspec.structs.replace(pulse, is_unfit=False)  # or the edge would go from home to home
        shards = self._node.shards  # during an election all homes may lack entries, and none is better
        is_catching_up = any(pulse.is_unfit or self._led_term(shards[each].replica) for each in feed.lacking)
        feed.frame.add(msgspec.structs.replace(pulse, is_catching_up=True) if is_catching_up else pulse)

    def _send_revocations(self, feed: Feed) -> None:
        """Sends the next revocations. A home that is behind the gateway waits, as it would not find its newest ones."""
        if feed.cursor is None or USERS_SHARD in feed.cursor.ahead or feed.room_bytes <= 0:
            return
        table = self._backend.view.revocations
        share = limits.TABLE_ROWS_PER_STEP * _STEPS_PER_TURN // max(_STEPS_PER_TURN, len(self.awake))
        rows = feed.revoked.read(table, max(1, share))
        if rows:
            feed.frame.add(records.TokensRevoked(rows))
        if feed.revoked.is_behind(table):
            self._behind.append(feed.number)

    def _may_show_view(self, feed: Feed, cursor: FeedCursor) -> bool:
        """True if the gateway has been fed all that must come before the present view.

        It takes clients from its first view on, so that waits for the last revocation.
        A gateway gets an app only when its position is past that change, so no later home lacks the app.
        """
        if feed.view is None and feed.revoked.is_behind(self._backend.view.revocations):
            return False
        lags_in_apps = self._backend.view.apps.version and cursor.is_before(self.ring.apps_changed)
        return not (cursor.ahead or feed.lags_in_users or lags_in_apps)

    def _pulse(self) -> records.Pulse:
        """Returns the heartbeat for gateways: the shards' terms, times and leaders, and this node's health."""
        shards = self._node.shards
        topology = self._backend.topology()
        return records.Pulse(
            [self._led_term(shard.replica) if shard.is_current else 0 for shard in shards],
            [self._backend.time_ms(shard.number) for shard in shards],
            topology.leaders,
            list(topology.advertised),
            topology.is_majority,
            self._node.is_unfit(),
            is_cut_off=not self._node.turns.has_majority,
            wait_s=self._backend.wait_s,
            request_bytes=self.registry.request_budget.size,
            sends_away=self.registry.listeners.are_unwanted,
        )

    def flush(self) -> None:
        """Sends the frames of all feeds that are awake, and lets the idle ones sleep."""
        if not self.awake:
            return
        started = self._meter.clock()
        fixed_s = FEED_FIXED_S * len(self.awake)
        for number in list(self.awake):
            feed = self._open.get(number)
            if feed is not None and feed.flush():
                self._touch()
            may_sleep = feed is None or not feed.origin or (feed.is_idle and feed.view is self._view)
            if may_sleep:
                del self.awake[number]
        self._meter.feeding_s += max(0.0, self._meter.clock() - started - fixed_s)
        while self._behind:
            self.awake[self._behind.pop()] = None
            self._touch()

    def invariants(self) -> None:
        if self.is_on:
            self.ring.invariants()
            assert all(self._open[feed.number] is feed and not feed.is_closed for feed in self.linked.values())


def _position_of(replica: Replica) -> records.Position:
    return records.Position(replica.shard, replica.machine.applied_index, replica.machine.time_ms, replica.applied_term)


class Liveness:
    """Knows which gateways are alive in the cluster, so that a leader ends only the presence of dead ones.

    Once a second, a home sends the other nodes the origins of its gateways and the names of its edges.
    """

    def __init__(self, node: Registry, own: Collection[int], notify: Callable[[bytes], None]) -> None:
        """Registers the report by which other nodes name their gateways.

        `own` are the origins of this node's gateways, at any time. `notify` sends a query to all other nodes.
        """
        self._notify = notify
        self._backend = node.backend
        self._gateways = node.gateways
        self._own = own
        self._heard: dict[int, float] = {}
        self._notify_at = 0.0
        node.reports.add(_REPORT, self._on_notified)

    def origins(self) -> set[int]:
        self._forget()
        return {*self._own, *self._heard}

    def on_tick(self) -> None:
        if self._own and (now := self._backend.time()) >= self._notify_at:
            self._notify_at = now + _NOTIFY_S
            given = {"origins": " ".join(map(str, self._own))}
            feeds = [each.feed for each in self._gateways.linked.values()]
            given["edges"] = "\n".join(f"{it.origin} {it.name}" for it in feeds if not it.is_worker)
            self._notify(cluster_query.encode(cluster_query.About(_REPORT, given)))

    def _on_notified(self, given: Given) -> None:
        self._forget()
        self._heard |= dict.fromkeys(map(int, given.get("origins", "").split()), self._backend.time())
        for line in given.get("edges", "").splitlines():
            origin, _, name = line.partition(" ")
            self._gateways.lost_edges.on_alive(int(origin), name)

    def _forget(self) -> None:
        now = self._backend.time()
        self._heard = {origin: at for origin, at in self._heard.items() if now - at < _BELIEVED_S}

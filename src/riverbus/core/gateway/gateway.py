"""The core of a worker or an edge, without sockets or a clock. `Gateway` is the counterpart of a node's `Engine`.

Like a node, a gateway runs in turns, which are event loop iterations (core/turn/base.py). `do_work` writes to the
upstream node (`home`) before it writes to any client, so that the upstream node has counted a subscription by the time
the client receives the confirmation.

The runtime establishes the link to the upstream node. The gateway closes the link if that node is silent or unfit to
serve, and the runtime then tries the next node.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, Sequence
from functools import partial
from typing import Any

import msgspec

from riverbus import limits
from riverbus._native import BadMessage
from riverbus.core.access.users import USERS_SHARD
from riverbus.core.cluster.relay import ephemeral_replies
from riverbus.core.consensus.batch_numbers import RightsCheck
from riverbus.core.consensus.group_commit import GroupCommit
from riverbus.core.consensus.reachability import Deadline
from riverbus.core.gateway.fetches import HomeReads, KnownStreams, Rooms
from riverbus.core.gateway.follower import Follower, HomeAccess
from riverbus.core.gateway.forwarding import Forwarding
from riverbus.core.gateway.history import RemoteHistory
from riverbus.core.gateway.home import NO_HOME, HomeLink
from riverbus.core.gateway.pages import RemoteSource
from riverbus.core.gateway.registry import GatewayRegistry, Reporter
from riverbus.core.gateway.route import GatewayRoute
from riverbus.core.handlers import client_list
from riverbus.core.model.counters import Counters
from riverbus.core.model.rules import rules_from_bytes
from riverbus.core.model.slots import ShardMap
from riverbus.core.model.status import Status
from riverbus.core.observe.explain.at_gateway import add_explain
from riverbus.core.observe.health import gateway_status
from riverbus.core.ports import queries
from riverbus.core.ports.interfaces import AwaitReadIndex, Done, FeedLink, NodeAddress, Topology
from riverbus.core.ports.view import ClusterView
from riverbus.core.ports.writes import Write, hand_out
from riverbus.core.pusher.service import PusherService
from riverbus.core.streams.service import StreamService
from riverbus.core.turn.base import CoreBase
from riverbus.messages import BusError, NotAccepted, OutcomeUnknown, Overloaded, feed
from riverbus.messages.feed import answer_of
from riverbus.messages.peer import bad_frame
from riverbus.messages.pusher import App
from riverbus.messages.tokens import FetchedKeys

_decode = msgspec.msgpack.Decoder(list[feed.ToGateway]).decode
_NO_PULSE = feed.Pulse([], [], [0], [(0, "", 0)], False, False, is_cut_off=True)
_BEAT_TICKS = 10  # the home hears from the gateway at least so often
_LEADERLESS_TICKS = 30  # longer than any election: this home is cut off from the leader, and another may not be
_BEHIND_TICKS = 2  # a healthy follower catches up within so many ticks
_NAMES_PER_TICK = 2000  # a busy home learns at least so many of a new gateway's interests
# An edge that leaves its home waits this long for forwarded commands. It needs up to 3 ticks to learn that its home has
# no quorum, and must be gone before that home fails the commands, after `limits.CUT_OFF_S`.
_LEAVE_TICKS = 4
_STAY_TICKS = 10  # ... and it stays at least so long at one that was unfit from the start, as all may be


class Gateway(CoreBase):
    """The core of a worker or an edge: it serves clients from the feed of its home."""

    registry: GatewayRegistry
    routes: list[GatewayRoute]
    _access: HomeAccess
    _has_feeds = True

    def __init__(
        self,
        origin: int,
        categories: Mapping[str, frozenset[str]],
        random_bytes: Callable[[int], bytes],
        touch: Callable[[], None],
        journal_bytes: int = 0,
    ) -> None:
        """Builds a gateway that has no home yet.

        `origin` is a random number of 64 bits, not 0: the gateway's boot id in the log.
        """
        super().__init__(touch)
        self.origin = origin
        self.deadline = Deadline(limits.EDGE_CUT_OFF_S)
        self._access = HomeAccess(categories, random_bytes)
        self._set_shards(1)
        self._reads = HomeReads(self.deadline, lambda: self.registry)
        self._home = HomeLink(origin, self._touch)
        self._known_streams = KnownStreams(self._home)
        self.history = RemoteHistory(self, self._home, self._reads, self._known_streams)
        self.registry = registry = GatewayRegistry(self, self._reads, origin, self._home, self._known_streams)
        self._forwarding = registry.forwarding
        self.pusher = PusherService(registry, origin, keys_from_home=self._read_keys)
        self.pages = RemoteSource(registry, self._home, registry.tails)
        self.streams = StreamService(self.pusher, self.pages)
        self.rooms = Rooms(self.pusher, self._home, self._reads)
        self.follower = Follower(registry, self.history, self.rooms)
        registry.journal.open(journal_bytes, {})
        self.reporter = Reporter(self.pusher, self._home)
        add_explain(registry, lambda shard: self.follower.positions[shard].index)
        client_list.add_reports(registry)
        self.pusher.add_reports()
        self.routes, self._dirty, self.mark = [], set(), self._mark
        self._group_commit = GroupCommit(self.timers, self._touch)
        self._uncounted = Counters()  # the home counts what it relays
        self.on_apps: Callable[[Sequence[App]], None] = self.pusher.configure
        self.has_other_homes = self.is_worker = self.is_started = False
        self.home = 0  # its peer number
        self._cluster_id: str | None = None
        self._apps: dict[str, App] | None = None  # by key
        self._pulse, self._pulse_at = _NO_PULSE, 0.0
        self._ticks = self._unfed_ticks = self._heard_tick = 0
        self._stay = FailoverPolicy(self._forwarding)
        self._starting: dict[int, list[Done]] = {}  # by shard: this turn's subscriptions, which share one read index
        self._handlers = self._record_handlers()

    def _set_shards(self, shards: int) -> None:
        self.shard_of = ShardMap(shards).shard_of
        self.view = ClusterView(shards, self.shard_of)

    # --- inputs -----------------------------------------------------------------------------------------------------

    def on_tick(self) -> None:
        """Expires what has waited too long, sends heartbeats, and leaves a home that is unfit.

        Call it every TICK_S; and only once after a stall, however long that was.
        """
        now, deadline = self.timers.now, self.deadline
        deadline.cut_off_s = limits.CUT_OFF_S if self.is_worker else limits.EDGE_CUT_OFF_S
        deadline.on_tick(now, not self._pulse.is_cut_off)
        for route in self.routes:
            reason = "the shard has no leader in reach" if self._home.is_attached else NO_HOME
            route.on_tick(now, deadline.too_old, None if route.term else NotAccepted(f"{reason}; retry is safe"))
            route.check_progress()
        self._dirty.update(range(len(self.routes)))
        self._home.on_tick(now, deadline.too_old)
        self._forwarding.expire(deadline.too_old)
        self.pages.on_tick(deadline.too_old)
        self._known_streams.on_tick(now)
        self.history.leases.on_tick(self.registry.spawn)
        self.rooms.leases.on_tick(self.registry.spawn)
        self.follower.on_tick()
        self._judge_fitness()
        self.registry.poll()
        self._ticks += 1
        if self._home.link is not None and not self.is_worker and (why := self._reason_to_leave()):
            self._leave(why)
        self._home.flush(even_empty=not self._ticks % _BEAT_TICKS)
        self._touch()

    def _judge_fitness(self) -> None:
        """Decides whether this gateway sends its listeners away, because no upstream node has fed it for too long.

        A worker shares the judgment of its node (core/observe/fitness.py). An edge first tries its other upstream
        nodes. The gateways of a single node wait longer, because their clients have no other node to go to.
        """
        pulse = self._pulse
        is_silent = (self._ticks - self._heard_tick) * limits.TICK_S > limits.HOME_SILENT_S
        is_unfed = self.is_started and (is_silent or pulse.is_cut_off or pulse.sends_away)
        self._unfed_ticks = self._unfed_ticks + 1 if is_unfed else 0
        has_single_node = pulse.is_majority and len(pulse.nodes) == 1
        patience_s = limits.FAILOVER_WAIT_S if has_single_node else limits.EDGE_CUT_OFF_S
        follows_home = pulse.sends_away and not self.has_other_homes
        self.registry.listeners.are_unwanted = follows_home or self._unfed_ticks * limits.TICK_S >= patience_s

    def _reason_to_leave(self) -> str | None:
        if not self.has_other_homes:
            return self._stay.check_only_home()
        is_attached = self._home.is_attached
        return self._stay.poll(
            is_led=is_attached and all(route.term for route in self.routes),
            is_unfit=self._pulse.is_unfit,
            is_hurried=self._pulse.is_cut_off and not self.deadline.is_cut_off,
            is_behind=self._pulse.is_catching_up,
            is_writing=is_attached and any(route.flying_bytes for route in self.routes),
            unsent_names=0 if is_attached else sum(self.registry.fanout.sizes().values()),
        )

    def on_link_up(self, link: FeedLink) -> None:
        self.on_link_down()
        self._stay = FailoverPolicy(self._forwarding)
        positions = self.follower.positions
        if self.is_started:
            self._home.on_up(link, [positions[shard] for shard in sorted(positions)], self.view.revocations.newest())
        else:
            self._home.on_up(link, [], [])

    def on_link_down(self) -> None:
        if self._home.link is not None:
            self.home = 0
            self._pulse = msgspec.structs.replace(
                self._pulse, leaders=[0], is_unfit=False, is_catching_up=False, is_cut_off=True
            )
            for route in self.routes:
                route.on_term(0)
            self._home.on_down()
            self.registry.tails.on_home_lost()
            self._forwarding.on_home_lost()

    def _leave(self, reason: str) -> None:
        if (link := self._home.link) is not None:
            self.on_link_down()
            link.close(reason)

    def on_frame(self, frame: bytes) -> None:
        """Handles the records of a frame from the home. A bad frame ends the link."""
        self._stay.silent_ticks, link = 0, self._home.link
        self._heard_tick = self._ticks
        self._reads.awaited = None  # its reader had no more use for it
        try:
            for record in _decode(frame):
                if link is None or self._home.link is not link:
                    return
                if not self.home and type(record) not in (feed.Welcome, feed.Dismissal):
                    raise BadMessage(f"the first record must be Welcome, got {type(record).__name__}")
                if getattr(record, "shard", 0) >= len(self.routes) > 0:
                    raise BadMessage(f"{type(record).__name__} must name a shard that exists")
                self._handlers[type(record)](record)
        except (msgspec.DecodeError, UnicodeDecodeError, RecursionError, BadMessage) as error:
            self._leave(bad_frame(error))

    # --- records ----------------------------------------------------------------------------------------------------

    def _record_handlers(self) -> dict[type, Callable[[Any], object]]:
        return {
            feed.Welcome: self._on_welcome,
            feed.Dismissal: lambda it: self._leave(f"the upstream node closed the link: {it.reason}"),
            feed.View: self._on_view,
            feed.UsersChanged: lambda it: self._access.change(it, self.registry),
            feed.TokensRevoked: self._on_revoked,
            feed.Pulse: self._on_pulse,
            feed.LastResortPulse: self._on_pulse,
            feed.Position: self._on_position,
            feed.Fed: self.follower.on_fed,
            feed.Withheld: self.follower.on_withheld,
            feed.TailsFed: self.registry.tails.on_fed,
            feed.TailsLost: lambda it: self.registry.tails.on_lost(it.shard),
            feed.Passed: self.follower.on_passed,
            feed.Ephemeral: self.follower.on_ephemeral,
            feed.PresenceUpdated: self.rooms.on_attended,
            feed.UserDismissed: lambda it: self.pusher.on_write(it.command, None),
            feed.OffsetsLost: lambda it: self.pusher.on_write(it.command, None),
            feed.Outcome: self._on_outcome,
            feed.Unproposed: self._on_unproposed,
            feed.Skipped: self._on_skipped,
            feed.Replies: self._forwarding.on_replies,
            feed.TakenOver: lambda it: self._forwarding.on_taken_over(it.client),
            feed.ProxyClosed: self._forwarding.on_proxy_closed,
            feed.Ask: lambda it: self.registry.answer(it.question, partial(self._answer, self._home.link, it.number)),
            feed.Answer: self._home.on_answer,
        }

    def _on_welcome(self, welcome: feed.Welcome) -> None:
        if self._cluster_id is None:
            self._cluster_id, shards = welcome.cluster_id, welcome.shards
            self._set_shards(shards)
            positions = self.follower.positions
            self.routes = []
            for n in range(shards):
                rights = RightsCheck(self, lambda: positions[USERS_SHARD].index, partial(self._dirty.add, n))
                self.routes.append(GatewayRoute(n, shards, self.origin, self._home, self.registry, rights))
        if (welcome.cluster_id, welcome.shards) == (self._cluster_id, len(self.routes)):
            self.home = welcome.node
        else:
            self._leave(
                f"this upstream node belongs to cluster {welcome.cluster_id}, but earlier ones belonged to "
                f"{self._cluster_id}"
            )

    def _on_view(self, update: feed.View) -> None:
        """Takes over the home's rules, levels, users, settings and apps. A link's first view attaches the gateway."""
        view, registry = self.view, self.registry
        try:
            for shard, rules in zip(view.shards, map(rules_from_bytes, update.rules), strict=True):
                if rules != view.rules[shard]:
                    view.set_rules(shard, rules)
            view.levels, view.level = update.levels, min(update.levels)
        except ValueError as error:
            raise BadMessage(f"a view that can't be read: {error}") from error
        self._access.follow(update, registry)
        registry.monitors.are_on = update.is_monitored
        registry.settings.slow_usec, registry.settings.slowlog_entries = update.slowlog
        registry.settings.stream_node_entries = update.stream_node_entries
        registry.pause.end()
        if update.paused_s:
            registry.pause.begin(update.paused_s, update.pauses_only_writes)
        self._follow_apps(update)
        if not self._home.is_attached:
            self._home.is_attached = self.is_started = True
            self._forwarding.on_attached()
            registry.tails.recover()

    def _follow_apps(self, update: feed.View) -> None:
        apps = {} if update.removed_apps is None else dict(self._apps or {})
        for key in update.removed_apps or ():
            apps.pop(key, None)
        apps.update({app.key: app for app in update.apps})
        if apps != self._apps:
            self._apps = apps
            self.on_apps(list(apps.values()))

    def _on_revoked(self, revoked: feed.TokensRevoked) -> None:
        self.view.revocations.follow(revoked.rows, self.wall_ms() // 1000)
        self.pusher.follow_withdrawals()
        if not self._home.is_attached:
            self._stay.on_progress()

    def _on_pulse(self, pulse: feed.Pulse) -> None:
        if not len(pulse.terms) == len(pulse.times_ms) == len(self.routes) or not pulse.nodes:
            raise BadMessage("a pulse must have one row for each shard")
        self._pulse, self._pulse_at, self.deadline.wait_s = pulse, self.timers.now, pulse.wait_s
        self.registry.request_budget.follow(pulse.request_bytes)
        for route, term in zip(self.routes, pulse.terms, strict=True) if self._home.is_attached else ():
            route.on_term(term)
            self._dirty.add(route.shard)
        self.registry.tails.led = {route.shard for route in self.routes if route.term}

    def _on_position(self, position: feed.Position) -> None:
        self.follower.positions[position.shard] = position
        route = self.routes[position.shard]
        if route.on_entry(position.index, position.term):
            self._dirty.add(route.shard)

    def _on_outcome(self, outcome: feed.Outcome) -> None:
        route = self.routes[outcome.shard]
        route.on_outcome(outcome)
        if route.is_waiting:
            self._dirty.add(route.shard)

    def _on_unproposed(self, refusal: feed.Unproposed) -> None:
        self.routes[refusal.shard].on_rejected(refusal.seq, refusal.code, refusal.reason)
        self._dirty.add(refusal.shard)

    def _on_skipped(self, skipped: feed.Skipped) -> None:
        if skipped.position.shard not in self.follower.positions:
            self.follower.positions[skipped.position.shard] = skipped.position  # it has had no clients yet
        self.routes[skipped.position.shard].on_snapshot(skipped.position.index)
        self.registry.tails.on_lost(skipped.position.shard)
        self.follower.on_skipped(skipped)
        self._on_position(skipped.position)

    def _answer(self, link: FeedLink | None, number: int, answer: bytes) -> None:
        if link is self._home.link:
            self._home.send(answer_of(number, answer))

    # --- the turn's end ---------------------------------------------------------------------------------------------

    def _mark(self, shard: int) -> None:
        self._dirty.add(shard)
        self._touch()

    def do_work(self) -> None:
        self._home.is_ending_turn = True
        if self._home.resuming is not None:
            self._home.introduce()
        self.registry.end_turn()
        while self._starting:
            shard, waiting = self._starting.popitem()
            self.await_read_index([shard], partial(_call_each, waiting))
        if self._dirty:
            self._send_writes()
        if self.registry.tails.gathered and not self._dirty:  # with the writes that linger: it saves the home a turn
            self.registry.tails.begin_index_request()
        full = self.view.full_shards
        freed = [shard for shard in full if not self.routes[shard].is_full] if full else []
        if freed:
            full.difference_update(freed)
            self._touch()
        self._home.flush()

    def _send_writes(self) -> None:
        """Sends the queued writes to the home, unless group commit waits for more.

        A batch costs both ends nearly the same, however small it is.
        """
        now, routes = self.timers.now, [route for route in self.routes if route.shard in self._dirty]
        is_settled = not sum([route.flying_bytes for route in routes])
        queued_bytes = sum([route.pending_bytes - route.flying_bytes for route in routes])
        if not self._group_commit.is_waiting(now, is_settled, queued_bytes):
            self._dirty.clear()
            for route in routes:
                if route.is_waiting:
                    self._group_commit.on_begun(now)
                    route.flush()

    def _write_feeds(self) -> None:
        self._home.flush()
        self._home.is_ending_turn = False

    # --- calls from the sessions (Backend) ----------------------------------------------------------------------------

    def _submit_ephemeral(self, write: Write) -> None:
        link = self._home.link
        if link is None and self.deadline.is_cut_off:
            write.fail(NotAccepted(f"{NO_HOME}; retry is safe"))
            return
        if link is not None and link.backlog_bytes() >= limits.NODE_INFLIGHT_BYTES_MAX:
            write.fail(Overloaded("too many writes of this gateway are waiting for its upstream node"))
            return
        self._home.request(
            feed.PublishEphemeral(0, [command[:3] for command in write.commands]),
            list[int],
            lambda receivers: hand_out((write,), *ephemeral_replies(write, receivers), self._uncounted),
            lambda reason: write.fail(OutcomeUnknown(reason)),
            waits_since=self.timers.now,
        )

    def await_read_index(self, numbers: Iterable[int], done: Done) -> None:
        request = feed.ReadIndex(0, sorted(set(numbers)))
        self._home.request(request, None, done, lambda reason: done(NotAccepted(reason)), waits_since=self.timers.now)

    await_strict_read_index = await_read_index  # a home answers `ReadIndex` without its lease

    def await_start_point(self, shard: int, done: Done) -> None:
        """Waits for a start point. Its request follows the subscription's names, so the feed has them by then."""
        self._starting.setdefault(shard, []).append(self.routes[shard].or_at_next_batch(done))
        self._touch()

    def note_arrival(self) -> AwaitReadIndex:
        return self.await_read_index

    def _read_keys(self, source: str, kid: str | None, done: Callable[[FetchedKeys], None]) -> None:
        """Asks the home for an identity provider's keys. It may wait for its next fetch."""
        deadline = self.timers.now + limits.JWKS_GAP_S + 2 * limits.JWKS_ANSWER_S
        request = feed.ReadKeys(0, source, kid)
        self._home.request(request, FetchedKeys, done, lambda reason: done(FetchedKeys(error=reason)), deadline)

    def query(self, shard: int, query: Any) -> Any:
        """Answers a query from what the gateway knows. It serves only those of its own commands and of web clients."""
        match query:
            case queries.PresenceMembers(channel):
                return self.rooms.members(channel)
            case queries.IsPresenceFull():
                return self.rooms.is_full(shard)
            case queries.AppliedTime():
                return self.follower.positions[shard].time_ms
            case queries.AppliedIndex():
                return self.follower.positions[shard].index
            case queries.ResumePosition(name):
                return self.routes[shard].web_offsets.get(name)
            case queries.SubscriberLag(_, after):
                return max(0, self.time_ms(shard) - after.ms) / 1000, None
            case queries.QueuedHooks():
                return [], 0
        assert isinstance(query, queries.LookUp), f"a gateway can't answer {query}"
        return None

    def topology(self) -> Topology:
        pulse = self._pulse
        nodes = [NodeAddress(*each) for each in pulse.nodes]
        return Topology(self.home or -1, nodes, pulse.leaders, pulse.is_majority, is_cut_off=pulse.is_cut_off)

    def peer_nodes(self) -> Sequence[int]:
        return [node for node, _, _ in self._pulse.nodes if node not in (0, self.home)]

    def ask_peers(self, question: bytes, done: Callable[[list[bytes]], None], enough: int | None = None) -> None:
        self.registry.ask_cluster(question, done)

    def time_ms(self, shard: int) -> int:
        if not self._pulse.times_ms:
            return self.timers.wall_ms
        return self._pulse.times_ms[shard] + int((self.timers.now - self._pulse_at) * 1000)

    def status(self) -> Status:
        return gateway_status(self.pusher, self.home, self.unready())

    # --- calls from the runtime and the simulator ---------------------------------------------------------------------

    def unready(self) -> list[str]:
        """Returns the reasons why the gateway is not ready, if any."""
        if not self._home.is_attached:
            return [NO_HOME if self._home.link is None else "this gateway is waiting for its upstream node to catch up"]
        leaderless = [shard for shard, route in enumerate(self.routes) if not route.term]
        return [f"no leader in contact for shards {leaderless}"] if leaderless else []

    def is_unfit(self) -> bool:
        """True if load balancers should send clients elsewhere.

        It ignores elections and a change of home, which are over in a moment.
        """
        is_cut_off = self.registry.listeners.are_unwanted or (self.deadline.is_cut_off and self._pulse.is_cut_off)
        return not self.is_started or is_cut_off or (self._pulse.is_unfit and not self.has_other_homes)

    def is_last_resort(self) -> bool:
        """True if this worker is unfit only for its node's full disk, and clients have no better node."""
        return self.is_started and isinstance(self._pulse, feed.LastResortPulse) and not self._pulse.is_cut_off

    def invariants(self) -> None:
        self.registry.invariants()
        self.history.invariants()
        self.registry.tails.invariants()
        for route in self.routes:
            route.invariants()


def _call_each(callbacks: list[Done], error: BusError | None) -> None:
    for done in callbacks:
        done(error)


class FailoverPolicy:
    """Decides when an edge gives up its home: that is silent, behind, without a leader, or about to stop.

    It counts ticks, not seconds. An edge that was stopped has heard nothing meanwhile, and its home is not to blame.
    One link's time. Call `poll` or `check_only_home` at each tick; they return the reason to leave, or None.
    """

    def __init__(self, forwarding: Forwarding) -> None:
        self._forwarding = forwarding
        self.silent_ticks = 0  # each frame resets it
        self._ticks = self._leaderless_ticks = self._behind_ticks = self._leaving_ticks = 0

    def on_progress(self) -> None:
        """Restarts the countdown to leaving a new home, because that is still sending its token revocations."""
        self._leaderless_ticks = 0

    def check_only_home(self) -> str | None:
        """Counts a tick at an edge that has no other home. Returns a reason to leave only after a long silence."""
        self.silent_ticks += 1
        return self._silence(limits.ONLY_HOME_SILENT_S)

    def poll(
        self, is_led: bool, is_unfit: bool, is_hurried: bool, is_behind: bool, is_writing: bool, unsent_names: int
    ) -> str | None:
        """Counts a tick, and returns the reason to leave the home, or None.

        `is_behind`: a new home says that it is catching up. `unsent_names`: the interests it may be learning.

        `is_hurried`: the home has no majority, and commands still wait for the edge to find one that has.
        """
        self._ticks += 1
        self.silent_ticks += 1
        self._leaderless_ticks = 0 if is_led else self._leaderless_ticks + 1
        self._behind_ticks = self._behind_ticks + 1 if is_behind else 0
        is_urgent = is_writing and self.silent_ticks > 1 and not self._forwarding.needs_home
        if reason := self._silence(limits.HOME_SILENT_WRITING_S if is_urgent else limits.HOME_SILENT_S):
            return reason
        if self._behind_ticks > _BEHIND_TICKS:
            return "the upstream node is catching up"
        if self._leaderless_ticks > _LEADERLESS_TICKS + unsent_names // _NAMES_PER_TICK:
            return "the upstream node is lagging, or cannot reach a leader"
        if self._leaving_ticks or (is_unfit and (is_hurried or self._ticks > _STAY_TICKS)):
            self._forwarding.is_held, self._leaving_ticks = True, self._leaving_ticks + 1
            if self._leaving_ticks > _LEAVE_TICKS or not self._forwarding.is_busy:
                return "the upstream node is stopping, or is cut off from its cluster"
        return None

    def _silence(self, most_s: float) -> str | None:
        return f"the upstream node was silent for {most_s:g} s" if self.silent_ticks * limits.TICK_S > most_s else None

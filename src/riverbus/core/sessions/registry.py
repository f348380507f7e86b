"""Tracks all sessions of a node, starts their commands in batches, and writes their output at the end of a turn.

Handling each connection separately would cost several Python calls per command. `receive` therefore takes the commands
of many connections at once, and starts the simple ones together. For example, publishes from 50 clients become one
`Write` (writing.py). Any command that does not qualify falls back to its connection's pipeline (pipeline.py).

The runtime or the simulator drives the registry as follows:

1. `open` creates the session for a new connection.
2. `receive` starts the parsed commands. Other socket events go to the session's own methods.
3. `end_turn` finishes deliveries and resumes waiting commands.
4. `flush` writes replies and messages to the sockets.

`end_turn` must be called after all applied messages have been passed to `fanout.on_runs`. Only then is it safe for the
run queue to resume commands, or to read history for lagging subscribers.

The registry also answers questions from other nodes, such as those for PUBSUB (`answer`), and updates the sessions
after a snapshot has replaced a shard's state (`on_state_replaced`).
"""

from __future__ import annotations

import itertools
from abc import abstractmethod
from collections import defaultdict
from collections.abc import Callable, Container, Iterable, Iterator, Mapping, Sequence
from functools import partial
from itertools import chain, compress, islice
from typing import TYPE_CHECKING, ClassVar, NamedTuple, Protocol, Self

from riverbus import limits
from riverbus._native import ReadBase, Tickets
from riverbus.commands import (
    FACTS,
    LISTINGS,
    PUBLISH_NAMES,
    Command,
    Eval,
    Multi,
    Order,
    Publish,
    in_database,
    name_of,
    touched_by,
)
from riverbus.core.access.replicated import DEFAULT
from riverbus.core.access.users import Users
from riverbus.core.delivery import cluster_query
from riverbus.core.delivery.durable.names import DurableNames
from riverbus.core.delivery.losses import GAP_CHANNEL
from riverbus.core.delivery.reports import NodeReport
from riverbus.core.delivery.subscriber import Delivery, Subscriber
from riverbus.core.loop.cold_reads import ColdReads
from riverbus.core.loop.steps import Task
from riverbus.core.model.counters import ACCESS_UNCONFIRMED, CLIENTS_MEMORY, NODE_UNFIT
from riverbus.core.model.eviction import NO_TOUCH
from riverbus.core.model.refusals import CLIENTS_MEMORY_FULL, PIPELINE_TOO_LARGE
from riverbus.core.model.request_budget import RequestBudget
from riverbus.core.sessions.access_lease import AccessLease
from riverbus.core.sessions.applied_entries import AppliedEntries
from riverbus.core.sessions.backpressure import Backpressure, Pause
from riverbus.core.sessions.broadcast import NO_OTHER_NODES, ClusterBroadcast, OtherNodes
from riverbus.core.sessions.client_ids import first_client_id
from riverbus.core.sessions.client_memory import ClientMemory
from riverbus.core.sessions.clients import Clients
from riverbus.core.sessions.command_logs import Monitors, Slowlog
from riverbus.core.sessions.confirmations import Confirmations
from riverbus.core.sessions.gateways import Gateways
from riverbus.core.sessions.hung_up import HungUp
from riverbus.core.sessions.listeners import ListenerGate, SendAway
from riverbus.core.sessions.masters import Masters
from riverbus.core.sessions.message_barrier import AFTER_MESSAGES
from riverbus.core.sessions.relay_problems import RelayProblems
from riverbus.core.sessions.scripting import Scripting
from riverbus.core.sessions.sequencing import FREE
from riverbus.core.sessions.session import Session
from riverbus.core.sessions.settings import NodeSettings
from riverbus.core.sessions.stored_rights import StoredLogs
from riverbus.core.sessions.stored_users import StoredUsers
from riverbus.core.sessions.watch_turns import WatchTurns
from riverbus.core.sessions.writing import TransactionBatch, WritePrefetch, is_allowed_now, start_all
from riverbus.messages import MessageId

if TYPE_CHECKING:
    from riverbus.core.access.rules import User
    from riverbus.core.ports.interfaces import Backend, Interpreter, Output, ReplyEncoder, RunningFunction, WriteEach
    from riverbus.core.sessions.pipeline import Handler


_Inputs = dict[Session, list[Command]]
_READ = Order.READ  # cached, because an enum lookup is as slow as a call


class Batched(ReadBase):
    """A command that is started in one batch with similar commands from all connections. Each subclass is one kind.

    The command reserves its reply slot when it is created. Until it is answered, the command is in `Registry.batched`,
    is its session's `blocked_read`, or has been adopted by the pipeline, so that a change of permissions can find it.
    """

    __slots__ = ()
    session: Session
    order = Order.READ
    is_alone = False
    # Tests whether a session's command may join a batch; None accepts all.
    takes: ClassVar[Callable[..., bool] | None] = None

    @classmethod
    @abstractmethod
    def start_all(cls, registry: Registry, batch: list[Self]) -> None:
        """Starts a batch of commands of this kind.

        The commands belong to different connections.
        """

    def unbatch(self) -> None:
        if not self.session.is_closed:
            self.session.pipeline.adopt(self)


class InBatch(Protocol):
    """Commands in flight that their pipelines do not know."""

    def unbatch(self) -> None:
        """Hands the commands to their pipelines."""


class BatchedReads(NamedTuple):
    """The types of reads that share a read index, and the function that starts a batch (handlers/read_batches.py)."""

    types: frozenset[type]
    start: Callable[[Registry, list[Command], Tickets], None]


_NO_BATCHED_READS = BatchedReads(frozenset(), lambda _registry, _reads, _tickets: None)


class Registry(Delivery):
    """Owns all sessions of a node, starts their commands and writes their output. `by_id` is in connection order."""

    session_type: type[Session] = Session
    is_sentinel = False  # true for the registry of the Sentinel port (core/handlers/sentinel_port.py)

    def __init__(
        self,
        backend: Backend,
        handlers: Mapping[type, Handler],
        replicas: StoredLogs | None = None,
        reads: ColdReads | None = None,
        origin: int = 0,
        *,
        direct: Iterable[type] | None = None,
        batched: Mapping[type, type[Batched]] | None = None,
        batched_reads: BatchedReads = _NO_BATCHED_READS,
        short_transactions: Callable[[Registry], TransactionBatch] | None = None,
        prefetcher: WritePrefetch | None = None,
        others: OtherNodes = NO_OTHER_NODES,
    ) -> None:
        """Creates a registry without sessions.

        Commands of the `direct` types (by default, all types) may bypass the pipeline. Commands of the types in
        `batched` and `batched_reads` are started in batches.
        """
        super().__init__(backend, reads)
        self.handlers = handlers  # by command type; see core/handlers/table.py
        self.batched: dict[InBatch, None] = {}  # batched commands that are waiting for a read index or for the log
        self.replicas = replicas  # None in a gateway. Handlers use more of this object (core/local/state.py)
        self.prefetcher = prefetcher  # None while all history is in memory and no entry spans turns
        self.short_transactions = short_transactions  # creates a `TransactionBatch`; None in a gateway
        self.settings = NodeSettings()
        self.slowlog = Slowlog(self.settings)
        self.masters = Masters(backend, self.fanout, self.settings)
        self.monitors = Monitors()
        self.pause = Pause(backend, self._on_pause)
        self.backpressure = Backpressure(backend)
        self.users = Users(backend.access(), lambda: backend.view.users, backend.history.is_stream)
        self.on_users_changed: Callable[[], None] = lambda: None
        self.durable = DurableNames(self)
        self.applied = AppliedEntries(self, self.durable, self.settings, self.users, self.on_user_changed)
        self.client_memory = ClientMemory(self.connections)
        self.request_budget = RequestBudget()
        self.interpreter: Interpreter | None = None  # set by the runtime if scripts can run here
        self.scripting = Scripting(backend, self.users)
        self.watch_turns = WatchTurns(backend, others.numbers)
        self.hung_up = HungUp(backend)
        self.listeners = ListenerGate(backend, self._listeners)
        self.by_id: dict[int, Session] = {}
        self.by_user: dict[str, list[Session]] = {}  # built on demand; valid until a login or the end of the turn
        self.web_clients: Mapping[str, Subscriber] = {}  # the sessions of Pusher clients (core/pusher/)
        self.write_each: WriteEach = _write_each
        self._started_at: float | None = None  # the time of the first turn, because the core has no clock before then
        self.front_warnings: dict[str, str] = {}  # warnings from the client-facing servers, for `Engine.warnings`
        self.relay_problems = RelayProblems()
        self.rejected = 0  # connections refused by the client-facing servers, which update this count
        self.turn = 0  # the number of completed turns
        self.seeds = 0  # how many random numbers commands have used
        self._first_id = first_client_id(origin)
        self.ids = itertools.count(self._first_id)
        self._batched_reads = batched_reads
        self._take_directly(handlers if direct is None else direct, batched or {}, FREE if direct is None else ())
        self.gateways = Gateways(self, self.slowlog)
        self.cluster_broadcast = ClusterBroadcast(self, self.gateways.lost_edges, others)
        self.is_only_node = others.is_only_node  # always False in a gateway
        self.access_lease = AccessLease(backend, others.is_only_node)
        self.confirmations = Confirmations(
            self, self.ask_node, self.cluster_broadcast, self.gateways, self.access_lease, others
        )
        self.stored_users = StoredUsers(lambda: self.users, self.access_lease)
        self.access_lease.users.append(self)
        Clients(self, self).add_reports()

    def is_gone(self, id_: int) -> bool:
        """True if it is certain that no client in the cluster has this ID. Each call may consume one client ID.

        That is certain if the ID belonged to a client of this process that has left, or is below the range of all IDs.
        """
        is_nowhere_else = id_ < limits.GATEWAY_CLIENT_IDS or self._first_id <= id_ < next(self.ids)
        return is_nowhere_else and id_ not in self.by_id

    def open(
        self,
        output: Output,
        encoder2: ReplyEncoder,
        encoder3: ReplyEncoder,
        address: str,
        local_address: str,
        now: float,
    ) -> Session:
        """Creates the session for a new client. The session starts with `encoder2` (RESP2); `encoder3` is for RESP3."""
        session = self.session_type(self, next(self.ids), output, (encoder2, encoder3), address, local_address, now)
        self.by_id[session.id] = session
        self.counters.connections_opened += 1
        return session

    def _take_directly(self, types: Iterable[type], kinds: Mapping[type, type[Batched]], free: Container[type]) -> None:
        """Tells the Rust extension which command types may start without passing through their connection's pipeline.

        These are the plain writes, the reads and the `free` commands among `types`, and the types for which `kinds`
        names a batch class.
        """
        read_types = self._batched_reads.types
        if len(self.backend.view.shards) > 1:  # a read of several keys, or of all keys, may have to be split
            read_types = frozenset(each for each in read_types if not hasattr(each, "keys") and each not in LISTINGS)
        self._read_names = {each: FACTS[each].name for each in read_types}
        self._kinds = kinds
        facts = {each: FACTS[each] for each in types}
        writes = [(each, it.is_plain, it.name) for each, it in facts.items() if it.is_plain]
        reads = [each for each, it in facts.items() if it.order is _READ and it.order_of is None]
        blocking_writes = [each for each in kinds if each not in reads]
        reads += [each for each in facts if each in free]
        self.connections.set_kinds(writes, reads, blocking_writes, Publish, PUBLISH_NAMES)

    def receive(self, sessions: list[Session], inputs: list[list[Command]]) -> list[Session]:
        """Executes the commands in `inputs`, which holds one list for each of the distinct `sessions`.

        Returns the sessions that needed their pipeline. All other sessions are still authenticated and can accept more
        input, so the caller need not check them.
        """
        left = self._start_directly(sessions, inputs)
        has_multi = left and Multi in [type(commands[0]) for commands in left.values()]
        if has_multi and self.short_transactions:
            transactions = self.short_transactions(self)
            transactions.take_inputs(left)
            transactions.submit()
        for session, commands in left.items():
            session.handle(commands)
        return list(left)

    def _start_directly(self, sessions: list[Session], inputs: list[list[Command]]) -> dict[Session, list[Command]]:
        """Starts the leading commands of each input that need no pipeline. Returns the remaining commands by
        session.
        """
        now = self.backend.time()
        queue = self.queue
        # `sort` checks the rows of the start rule (pipeline.py) that depend only on the connection, and the row `turn`.
        writers, writes, readers, reads, rest, queue.left = self.connections.sort(sessions, inputs, now, queue.left)
        if rest and (whole := _opening_sequences(sessions, inputs, rest)):
            writers, writes = _without(whole, writers, writes)
            readers, reads = _without(whole, readers, reads)
            rest |= whole
        left = start_all(self, writers, writes) if writes else {}
        if reads:
            self._start_batched(readers, reads, left)
        for session, commands in rest.items():
            left.setdefault(session, []).extend(commands)
        return left

    def _start_batched(
        self, senders: list[Session], inputs: list[list[Command]], left: dict[Session, list[Command]]
    ) -> None:
        """Starts reads, commands without keys, scripts and blocking writes. Adds to `left` those that may have to wait.

        This method checks the rows `output`, `shard`, `barrier` and `pops` of the start rule (pipeline.py), where
        the Rust extension has not.
        """
        batches: dict[type[Batched], list[Batched]] = defaultdict(list)
        reads: list[Command] = []
        tickets = Tickets()
        claimed = self.blocked.claims.newest
        read_names = self._read_names
        for session, commands in zip(senders, inputs, strict=True):
            at, end = 0, len(commands)
            has_reads = False
            is_ready = session not in left
            # A command that runs here may change what the Rust extension has checked.
            while at < end and is_ready and session.is_direct and not session.is_alone:
                asked = commands[at]
                command = in_database(asked, session.database) if session.database else asked
                has_checks = claimed or session.rights is not None
                if has_checks and self._is_held(session, asked, command):
                    break
                if type(asked) in read_names:
                    commands[at] = command
                    count = tickets.add_reads(
                        session, commands, at, at + 1 if has_checks or session.database else end, read_names
                    )
                    reads += commands[at : at + count]
                    at += count
                    has_reads = True
                    continue

                facts = FACTS[type(asked)]
                kind = self._kinds.get(type(asked))
                if kind is not None and kind.takes is not None and not kind.takes(session, command):
                    kind = None
                if kind is None and self.queue.left <= 0:
                    must_wait = True
                elif facts.order is _READ:
                    must_wait = kind is not None and session.reads_in_flight > 0
                elif type(asked) in FREE:
                    must_wait = type(asked) in AFTER_MESSAGES and session.protocol == 3 and session.is_subscriber
                    must_wait |= session.reply_bytes > limits.OUTBOX_HIGH_BYTES
                else:
                    must_wait = kind is None or bool(self.backend.view.full_shards)
                if must_wait:
                    break

                at += 1
                if kind is not None:
                    name = facts.name if isinstance(facts.name, str) else facts.name(command)
                    self.counters.commands[name] += 1
                    batches[kind].append(kind(session, command, name, facts.keys_of(command)))
                    is_ready = not kind.is_alone
                    continue
                if has_reads and facts.order is _READ:  # it must not overtake its connection's reads
                    self._batched_reads.start(self, reads, tickets)
                    reads, tickets, has_reads = [], Tickets(), False
                session.pipeline.run(facts, command)
            if at < end:
                left.setdefault(session, []).extend(commands[at:])
        if reads:
            self._batched_reads.start(self, reads, tickets)
        for kind, batch in batches.items():
            kind.start_all(self, batch)

    def _is_held(self, session: Session, asked: Command, command: Command) -> bool:
        """True if a read would overtake a blocked client's pop, or if only the pipeline can judge the permissions."""
        claimed = self.blocked.claims.newest
        if claimed and FACTS[type(asked)].order is _READ and not claimed.keys().isdisjoint(touched_by(command)):
            return True
        return session.rights is not None and not is_allowed_now(session, asked)

    def start_reads(self, session: Session, first: Command, behind: Sequence[Command], at: int) -> int:
        """Starts `first` in one batch with the reads from `behind[at]` on, as far as they may start.

        Returns the number of commands started. Every other command is left to its handler, including a lone read and a
        rejected read. `first` has already passed the start rule (pipeline.py), so the rows that concern the whole
        connection need not be checked again.
        """
        names = self._read_names
        has_plain_reads = session.tracking is None and NO_TOUCH not in session.flags
        if type(first) not in names or type(behind[at]) not in names or not has_plain_reads:
            return 0
        queue = self.queue
        has_checks = bool(self.blocked.claims.newest) or session.rights is not None
        reads: list[Command] = []
        tickets = Tickets()
        for asked in chain([first], islice(behind, at, None)):
            if type(asked) not in names or queue.left <= 0 or not session.may_start(_READ):
                break
            command = in_database(asked, session.database) if session.database else asked
            if has_checks and self._is_held(session, asked, command):
                break
            reads.append(command)
            tickets.add_reads(session, reads, len(reads) - 1, len(reads), names)  # `may_start` counts reserved slots
            queue.left -= FACTS[type(asked)].cost_us
        if reads:
            self._batched_reads.start(self, reads, tickets)
        return len(reads)

    def open_sequence(self, session: Session, first: Command) -> None:
        """Starts a sequence (sequencing.py) whose first command is not a script. Sequences use the script path."""
        kind = self._kinds[Eval]
        kind.start_all(self, [kind(session, first, name_of(first), ())])

    def stop_scripts(self, functions: bool = False) -> bool:
        return self.interpreter is not None and self.interpreter.stop(functions)

    def running_function(self) -> RunningFunction | None:
        return None if self.interpreter is None else self.interpreter.running_function()

    @property
    def has_room_for_subscriptions(self) -> bool:
        return self.fanout.held_bytes <= self.client_memory.budget_bytes

    @property
    def uptime_s(self) -> int:
        return 0 if self._started_at is None else int(self.backend.time() - self._started_at)

    def forget(self, session: Session) -> None:
        """Removes a closed session from the registry."""
        del self.by_id[session.id]

    def poll(self) -> None:
        """Runs the checks of each tick: for stuck disk reads, unwanted listeners, a new Sentinel master, and possibly
        stale client caches.
        """
        self.reads.on_tick()
        self.stored_users.on_tick()
        self.listeners.on_tick()
        if peers := self.cluster_broadcast.peer_nodes():
            self.blocked.on_tick(peers)
        topology = self.backend.topology()
        if self.listeners.are_unwanted or not topology.is_cut_off:  # a brief loss of the quorum is not a failover
            self.masters.poll(topology.advertised[0])
        if not topology.is_led:  # this node may miss writes, so it cannot send invalidations for them
            for session in self.by_id.values():
                if session.tracking is not None:
                    session.tracking.forget_all()

    def _listeners(self) -> Iterator[SendAway]:
        """Yields a function that disconnects each client that waits for messages, data or invalidations."""
        for session in self.by_id.values():
            is_waiting = session.is_subscriber or session.blocked_read is not None
            if is_waiting or session.tracking is not None or session in self.monitors:
                yield partial(session.disconnect, NODE_UNFIT)

    def _on_pause(self) -> None:
        for session in self.by_id.values():
            session.pipeline.update_ordinary()
            if not self.pause.is_on:
                session.want_turn()

    # --- changes of users -------------------------------------------------------------------------------------------

    def on_user_changed(self, name: str, user: User | None) -> None:
        """Updates the permissions of the sessions of a user that was changed, or deleted if `user` is None.

        Call it at the change's position in the log, so that earlier messages are delivered under the old permissions
        and later messages under the new permissions.
        """
        self.fanout.spill()
        if not self.by_user:
            for session in self.by_id.values():
                self.by_user.setdefault(session.user, []).append(session)
        for session in self.by_user.get(name, ()):
            if session.is_authenticated and not session.is_closed:
                session.follow_user(user)
        self.users.is_stale = True

    def renew_rights(self) -> None:
        """Updates the permissions of all sessions, when any user may have changed, possibly several times."""
        self.fanout.spill()
        self.users.renew()
        self.by_user = {}
        is_open = self.users.is_open()
        for session in list(self.by_id.values()):
            if session.is_authenticated:
                session.renew_rights()
            elif is_open:
                session.log_in(DEFAULT)
        self.on_users_changed()

    def on_lease_lapsed(self) -> None:
        """Stops serving the users that may have changed without this process's knowledge (stored_users.py)."""
        view = self.backend.view
        has_other_sources = len(view.shards) > 1 or view.has_special_rules  # such as durability `none`
        for session in self.by_id.values():
            if not session.is_authenticated or not self.users.is_stored(session.user):
                continue
            is_listening = session.is_subscriber or session.blocked_read is not None
            if (is_listening and has_other_sources) or session in self.monitors:
                session.withhold_output()
            if not session.awaits_lease:
                session.awaits_lease = True
                session.pipeline.update_ordinary()

    def on_lease_regained(self) -> None:
        withheld = [session for session in self.by_id.values() if session.is_withheld]
        for session in withheld:
            session.release_output()
        if any(session.blocked_read is not None for session in withheld):
            self.blocked.wake_all()

    def on_lease_lost(self) -> None:
        for session in [session for session in self.by_id.values() if session.is_withheld]:
            session.disconnect(ACCESS_UNCONFIRMED)

    def unbatch(self) -> None:
        """Moves all batched commands in flight to their pipelines, where their permissions can be checked again."""
        for each in self.batched:
            each.unbatch()
        self.batched.clear()

    # --- the end of a turn ------------------------------------------------------------------------------------------

    def set_time(self, now: float) -> None:
        """Sets the monotonic time for the journal, and for the messages that are queued from now on."""
        self.journal.time = now
        if not self.fanout.holds_run:  # a message must not be stamped later than its entry in the journal
            self.connections.time = now

    def end_turn(self) -> None:
        """Delivers the last buffered messages to subscribers, runs waiting tasks, and resets the turn's CPU budget."""
        self.turn += 1
        if self._started_at is None:
            self._started_at = self.backend.time()
        if self.users.is_stale:
            self.renew_rights()
            self.settings.follow(self.backend.view.settings)
        if self.fanout.holds_run:
            self.fanout.spill()
        if self.fanout.first_out is not None:
            self._count_delivery(*self.fanout.first_out)
        if self.backpressure.waiting:
            self.backpressure.wake()
        queue = self.queue
        if queue.new or queue.preempted:
            has_work_left = queue.run()
            if has_work_left:
                self.ask_for_turn()
        queue.left = limits.TURN_BUDGET_US  # the next turn's input is charged to this budget
        self.fanout.pattern_room = limits.PATTERN_BYTES_PER_TURN

    def _count_delivery(self, channel: bytes, first: MessageId) -> None:
        """Records the delivery latency of one message.

        A message ID contains the time at which the shard's leader proposed the message, which serves as the start time.
        """
        self.fanout.first_out = None
        late_ms = self.backend.time_ms(self.backend.shard_of(channel)) - first.ms
        self.counters.deliveries.observe(max(0, late_ms) * 1000)

    def flush(self) -> None:
        """Writes all replies, and the messages of a limited number of subscribers. The rest follow in the next turn.

        Afterwards, if the clients together hold too much memory, some of them are disconnected.
        """
        if self.hung_up.sessions:
            self.hung_up.settle()
        connections = self.connections
        while connections.replied:
            self._write_some(of_receivers=False)
        if connections.receivers:
            visits = size = 0  # a subscriber with a backlog is written to repeatedly, one bounded piece at a time
            while connections.receivers and visits < limits.RECEIVERS_PER_TURN:
                visits += connections.receivers
                size += self._write_some(of_receivers=True)
                if size > limits.RECEIVERS_BYTES_PER_TURN:
                    break
            if connections.receivers or connections.replied:
                self.ask_for_turn()
        if connections.backlog_bytes or self.client_memory.shared_output.bytes:
            sessions = chain(self.by_id.values(), self.web_clients.values())
            self.client_memory.limit_shared(sessions, self.backend.time())
        if self.client_memory.bytes:
            for session in self.client_memory.settle(self.backend.time()):
                error = PIPELINE_TOO_LARGE if session.has_waiting_input else CLIENTS_MEMORY_FULL
                session.refuse(CLIENTS_MEMORY, error)

    def _write_some(self, of_receivers: bool) -> int:
        """Writes the output of one group of connections that have replies or, with `of_receivers`, that have
        messages. Returns the number of bytes.
        """
        outputs, pieces, size, closing = self.connections.take_output(of_receivers)
        self.write_each(outputs, pieces)
        self.counters.bytes_written += size
        for subscriber in closing:
            if subscriber.close_after_flush and not subscriber.is_closed:
                subscriber.output.close()
        return size

    # --- questions from other nodes, and replaced state ---------------------------------------------------------------

    def answer(self, question: bytes, reply: Callable[[bytes], None]) -> None:
        """Answers another node's question, in this turn or a later turn. An undecodable question is answered
        with b"".
        """
        self.queue.add(self.gateways.run(self._answer(question, reply)))

    def ask_cluster(self, question: bytes, done: Callable[[list[bytes]], None]) -> None:
        """Asks all reachable nodes a question, and passes their answers to `done`, with this node's answer first."""

        def ask_others(own: bytes) -> None:
            self.backend.ask_peers(question, lambda others: done([own, *others]))

        self.answer(question, ask_others)
        self.ask_for_turn()

    def ask_node(self, question: bytes, done: Callable[[list[bytes]], None]) -> None:
        """Asks this node a question or, in a gateway, the upstream node. That answer, if any, comes first in
        the list.
        """
        self.answer(question, lambda own: done([own]))
        self.ask_for_turn()

    def ask_all(self, report_name: str, given: Mapping[str, str], done: Callable[[list[NodeReport]], None]) -> None:
        """Asks all reachable nodes for a named report (core/delivery/reports.py), and passes the reports to `done`."""
        question = cluster_query.encode(cluster_query.About(report_name, dict(given)))
        self.ask_cluster(question, lambda answers: done(cluster_query.decode_answers(answers, NodeReport)))

    def ask_this(self, report_name: str, given: Mapping[str, str], done: Callable[[list[NodeReport]], None]) -> None:
        """Asks only this node for a named report, and passes the report to `done`."""
        question = cluster_query.encode(cluster_query.About(report_name, dict(given)))
        self.answer(question, lambda own: done(cluster_query.decode_answers([own], NodeReport)))

    def _answer(self, question: bytes, reply: Callable[[bytes], None]) -> Task[None]:
        answer = yield from cluster_query.answer_bytes(self, question)
        reply(answer)
        yield 5

    def on_state_replaced(self, shard: int, missed: Mapping[bytes, MessageId]) -> None:
        """Updates permissions, settings, subscribers and blocked readers after a snapshot was installed.

        The snapshot contains messages that were never fanned out on this node. For each affected channel, `missed`
        holds the ID after which those messages begin.
        """
        self.renew_rights()
        self.settings.follow(self.backend.view.settings)
        self.on_missed(missed)
        self.blocked.wake_all()
        self.durable.on_state_replaced()
        if self.applied.web_clients is not None:
            self.applied.web_clients.on_state_replaced(shard)
        self.ask_for_turn()

    def on_missed(self, missed: Mapping[bytes, MessageId]) -> None:
        """Makes the subscribers of each channel in `missed` read the messages after the given ID from history."""
        self.fanout.spill()
        for key, members in self.fanout.receiving([name for name in missed if name != GAP_CHANNEL]):
            for session in members:
                if not session.is_closed:
                    session.need_catch_up().fall_behind(key, missed[key[1]])
                    session.want_turn()

    def on_channels_forgotten(self, shard: int, after: MessageId, until: MessageId) -> list[bytes]:
        """Reports a gap to all pattern subscribers, because the shard has forgotten the last IDs of some channels.

        Returns the channels of that shard that have subscribers by name.
        """
        self.fanout.spill()
        for pattern, members in self.fanout.receiving_patterns():
            for session in members:
                session.need_catch_up().report_forgotten(pattern, shard, after, until)
                session.want_turn()
        names = dict.fromkeys([*self.fanout.names(shard=False), *self.fanout.names(shard=True)])
        return [name for name in names if self.backend.shard_of(name) == shard]

    def invariants(self) -> None:
        self.fanout.invariants()
        self.blocked.invariants()
        self.client_memory.invariants()
        for session in self.by_id.values():
            assert not session.is_closed
            session.invariants()


def _opening_sequences(sessions: list[Session], inputs: list[list[Command]], rest: _Inputs) -> _Inputs:
    """Returns the inputs whose first commands could start directly, but should form a sequence with their `rest`."""
    found = {}
    for session, commands in zip(sessions, inputs, strict=True):
        direct_count = len(commands) - len(rest.get(session, commands))
        at = 0
        while at < direct_count and type(commands[at]) in FREE:
            at += 1
        if at < direct_count and session.pipeline.opens_sequence(commands[at], commands, at + 1):
            found[session] = commands
    return found


def _without[Sent](some: _Inputs, senders: list[Session], sent: list[Sent]) -> tuple[list[Session], list[Sent]]:
    """Returns the parallel lists `senders` and `sent` without the items of the sessions in `some`."""
    is_kept = [session not in some for session in senders]
    return list(compress(senders, is_kept)), list(compress(sent, is_kept))


def _write_each(outputs: Sequence[Output], pieces: Sequence[bytes]) -> None:
    for output, data in zip(outputs, pieces, strict=True):
        output.write(data)

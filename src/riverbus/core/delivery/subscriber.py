"""The receiving side of a client connection in any protocol, and the state that all subscribers on a node share.

A `Subscriber` is the last stop of a published message before the socket. fanout.py appends each message to the
subscriber's output queue. What happens next depends on how far behind the client is:

1. While the socket is full, messages wait in the queue. Subscribers share the memory of this *backlog*
   (native/src/connections/backlog.rs).
2. Beyond SUBSCRIBER_BACKLOG_BYTES, the subscriber stops queueing messages, and later reads them from the channels'
   retained history (catch_up.py).
3. If the messages are not in the history, a client that has asked for gap notifications receives one. Any other client
   is disconnected (`cut_off`), because its library would show nothing else.

While the process cannot confirm a client's access (core/sessions/access_lease.py), the client's output is *withheld*.
The subscriber then behaves as if its socket were full, and its replies wait too. If the connection ends in this state,
the withheld output is discarded.

The base class is `Connection` from the Rust extension, which holds the output and tracks the commands in flight
(_native_types/connections.pyi). `Session` (core/sessions/session.py) is a subscriber that can also send commands.
"""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial
from itertools import islice
from typing import Protocol

from riverbus import limits
from riverbus._native import Connection, Connections
from riverbus.commands import Command
from riverbus.core.delivery.catch_up import CatchUp
from riverbus.core.delivery.fanout import Fanout
from riverbus.core.delivery.losses import GAP_CHANNEL
from riverbus.core.delivery.reports import Reports
from riverbus.core.delivery.starts import Starts
from riverbus.core.delivery.waiting import BlockedReads
from riverbus.core.journal.journal import Journal, Party, WasSubscribed
from riverbus.core.loop.cold_reads import ColdReads
from riverbus.core.loop.run_queue import RunQueue
from riverbus.core.loop.steps import Task
from riverbus.core.model.counters import HISTORY_UNREADABLE, REPLIES_UNREAD, TOO_MANY_CURSORS, Counters
from riverbus.core.model.known_scripts import KnownScripts
from riverbus.core.ports.interfaces import Backend, Output, ReplyEncoder, RunningFunction
from riverbus.core.ports.results import AppliedEntry, BatchResult
from riverbus.messages import ErrorReply

LAST_WORDS_S = 1.0  # a disconnected client has this long to read its error before the unread output is freed
SUBSCRIPTION_US = {"channel": 10, "pattern": 30, "shard": 10, "bus": 10}  # CPU cost to subscribe or unsubscribe
SPACES = ("channel", "pattern", "shard", "bus")


class Watcher(Protocol):
    """Observes publishes while someone watches a Pusher app (core/pusher/debug_log.py). It is not a subscriber."""

    def on_batch(self, batch: BatchResult) -> None: ...

    def on_entry(self, entry: AppliedEntry) -> None:
        """Records the effects of an applied entry. Called after `on_batch` has been called for each of its batches."""

    def on_ephemeral(self, channel: bytes, kind: int, payloads: Sequence[bytes]) -> None:
        """Records messages with durability `none` that were published on this node or its gateways."""


class Delivery:
    """The state that a node's subscribers share. It tracks which of them have work or output at the end of the turn."""

    def __init__(self, backend: Backend, reads: ColdReads | None = None) -> None:
        self.backend = backend
        self.counters = Counters()
        self.connections = Connections(limits)
        self.connections.subscriber_bytes_max = limits.SUBSCRIBER_BACKLOG_BYTES
        self.queue = RunQueue(reads)
        self.reads = self.queue.reads
        self.blocked = BlockedReads(self.queue, backend)
        self.scripts = KnownScripts(lambda: backend.view.scripts)
        self.reports = Reports(self.reads.report)
        self.journal = Journal()
        self.fanout = Fanout(self.counters, self.blocked, lambda: backend.time())
        self.watcher: Watcher | None = None
        self._is_turn_asked = False

    def stop_scripts(self, functions: bool = False) -> bool:
        """Aborts the scripts or, with `functions`, the functions running here. Returns False if there are none."""
        return False

    def running_function(self) -> RunningFunction | None:
        """Returns the function that has been running longest here, or None if no function is running."""
        return None

    def spawn(self, task: Task[None]) -> None:
        """Adds a task to the run queue, and ensures that a turn follows to run it."""
        self.queue.add(task)
        self.ask_for_turn()

    def ask_for_turn(self) -> None:
        """Requests another turn, because the current turn cannot finish all the work."""
        if not self._is_turn_asked:
            self._is_turn_asked = True
            self.backend.schedule(self.backend.time(), self._on_turn)

    def _on_turn(self) -> None:
        self._is_turn_asked = False


class DurableName(Protocol):
    """A subscriber's durable name, whose cursors outlive the connection (core/delivery/durable/connection.py)."""

    is_ended: bool

    def on_taken(self) -> None: ...

    def forget(self, space: str, name: bytes) -> None: ...

    def on_closed(self) -> None: ...

    def release(self) -> None: ...

    def give_back(self) -> None: ...


class Subscriber(Connection):
    """The half of a connection that receives messages. `registry` is the state shared with the other subscribers."""

    is_counted_at_once = True  # whether other nodes learn of a subscription before the client does
    __slots__ = (
        "_has_close_deadline",
        "_has_task",
        "_party",
        "_withheld_replies",
        "address",
        "backend",
        "catch_up",
        "counters",
        "durable",
        "has_waiting_input",
        "is_cut_off",
        "is_reset",
        "is_resumable",
        "is_socket_full",
        "is_withheld",
        "name",
        "registry",
        "starts",
        "subscribed",
        "unread_bytes",
        "user",
    )
    has_backpressure = False  # if true, unread replies pause the client's commands instead of disconnecting it

    def __init__(self, registry: Delivery, id_: int, output: Output, encoder: ReplyEncoder, address: str) -> None:
        self.registry = registry
        self.backend = registry.backend
        self.counters = registry.counters
        self.attach(registry.connections)
        self.id, self.output, self.encoder = id_, output, encoder
        self.address = address
        self.name = b""
        self.user = "default"
        # For each space and name, the journal's moment at which the subscription began.
        self.subscribed: dict[str, dict[bytes, int]] = {space: {} for space in SPACES}
        self.catch_up: CatchUp | None = None
        self.starts: Starts | None = None
        self.durable: DurableName | None = None
        self.is_resumable = False  # an event that the subscriber's work was waiting for has occurred
        self.is_cut_off = False  # it has missed messages, receives no later ones, and is about to be disconnected
        # If a program closes its socket with unread input, its machine discards that input and resets the connection.
        self.is_reset = False
        self._has_task = self._has_close_deadline = False
        self.unread_bytes = 0  # bytes of replies written since the socket became full
        self.has_waiting_input = False  # the socket's owner holds input that was read ahead or outlived the socket
        self._party: Party | None = None
        self.is_socket_full = self.is_withheld = False  # `is_blocked` is true if either is
        self._withheld_replies: list[bytes] | None = None  # taken from the queue, but not written

    # --- called by the socket's owner ---------------------------------------------------------------------------------

    def take_output(self) -> bytes:
        """Removes and returns the bytes to write now, which may be empty.

        For most connections, `Registry.flush` skips this method and needs only `take`.
        """
        data = self.take()
        if self.durable is not None:
            self.durable.on_taken()
        if self.is_blocked:
            self.unread_bytes += len(data)
            if self.unread_bytes + self.reply_bytes > limits.OUTBOX_REPLIES_BYTES_MAX and not self.has_backpressure:
                self.disconnect(REPLIES_UNREAD)
                return b""
            if self.is_closing and self.has_leftover and not self._has_close_deadline:
                self._has_close_deadline = True  # the client may never read its backlog
                give_up = partial(self.disconnect, REPLIES_UNREAD)
                self.backend.schedule(self.backend.time() + limits.CLOSE_LINGER_S, give_up)
        if self.wants_room:
            self.on_taken()
        if self.is_withheld and data:
            self._withheld_replies = self._withheld_replies or []
            self._withheld_replies.append(data)
            return b""
        return data

    def take_last(self) -> bytes:
        """Removes and returns the output for the last write before the connection is closed."""
        return b"" if self.is_withheld else self.take()

    @property
    def close_after_flush(self) -> bool:
        """True if the socket must be closed after the taken output is written, as after QUIT or a protocol error."""
        return self.is_closing and self.is_settled and not self.has_output

    def on_blocked(self) -> None:
        """Keeps further messages in the backlog, because the socket's buffer has exceeded its high-water mark."""
        self.is_blocked = self.is_socket_full = True

    def on_writable(self) -> None:
        """Resumes delivery, because the socket's buffer has fallen below its low-water mark.

        The caller must ensure that `Registry.end_turn` runs afterwards.
        """
        self.is_socket_full = False
        if not self.is_withheld:
            self.is_blocked = False
            self.unread_bytes = 0
            self.mark_dirty()
            self.want_turn()

    def withhold_output(self) -> None:
        """Writes nothing to the client until `release_output`, not even the output that is already queued."""
        self.is_blocked = self.is_withheld = True

    def release_output(self) -> None:
        """Writes the withheld output and resumes delivery, unless the client is about to be disconnected."""
        if not self.is_withheld or self.is_cut_off or self.is_closed:
            return
        self.is_withheld = False
        if self._withheld_replies is not None:
            data, self._withheld_replies = b"".join(self._withheld_replies), None
            self.counters.bytes_written += len(data)
            self.output.write(data)
        if not self.is_socket_full:
            self.on_writable()

    @property
    def has_withheld_output(self) -> bool:
        return self.is_withheld and (self._withheld_replies is not None or self.reply_bytes > 0 or self.has_output)

    def on_closed(self) -> None:
        """Ends the subscriber after its connection has closed: drops the output and stops all deliveries.

        Subscriptions are removed immediately, unless there are so many that removing them takes several turns.
        """
        if self.durable is not None:
            self.durable.on_closed()
        if self.is_closed:
            return
        if self.registry.journal.is_on:
            self._note_end()
        self.drop_output()
        self._withheld_replies = self.starts = None
        self.on_end()
        if self.catch_up is not None:
            self.catch_up.clear()
        if self.registry.queue.left > 0:
            self.registry.queue.advance(self._leave_channels())
        self.registry.spawn(self._dispose())

    def _note_end(self) -> None:
        # Without a subscription, this object may outlive its socket, and then nothing is known about what was received.
        is_known = self.is_subscriber or (self._party is not None and self.output.acknowledged_bytes() > 0)
        party = self.party
        if is_known:
            party.unconfirmed = self.unconfirmed_messages()
        party.ended = self.registry.journal.moment
        self.registry.journal.note(party)

    def subscribe(self, space: str, name: bytes) -> None:
        if name not in self.subscribed[space]:
            self.registry.fanout.subscribe(space, name, self, self.is_counted_at_once)
            self.subscribed[space][name] = self.registry.journal.moment

    def unsubscribe(self, space: str, name: bytes) -> None:
        if name in self.subscribed[space]:
            self.registry.fanout.unsubscribe(space, name, self, self.is_counted_at_once)
            self._note_left(space, name, self.subscribed[space].pop(name))
            if self.durable is not None and not self.durable.is_ended:
                self.durable.forget(space, name)

    def _note_left(self, space: str, name: bytes, since: int) -> None:
        if (journal := self.registry.journal).is_on:
            party = self.party
            until = journal.moment if party.ended is None else party.ended
            journal.note(WasSubscribed(party, space, name, since, until))

    def write_with(self, encoder: ReplyEncoder) -> None:
        """Switches the subscriber and all of its subscriptions to another encoder."""
        fanout = self.registry.fanout
        fanout.spill()
        if self.is_closed:
            return
        held = [(space, name) for space, names in self.subscribed.items() for name in names]
        for space, name in held:
            fanout.unsubscribe(space, name, self, self.is_counted_at_once)
        self.encoder = encoder
        for space, name in held:
            fanout.subscribe(space, name, self, self.is_counted_at_once)

    def unsubscribe_all(self) -> bool:
        """Ends subscriptions without confirming them. Returns False if some remain, because the work per call is
        limited.

        The cursors of a durable name are kept, as if the client had disconnected.
        """
        self.registry.fanout.spill()
        if self.is_closed:  # a closed subscriber leaves its channels through `on_closed`
            return True
        if self.durable is not None:
            self.durable.on_closed()
        for space, held in self.subscribed.items():
            names = set(islice(held, 1 + limits.QUANTUM_US // SUBSCRIPTION_US[space]))
            for name in names:
                self.unsubscribe(space, name)
            self.registry.queue.spend(len(names) * SUBSCRIPTION_US[space])
            if self.catch_up is not None:
                self.catch_up.forget(space, names)
        return not self.is_subscriber

    def _leave_channels(self) -> Task[None]:
        for space, names in self.subscribed.items():
            while names:
                name, since = names.popitem()
                self.registry.fanout.unsubscribe(space, name, self, self.is_counted_at_once)
                self._note_left(space, name, since)
                yield SUBSCRIPTION_US[space]

    def _dispose(self) -> Task[None]:
        yield from self._leave_channels()
        self.release()

    def release(self) -> None:
        """Breaks a closed subscriber's reference cycles, which are never garbage collected (runtime/collector.py)."""
        if self.durable is not None:
            self.durable.release()
        self.catch_up = self.durable = None

    def disconnect(self, reason: str) -> None:
        """Disconnects the client immediately, and counts the drop reason (core/model/counters.py)."""
        if not self.is_closed:
            self.count_drop(reason)
            self.abort()

    def abort(self) -> None:
        """Ends the connection without counting a reason, because the client has left or its proxy has counted one."""
        if not self.is_closed:
            self.on_closed()
            self.output.abort()

    def refuse(self, reason: str, last_words: ErrorReply) -> None:
        """Disconnects the client, first sending the error `last_words` if the client is likely to read it.

        That is the case if the client is still reading, or will read once it has finished sending.
        """
        if self.is_blocked and not self.has_waiting_input:
            self.disconnect(reason)
            return
        self.count_drop(reason)
        self.on_closed()
        self.output.write(self.encoder.encode(last_words))
        self.output.close()
        self.backend.schedule(self.backend.time() + LAST_WORDS_S, self.output.abort)

    def wants_gaps(self, space: str) -> bool:
        """True if the client has asked for gap notifications about its subscriptions in this space."""
        is_listening = any(GAP_CHANNEL in names for names in self.subscribed.values())
        return space == "bus" or self.durable is not None or is_listening

    def cut_off(self, reason: str) -> None:
        """Stops all deliveries because the client has missed messages, and disconnects it before the turn ends.

        Unlike `disconnect`, this method changes no subscription, so it may be called in the middle of a delivery.
        """
        if not self.is_closed and not self.is_cut_off:
            self.count_drop(reason)
            self.is_cut_off = True
            self.need_catch_up()
            self.want_turn()

    def close_without_backlog(self) -> None:
        """Closes the connection after one last write, and discards the messages that do not fit into that write."""
        data = self.take_last() + self.farewell()
        self.on_closed()
        if data:
            self.output.write(data)
        self.output.close()

    def on_unreadable(self, error: ErrorReply) -> None:
        """Disconnects the client with this error, because history that the client needs cannot be read.

        Continuing would leave a silent gap in the messages. The client can resume on another node.
        """
        if not self.is_closed:
            self.refuse(HISTORY_UNREADABLE, error)

    def refusal_of(self, command: Command) -> ErrorReply | None:
        """Returns an error if the client has lost the permission for the command.

        This base version always returns None, because only a `Session` has permissions that can change.
        """
        return None

    def count_drop(self, reason: str) -> None:
        """Records that the client is being disconnected for this reason. Only a connection's first reason counts."""
        if not self.party.why:
            self.counters.drop(reason, self.label)
            self.party.why = reason

    # --- the end of a turn --------------------------------------------------------------------------------------------

    def want_resume(self) -> None:
        """Asks the run queue to call `resume`."""
        self.is_resumable = True
        if not self._has_task and not self.is_closed:
            self._has_task = True
            self.registry.queue.add(self._run())

    def _run(self) -> Task[None]:
        """Calls `resume` for as long as the subscriber has work that can proceed.

        A connection has at most one task, however much work it has, so that it cannot crowd out other connections.
        """
        while self.is_resumable and not self.is_closed:
            self.is_resumable = False
            try:
                self.resume()
            except OSError as error:
                self.on_unreadable(self.registry.reads.report(error))
            if self.is_resumable:
                yield max(0, self.registry.queue.left)  # use up the turn, so that the output is written first
        self._has_task = False

    def want_turn(self) -> None:
        """Asks the run queue to call `resume`, and ensures that a turn follows."""
        if not self.is_closed:
            self.want_resume()
            self.registry.ask_for_turn()

    def resume(self) -> None:
        """Continues the client's postponed requests, and sends missed history unless the socket is full.

        A client that was cut off, or that lags in too many channels, is disconnected.
        """
        if self.is_cut_off and not self.is_closed:
            self.close_without_backlog()
        if self.starts is not None:
            self._confirm(self.starts)
        if not self.is_closed:
            self.go_on()
        if self.catch_up is not None and self.catch_up.is_overfull:
            self.disconnect(TOO_MANY_CURSORS)
        if not self.is_closed:
            self.mark_dirty()
            if self.catch_up is not None:
                self.catch_up.pause() if self.is_blocked else self._serve(self.catch_up)

    def _confirm(self, starts: Starts) -> None:
        """Confirms the subscriptions that have started."""
        starts.confirm()
        if not starts:
            self.starts = None
            self.is_lagging = self.catch_up is not None  # `_serve` clears it if there is nothing to read

    def _serve(self, catch_up: CatchUp) -> None:
        """Sends the client a bounded part of the history that it missed, and clears `is_lagging` if nothing is left."""
        if catch_up.has_work and self.has_leftover:
            self.want_turn()  # the backlog is written first
        elif catch_up.has_work and not self.is_holding and not self.is_closing:
            self.registry.fanout.spill()
            may_go_on = catch_up.serve()
            self.registry.queue.spend(600)
            if may_go_on and catch_up.has_work:
                self.want_turn()
        if catch_up.is_empty and not self.is_cut_off and self.starts is None:
            self.is_lagging = False

    def need_catch_up(self) -> CatchUp:
        """Marks the subscriber as lagging, and returns its `CatchUp`, through which deliveries pass from now on."""
        if self.catch_up is None:
            self.catch_up = CatchUp(self)
        self.is_lagging = True
        return self.catch_up

    def need_starts(self) -> Starts:
        """Marks the subscriber as lagging, and returns its `Starts`, which filters deliveries from now on."""
        if self.starts is None:
            self.starts = Starts(self)
        self.is_lagging = True
        return self.starts

    # --- state --------------------------------------------------------------------------------------------------------

    @property
    def subscription_count(self) -> int:
        """The subscription count that confirmations report: channels, patterns and BUS.SUBSCRIBE subscriptions.

        Shard channels are counted separately.
        """
        return len(self.subscribed["channel"]) + len(self.subscribed["pattern"]) + len(self.subscribed["bus"])

    @property
    def is_subscriber(self) -> bool:
        return any(self.subscribed.values())

    @property
    def label(self) -> str:
        """The client's name and address, for log messages."""
        name = f"{self.name.decode(errors='replace')} at " if self.name else ""
        return f"{name}{self.address}"

    @property
    def party(self) -> Party:
        """The subscriber's record in the journal for `riverbus explain`."""
        if self._party is None:
            self._party = Party(self.id, False, self.address)
        self._party.name, self._party.user = self.name.decode(errors="backslashreplace"), self.user
        return self._party

    @property
    def unconfirmed_bytes(self) -> int:
        """The bytes of output, sent or not, that the client's machine is not known to have received."""
        under_way = max(0, self.taken_bytes - self.output.acknowledged_bytes())
        return under_way + self.output_bytes

    @property
    def behind_s(self) -> float:
        """The time for which the oldest message that the client's machine has not acknowledged has been queued."""
        unconfirmed = self.unconfirmed_messages()
        return 0.0 if unconfirmed is None else self.backend.time() - unconfirmed[0]

    @property
    def is_late(self) -> bool:
        """True if the client has yet to receive messages from the history, or messages that were queued long ago."""
        return (self.catch_up is not None and self.catch_up.has_work) or self.behind_s >= limits.BEHIND_REPORTED_S

    @property
    def manner(self) -> tuple[str, float]:
        """The name of the client's library, and the client's idle time in seconds."""
        return "", 0.0

    @property
    def held_bytes(self) -> int:
        """The approximate memory that the node holds for this client, excluding subscriptions and shared output."""
        withheld_bytes = 0 if self._withheld_replies is None else sum(map(len, self._withheld_replies))
        return self.reply_bytes + withheld_bytes + self.output.held_bytes()

    @property
    def is_writing(self) -> bool:
        """True while a write is in flight, so that its outcome is not known yet."""
        return False

    @property
    def is_done(self) -> bool:
        """True if everything that the client has sent has been executed."""
        return True

    @property
    def is_unfinished(self) -> bool:
        """True if the subscriber can free memory only by continuing its work."""
        return False

    # --- hooks for protocol subclasses --------------------------------------------------------------------------------

    def go_on(self) -> None:
        """Lets a subclass continue the client's postponed requests during `resume`."""

    def on_taken(self) -> None:
        """Lets a subclass that set `wants_room` produce more output, after the previous output was taken for the
        socket.
        """

    def finish(self) -> None:
        """Closes the connection once the client has received its replies.

        Call it when the client has stopped sending and `is_done` is true.
        """

    def farewell(self) -> bytes:
        """Returns the last output of a client that loses its backlog. A Redis client receives none, as in Redis."""
        return b""

    def on_end(self) -> None:
        """Frees the protocol's state for a subscriber whose connection has closed."""

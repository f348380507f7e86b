"""The state of one connected Redis client: its user, protocol version, transaction and subscriptions.

A session does no I/O and never blocks, so that the same code runs on real and simulated sockets. The owner of the
socket passes in commands and collects the output. The owner also calls `on_blocked` and `on_writable` to report whether
the socket accepts more data.

The session delegates most of its work. pipeline.py decides when each command starts, `handlers/` executes the commands,
and the base class `Subscriber` (core/delivery/subscriber.py) receives published messages.

After `on_closed`, only the commands that are still in flight refer to the session.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING

from riverbus._native import ReadBase
from riverbus.commands import (
    FACTS,
    BusSubscribe,
    Command,
    Monitor,
    Order,
    Publish,
    Subscribe,
    Transaction,
    name_of,
    without_database,
)
from riverbus.core.access.rules import User
from riverbus.core.delivery.replies import PendingReply
from riverbus.core.delivery.subscriber import Subscriber
from riverbus.core.model.counters import NODE_STOPPING, USER_REVOKED
from riverbus.core.sessions import stored_rights
from riverbus.core.sessions.pipeline import Pipeline
from riverbus.core.sessions.tracking import Tracking
from riverbus.core.sessions.transaction import QueuedTransaction
from riverbus.messages import NULL_ARRAY, ErrorReply, Push, Reply

if TYPE_CHECKING:
    from riverbus.core.access.rights import Denial, Rights
    from riverbus.core.delivery.durable.connection import DurableConnection
    from riverbus.core.delivery.waiting import RemoteClient, Waiting
    from riverbus.core.ports.interfaces import Output, ReplyEncoder
    from riverbus.core.sessions.registry import Registry

DELETED = -1  # the `user_created` of a session whose user is gone. It never matches a later user with the same name


class Session(Subscriber):
    """One connected Redis client, with its user, protocol, transaction and pipeline.

    `Registry.open` creates sessions. The socket's owner calls the methods from `handle` to `on_end`, and the core calls
    the other methods.
    """

    __slots__ = (
        "_encoders",
        "awaits_lease",
        "blocked_read",
        "database",
        "flags",
        "is_authenticated",
        "is_watch_refused",
        "library",
        "local_address",
        "moving_endpoint",
        "opened_at",
        "pipeline",
        "protocol",
        "rights",
        "tracking",
        "transaction",
        "user_created",
        "user_version",
        "watched",
        "watched_bytes",
    )
    has_backpressure = True
    is_proxy = False  # true if the session runs commands on behalf of a gateway's client (core/feeds/proxies.py)
    may_be_direct = True  # if False, every command must pass through `handle`
    registry: Registry
    durable: DurableConnection | None

    def __init__(
        self,
        registry: Registry,
        id_: int,
        output: Output,
        encoders: tuple[ReplyEncoder, ReplyEncoder],
        address: str,
        local_address: str,
        now: float,
    ) -> None:
        super().__init__(registry, id_, output, encoders[0], address)
        self.local_address = local_address
        self.opened_at = self.active_at = now
        self.last_command = ""
        self.library: dict[str, bytes] = {}  # lib-name and lib-ver from CLIENT SETINFO
        self.blocked_read: Waiting | None = None  # the blocking command that is waiting, if any
        self.tracking: Tracking | None = None
        self._encoders = encoders
        self.pipeline = Pipeline(self)
        self.forget_client()

    def forget_client(self) -> None:
        """Resets the session to the state of a new connection, as RESET does. The ID, addresses and library are kept.

        The session must have no subscriptions.
        """
        self.registry.monitors.remove(self)
        self.protocol = 2
        self.encoder = self._encoders[0]
        self.name = b""
        self.database = 0
        self.is_authenticated = self.registry.users.is_open()
        self.take_user("default")
        self.transaction: QueuedTransaction | None = None
        self.unwatch()
        self.watched_bytes = 0  # approximate memory of `watched`; valid only while keys are watched
        self.moving_endpoint: str | None = None  # set by CLIENT MAINT_NOTIFICATIONS to request notice of a shutdown
        self.flags: set[str] = set()  # e: CLIENT NO-EVICT, T: CLIENT NO-TOUCH, r: READONLY
        self.track(None)
        self.pipeline.reply_mode = "on"
        self.pipeline.update_ordinary()

    def unwatch(self) -> None:
        self.watched: dict[bytes, int] = {}  # the version of each key at the time of WATCH
        self.is_watch_refused = False  # EXEC must abort, since it may have been sent before the client saw the error
        self.registry.watch_turns.end(self)

    def track(self, mode: str | None) -> None:
        """Enables CLIENT TRACKING in the given mode, or disables it for None. Previously tracked keys are forgotten."""
        if self.tracking is not None:
            self.tracking.clear()
        self.tracking = None if mode is None else Tracking(self, self.registry.blocked, mode)
        self.pipeline.update_direct()

    # --- called by the socket's owner ---------------------------------------------------------------------------------

    def handle(self, commands: Sequence[Command]) -> None:
        """Executes commands in order, through the pipeline. `Registry.receive` is the faster path for many sessions."""
        if commands and not self.is_closed:
            self.active_at = self.backend.time()
            if self.registry.monitors.are_on:
                commands = self.registry.monitors.show(self, self.database, commands)
            self.pipeline.handle(commands)

    @property
    def wants_read(self) -> bool:
        """True if the socket should be read. An unauthenticated client must first read all of its replies."""
        if self.is_held_back:
            return False
        return self.pipeline.has_room() if self.is_authenticated else self.pipeline.is_idle and not self.is_blocked

    def go_on(self) -> None:
        self.pipeline.resume()

    def on_taken(self) -> None:
        self.pipeline.on_taken()

    def on_answered(self) -> None:
        """Resumes the commands that were waiting for an earlier command's reply.

        The Rust extension calls this method when plain writes complete, unless the session `is_direct` and is not
        lagging.
        """
        self.mark_dirty()
        self.pipeline.on_answered()

    def on_end(self) -> None:
        if self.blocked_read is not None:
            self.blocked_read.give_up()
        self.track(None)
        self.pipeline.clear()
        self.transaction = None
        self.registry.watch_turns.end(self)
        self.registry.monitors.remove(self)
        self.registry.forget(self)
        self.registry.client_memory.forget(self)

    def release(self) -> None:
        super().release()
        self.pipeline.release()
        del self.pipeline

    # --- user and permissions -----------------------------------------------------------------------------------------

    def log_in(self, name: str) -> None:
        self.take_user(name)
        self.is_authenticated = True
        self.pipeline.update_ordinary()

    def take_user(self, name: str) -> None:
        users = self.registry.users
        user = users.get(name) or User(name)
        self.user = name
        self.user_created = user.created
        self.user_version = user.version
        self.rights: Rights | None = users.rights_of(user)  # None allows everything
        self.awaits_lease = self.registry.stored_users.lacks_lease(name)  # before its next command
        self.registry.by_user = {}

    def renew_rights(self, is_forced: bool = False) -> None:
        self.follow_user(self.registry.users.get(self.user), is_forced)

    def follow_user(self, user: User | None, is_forced: bool = False) -> None:
        """Applies the permissions of the session's changed user, or removes all permissions if `user` is None.

        The connection is closed if the user was deleted, or may no longer receive what the client listens to. A
        subscriber's connection is also closed if a snapshot skipped versions of the user, because a skipped version may
        have lacked that permission. Withheld output cannot be checked again, so any change closes its connection.
        """
        if self.is_closed:
            return
        if user is None or user.created != self.user_created:
            self._take_rights(self.registry.users.rights_of(User(self.user)))
            self.user_created = DELETED
            self._revoke()
            return
        has_skipped = user.version > self.user_version + 1
        self.user_version = user.version
        rights = self.registry.users.rights_of(user)
        if rights is self.rights and not (is_forced or has_skipped):
            return
        has_unjudged_output = self.has_withheld_output and (has_skipped or rights is not self.rights)
        self._take_rights(rights)
        may_listen = rights is None or self._may_listen(rights)
        if has_unjudged_output or (has_skipped and self.is_subscriber) or not may_listen:
            self._revoke()
        else:
            self._judge_unanswered()

    def _take_rights(self, rights: Rights | None) -> None:
        if self.tracking is not None and rights is not self.rights:
            self.tracking.forget_all()  # later invalidations would reveal changes to keys that are now forbidden
        self.rights = rights
        self.rights_changed_at = self.backend.time()
        self.pipeline.update_ordinary()

    def refusal_of(self, command: Command) -> ErrorReply | None:
        """Returns an error if the user has lost the permission for a write that is not in the log yet, or else None.

        A transaction that has already begun in another shard is allowed to finish.
        """
        if isinstance(command, Transaction):
            refusals = () if command.ignores_memory else map(self.refusal_of, command.commands)
            return next(filter(None, refusals), None)
        if self.rights is None or not name_of(command):
            return None
        denial = self.rights.denial(without_database(command))
        if denial is None:
            try:
                return stored_rights.refusal_of(self, command)
            except OSError as error:
                return self.registry.reads.report(error)
        self.on_denied(denial, "toplevel")
        return denial.reply(self.user)

    def _may_listen(self, rights: Rights) -> bool:
        """True if these permissions allow all of the client's subscriptions, and MONITOR if the client uses it."""
        if self in self.registry.monitors and rights.denial(Monitor()) is not None:
            return False
        return all(rights.may_hear(space, name) for space, names in self.subscribed.items() for name in names)

    def _judge_unanswered(self) -> None:
        """Rejects the commands in flight that the user's new permissions forbid.

        A command that is waiting for a read index, the disk or new data could reveal data written after the change.
        Reads and blocking commands are therefore rejected even though they have started. Submitted writes are checked
        by their route instead (core/consensus/route.py).
        """
        if (rights := self.rights) is None:
            return
        self.registry.unbatch()
        if isinstance(self.blocked_read, ReadBase):
            self.pipeline.adopt(self.blocked_read)
        for pending, command, is_alone in self.pipeline.unanswered():
            is_subscribing = isinstance(command, Subscribe | BusSubscribe)
            may_show = is_subscribing or pending.order is Order.READ or (is_alone and pending.order is Order.WRITE)
            if not may_show or (denial := rights.denial(without_database(command))) is None:
                continue
            if is_subscribing:
                self.disconnect(USER_REVOKED)
                return
            self.on_denied(denial, "toplevel")
            pending.refusal = denial.reply(self.user)
            if is_alone and self.blocked_read is not None:
                self.blocked_read.unblock(pending.refusal)

    def _revoke(self) -> None:
        """Closes the connection of a client that has lost a permission. Commands in flight are still answered."""
        if self.is_blocked or self.blocked_read is not None or not self.unsubscribe_all():
            self.disconnect(USER_REVOKED)
        elif not self.is_closed:
            self.registry.monitors.remove(self)
            self.close_when_answered(USER_REVOKED)
            self._judge_unanswered()

    def on_denied(self, denial: Denial, context: str) -> None:
        self.note_refusal(denial.reason, context, denial.object, self.user)

    def note_refusal(self, reason: str, context: str, what: bytes, user: str) -> None:
        """Records a denied command or login for ACL LOG."""
        now = self.backend.time()
        wall_ms = self.backend.wall_ms()
        line = client_line(self, self.last_command)
        self.registry.users.log.add(reason, context, what, user, line, now, wall_ms)

    def note_error(self, command: Command, error: ErrorReply) -> None:
        """Records an error in the journal for `riverbus explain`, if the command concerns channels."""
        journal = self.registry.journal
        if journal.is_on:
            _, channels, patterns = FACTS[type(command)].subjects_of(command)
            names = (*channels, *patterns)
            count = 1
            if isinstance(command, Publish):  # XADD's stream is a key for ACLs, so `subjects_of` does not list it
                names = (command.channel,)
                count = len(command.payloads)
            journal.refuse(self.id, name_of(command), names, error.text, count)

    def unsubscribe_all(self) -> bool:
        is_done = super().unsubscribe_all()
        self.pipeline.update_ordinary()
        return is_done

    # --- state ------------------------------------------------------------------------------------------------------

    @property
    def is_done(self) -> bool:
        """True if all of the client's commands have been executed.

        Also true if the client is only waiting for a message or for a leader, because it can retry on another node.
        """
        if self.blocked_read is not None:
            return True
        has_work = self.is_writing or self.has_waiting_input
        return self.pipeline.is_idle and not (has_work and self.backend.topology().is_led)

    @property
    def is_pinned(self) -> bool:
        """True if a gateway must run all of this client's commands on the upstream node, which holds state for it."""
        return False

    @property
    def remote(self) -> RemoteClient | None:
        """The gateway client for which this session is a proxy, or None if the session is not a proxy."""
        return None

    @property
    def is_waiting(self) -> bool:
        """True while a blocking command is waiting."""
        return self.blocked_read is not None

    @property
    def is_only_waiting(self) -> bool:
        """True while a blocking command waits without being about to consume data, and all earlier ones are
        answered.
        """
        return self.blocked_read is not None and not self.blocked_read.is_asking and self.commands_in_flight <= 1

    @property
    def has_unanswered(self) -> bool:
        """True if the session has received a command that is not answered yet."""
        return not self.is_settled or self.pipeline.has_backlog

    @property
    def held_bytes(self) -> int:
        """The approximate memory that the node holds for this client, excluding subscriptions."""
        queued = 0 if self.transaction is None else self.transaction.held_bytes
        if self.watched:
            queued += self.watched_bytes
        if self.tracking is not None:
            queued += self.tracking.held_bytes
        return queued + self.pipeline.held_bytes + super().held_bytes

    @property
    def is_awaiting(self) -> bool:
        """True while the client is subscribed or is waiting for a reply."""
        return self.is_subscriber or not self.is_settled

    @property
    def manner(self) -> tuple[str, float]:
        """The name and version of the client's library, and the client's idle time in seconds."""
        return " ".join([part.decode("utf-8", "replace") for part in self.library.values()]), self.idle_s

    @property
    def idle_s(self) -> float:
        """The seconds since the last command, or since the client connected."""
        return self.backend.time() - self.active_at

    @property
    def is_writing(self) -> bool:
        """True while a write is in flight, so that its outcome is not known yet."""
        return self.writes_in_flight > 0 or self.pipeline.execution is not None or self.pipeline.sequence is not None

    @property
    def is_unfinished(self) -> bool:
        """True if the session can free memory only by continuing.

        That is the case if the client is partway through a command or a transaction, or a reply is partly built.
        """
        pipeline = self.pipeline
        return self.transaction is not None or ((pipeline.is_idle or self.wants_room) and not self.is_blocked)

    def use_protocol(self, version: int) -> None:
        """Switches the connection to RESP2 or RESP3, as requested by HELLO."""
        if version != self.protocol:
            if self.tracking is not None:
                self.tracking.clear()  # RESP2 cannot push invalidations
            self.write_with(self._encoders[version - 2])
            self.protocol = version
            self.pipeline.update_ordinary()

    def count_reply(self, pending: PendingReply, reply: Reply) -> None:
        """Records the latency and any error of an answered command, and adds a slow command to SLOWLOG.

        Errors within a batch of writes are counted by writing.py instead.
        """
        usec = (self.backend.time() - pending.began) * 1e6
        self.counters.latencies[pending.name].observe(usec, pending.count)
        slow_usec = self.registry.settings.slow_usec
        if 0 <= slow_usec <= usec and pending.asked is not None:
            logs_each_write = slow_usec == 0 and pending.count > 1
            logged = pending.writes if pending.writes and logs_each_write else (pending.asked,)
            for command in logged:
                self.registry.slowlog.add(command, usec, self)
        if type(reply) is ErrorReply:
            self.counters.count_failure(pending.name, reply)

    def move(self, seconds: int, endpoint: str | None) -> None:
        """Tells a client that requested notifications to move to `endpoint` within `seconds`, because this node stops.

        An `endpoint` of None means the address that the client already uses. If that is a load balancer, reconnecting
        leads to another node.
        """
        if self.moving_endpoint is not None and self.protocol == 3 and not self.is_closing:
            self.moving_endpoint = None
            number = self.backend.wall_ms() // 1000  # clients ignore a notification number that they have seen before
            self.add_reply(self.encoder.encode(Push(("MOVING", number, seconds, endpoint))))

    def let_go(self) -> None:
        """Closes the connection once all commands are answered, because the node is shutting down.

        A blocked read ends as if it had timed out. The connection stays open while commands are waiting to start or a
        transaction is open.
        """
        if self.blocked_read is not None:
            self.blocked_read.unblock(NULL_ARRAY)
        if self.pipeline.sequence is not None:  # some of the sequence's commands may still return to the backlog
            self.pipeline.sequence.is_last = True
        elif not self.pipeline.has_backlog and self.transaction is None and not self.is_closing:
            self.close_when_answered(NODE_STOPPING)

    def stop(self) -> None:
        """Starts no more commands, and closes the connection after answering the commands that have started.

        A command that is only waiting for data has had no effect, and receives no reply. A command may begin waiting
        later, so call this method repeatedly until the connection is closed.
        """
        if self.is_only_waiting:
            self.count_drop(NODE_STOPPING)
            self.finish()
        else:
            self.close_when_answered(NODE_STOPPING)

    def finish(self) -> None:
        """Closes the connection of a client that has stopped sending: after the last reply, or at once if it is
        blocked.
        """
        if self.blocked_read is None:
            self.unsubscribe_all()
            self.close_when_answered(None)
        else:
            self.output.write(self.take_output())
            self.on_closed()
            self.output.close()

    def close_when_answered(self, reason: str | None) -> None:
        """Drops the commands that have not started, and closes the connection after the pending replies.

        `reason` is the drop reason. It is None if the client itself ends the connection, as with QUIT.
        """
        if reason is not None and not self.is_closed and not self.is_closing:
            self.count_drop(reason)
        self.pipeline.close()
        self.mark_dirty()

    def invariants(self) -> None:
        self.check_output()
        self.pipeline.invariants()
        if self.durable is not None:
            self.durable.invariants()
        assert not self.is_closed or not self.is_subscriber
        catch_up = self.catch_up
        if catch_up is not None and not self.is_closed:
            catch_up.invariants()
            assert self.is_lagging or (catch_up.is_empty and not self.is_cut_off)


def client_line(session: Session, command: str) -> str:
    """Returns the session's line for CLIENT LIST (https://redis.io/commands/client-list).

    Fields that describe Redis' internal buffers, which Riverbus does not have, are reported as 0.
    """
    now = session.backend.time()
    flags = (
        "O" * (session in session.registry.monitors)
        + "P" * session.is_subscriber
        + "x" * (session.transaction is not None)
        + "b" * (session.blocked_read is not None)
        + "t" * (session.tracking is not None)
        + "".join(flag for flag in "eTr" if flag in session.flags)
    )
    transaction = session.transaction
    subscribed = session.subscribed
    fields = {
        "id": session.id,
        "addr": session.address,
        "laddr": session.local_address,
        "fd": session.id % 2**31,  # clients may parse this field as a C int
        "name": session.name.decode("utf-8", "replace"),
        "age": int(now - session.opened_at),
        "idle": int(now - session.active_at),
        "flags": flags or "N",
        "db": session.database,
        "sub": len(subscribed["channel"]) + len(subscribed["bus"]),
        "psub": len(subscribed["pattern"]),
        "ssub": len(subscribed["shard"]),
        "multi": -1 if transaction is None else transaction.command_count,
        "qbuf": 0,
        "qbuf-free": 0,
        "argv-mem": 0,
        "multi-mem": 0 if transaction is None else transaction.held_bytes,
        "rbs": 0,
        "rbp": 0,
        "obl": 0,
        "oll": 0,
        "omem": session.reply_bytes + session.message_bytes + session.output.unsent_bytes(),
        "tot-mem": session.held_bytes + session.message_bytes,
        "events": "r",
        "cmd": command or "NULL",
        "user": session.user,
        "redir": -1,
        "resp": session.protocol,
        "lib-name": session.library.get("lib-name", b"").decode("utf-8", "replace"),
        "lib-ver": session.library.get("lib-ver", b"").decode("utf-8", "replace"),
    }
    return " ".join(f"{key}={value}" for key, value in fields.items())

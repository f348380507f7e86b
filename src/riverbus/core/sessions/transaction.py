"""MULTI and EXEC: commands gathered, then carried out, and answered by one array when all are resolved.

With a command that changes keys, or with WATCH, EXEC is one operation of one shard's log (`atomic_plan`): all of it or
nothing, with no other client's command in between, and WATCH by the keys' versions. It needs keys of one shard, and is
refused before anything is done otherwise. A command that is not an operation of the log (PING, SUBSCRIBE, DBSIZE, ...)
is carried out behind it, in its place in the array.

A transaction of publishes, subscriptions and reads alone goes over any shards: in EXEC the same orders hold as on a
connection (`Order`): consecutive publishes are in flight together and keep their order; a read waits for the publishes
before it. Nothing else of the connection is carried out meanwhile, and what is delivered to it comes behind the array.
Only an EXEC of a few writes to one shard is like any write: see `names_of_exec`.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Sequence
from typing import TYPE_CHECKING

from riverbus import limits
from riverbus.commands import (
    FACTS,
    Answered,
    Command,
    Eval,
    Exec,
    Order,
    Publish,
    count_of,
    in_database,
    name_of,
    touched_by,
)
from riverbus.core.delivery.outbox import PendingReply, PendingWrite, error_reply
from riverbus.core.refusals import (
    REPLY_TOO_LARGE,
    TRANSACTION_TOO_LARGE,
)
from riverbus.core.sessions.bundles import BUNDLED, PendingBundle, next_of, start_publishes
from riverbus.core.sessions.inflight import InFlight, command_bytes
from riverbus.limits import OUTBOX_REPLIES_BYTES_MAX
from riverbus.messages import (
    BusError,
    Encoded,
    ErrorReply,
    Repeated,
    Reply,
    RunIds,
    Several,
    Status,
    reply_bytes,
)

if TYPE_CHECKING:
    from riverbus.core.sessions.session import Session

_FEW = 64
_QUEUED = Status("QUEUED")
_SAID_BEFORE = Encoded(b"")  # an item of the array whose bytes are those of its bundle


class QueuedTransaction:
    """The commands that MULTI gathers."""

    __slots__ = ("bytes", "command_count", "commands", "is_failed")

    def __init__(self) -> None:
        self.commands: list[Command] = []
        self.command_count = 0  # as the client counts: a Publish noun counts once for each payload
        self.is_failed = False  # something was refused: EXEC will be, too
        self.bytes = 0

    @property
    def held_bytes(self) -> int:
        return self.bytes if self.commands else 0

    def queue(self, command: Command, size: int) -> Reply:
        if type(command) is Answered and not command.command:
            self.is_failed = True  # there is no such command, or not with so many arguments
            return command.reply
        count = count_of(command)
        self.bytes += size
        self.command_count += count
        if _is_too_large(self.command_count, self.bytes):
            self.is_failed = True
            self.commands.clear()
            return TRANSACTION_TOO_LARGE if count == 1 else Several((TRANSACTION_TOO_LARGE,) * count)
        self.commands.append(command)
        return _QUEUED if count == 1 else Several((_QUEUED,) * count)

    def queue_alike(self, session: Session, commands: Sequence[Command], at: int) -> int:
        """If the command before `at` was queued, queues and answers those of its kind behind it. Returns how many.

        It stops before one that `Pipeline` would refuse.
        """
        like, queued, rights = commands[at - 1], self.commands, session.rights
        if type(like) not in BUNDLED or not queued or queued[-1] is not like or session.pipeline.reply_mode != "on":
            return 0
        end, before = at, self.command_count
        while end < len(commands) and type(each := commands[end]) is type(like):
            count, size = self.command_count + count_of(each), self.bytes + command_bytes(each)
            if _is_too_large(count, size) or (rights is not None and rights.denial(each) is not None):
                break
            self.command_count, self.bytes = count, size
            end += 1
        if end > at:
            queued += commands[at:end]
            session.pipeline.answer(Encoded(session.outbox.encoder.encode(_QUEUED) * (self.command_count - before)))
        return end - at


def _is_too_large(command_count: int, size: int) -> bool:
    return command_count > limits.TRANSACTION_COMMANDS_MAX or size > limits.SESSION_INFLIGHT_BYTES_MAX


class Execution:
    """One EXEC under way: owner of its commands' places (`Owner`), which it makes into one array.

    `_known` are the replies of those that were carried out already, as one operation: the commands of `_members`.
    """

    __slots__ = (
        "_command_bytes",
        "_inflight",
        "_items",
        "_known",
        "_members",
        "_places",
        "_queue",
        "_reply_bytes",
        "_session",
        "_whole",
        "is_ready",
    )

    def __init__(self, session: Session, commands: list[Command], command_bytes: int, whole: PendingReply) -> None:
        self._session = session
        self._command_bytes = command_bytes
        self._queue = deque(commands)
        self._whole = whole
        self._items: list[Reply] = []  # None stands in for a reply that is not known yet
        self._places: dict[PendingReply, int] = {}  # the place of each missing reply in `_items`
        self._inflight = InFlight()
        self._reply_bytes = 0
        self.is_ready = True
        self._known: deque[Reply] = deque()
        self._members: deque[bool] = deque()

    @property
    def is_closed(self) -> bool:
        return self._session.is_closed

    @property
    def by(self) -> int:
        return self._session.id

    @property
    def held_bytes(self) -> int:
        return self._command_bytes + self._reply_bytes

    @property
    def room_bytes(self) -> int:
        """The bytes that the rest of the array may take."""
        return limits.OUTBOX_REPLIES_BYTES_MAX - self._reply_bytes

    def advance(self) -> None:
        """Carry out what can be, a bounded part in a turn. Never called in the middle of applying an entry."""
        session = self._session
        while self._queue and self.is_ready and not session.is_closed:
            command = self._queue[0]
            order = FACTS[type(command)].order
            if not self._inflight.may_start(order):
                return
            if order is Order.WRITE and session.pipeline.is_held_back(self._inflight, touched_by(command)):
                return
            if session.registry.steps_left <= 0:
                session.want_turn()
                return
            if type(command) is Publish and self._bundle():
                continue
            self._queue.popleft()
            if self._members and self._members.popleft():
                for _ in range(count_of(command)):
                    self.answer(self._known.popleft())
            else:
                session.pipeline.run_for(self, command)
        self._maybe_finish()

    def _bundle(self) -> bool:
        """Starts the next publishes as a bundle, if they can be one."""
        session = self._session
        if self._members or not session.pipeline.may_bundle or not (commands := next_of(self._queue)):
            return False
        count = start_publishes(session, commands, 0, self, self.expect)
        for _ in range(count):
            self._queue.popleft()
        session.registry.steps_left -= count
        return count > 0

    def go_on_with(self, parts: list[Command]) -> None:
        """The rest of the present command."""
        self._queue.extendleft(reversed(parts))
        self._members.extendleft([False] * len(parts))

    def expect(self, pending: PendingReply) -> None:
        self._inflight.add(pending)
        self._places[pending] = len(self._items)
        self._items.append(None)

    def answer(self, reply: Reply) -> None:
        self._items.append(self._bounded(reply))

    def on_resolved(self, pending: PendingReply, reply: Reply) -> None:
        session = self._session
        if session.is_closed:
            return
        self._inflight.remove(pending)
        session.count_reply(pending, reply)
        reply = self._bounded(reply)
        if type(pending) is PendingBundle:
            reply = Several((reply, *[_SAID_BEFORE if type(reply) is Encoded else reply] * (pending.count - 1)))
        self._items[self._places.pop(pending)] = reply
        if self._queue:
            session.want_resume()
        else:
            self._maybe_finish()

    def _bounded(self, reply: Reply) -> Reply:
        self._reply_bytes += reply_bytes(reply)
        return reply if self._reply_bytes <= limits.OUTBOX_REPLIES_BYTES_MAX else REPLY_TOO_LARGE

    def _maybe_finish(self) -> None:
        if self._queue or not self.is_ready or self._places or self.is_closed:
            return
        self.is_ready = False  # finished: nothing more to advance
        flat: list[Reply] = []
        for item in self._items:
            if isinstance(item, Several):
                flat += item.replies
            elif isinstance(item, Repeated):
                flat += [item.value] * item.times
            elif isinstance(item, RunIds):
                flat += item.to_bytes()
            else:
                flat.append(item)
        self.end(flat)

    def go_on(self, replies: list[Reply], members: list[bool]) -> None:
        """The operation is done. The commands that are not in it are carried out at the end of this turn."""
        self._known = deque(replies)
        self._members = deque(members)
        self.is_ready = True
        self._session.want_resume()

    def on_closed(self) -> None:
        """The connection is gone."""

    def end(self, reply: Reply) -> None:
        self._session.pipeline.execution = None
        self._whole.resolve(reply)


def names_of_exec(session: Session) -> tuple[bytes, ...]:
    """The keys that the queued commands write, if they are few, do nothing else, and are one write of one shard.

    Then EXEC has the order of any write, and others of the connection may be under way beside it.
    """
    queued = session.transaction
    if queued is None or queued.is_failed or session.watched or len(queued.commands) > _FEW:
        return ()
    found: list[bytes] = []
    for command in queued.commands:
        names = touched_by(in_database(command, session.database))
        if not names or FACTS[type(command)].order is not Order.WRITE or type(command) is Publish:
            return ()
        found += names
    return tuple(found) if len(set(map(session.backend.shard_of, found))) == 1 else ()


class PendingExec(PendingWrite, eq=False, kw_only=True):
    """The place of such an EXEC."""

    session: Session
    is_bundle: bool = False  # the operation has one command, which stands for all that were queued

    def written(self, reply: Reply) -> None:
        if self.is_bundle and isinstance(reply, list):
            [reply] = reply
        if not self.session.is_closed:
            self.resolve(checked_array(self.session, reply))


def checked_array(session: Session, reply: Reply) -> Reply:
    """The reply of an operation that has all commands of an EXEC, or why there is none."""
    if not isinstance(reply, list):
        return aborted(reply.text) if isinstance(reply, ErrorReply) else reply
    for one in reply:
        if type(one) is ErrorReply:
            session.counters.count_error(one)
    return reply if reply_bytes(reply) <= OUTBOX_REPLIES_BYTES_MAX else REPLY_TOO_LARGE


class AtomicWrite:
    """An EXEC that is one operation of the log, waiting for it (`Written`)."""

    __slots__ = ("_execution", "_members", "_session", "by")

    def __init__(self, session: Session, execution: Execution, members: list[bool]) -> None:
        self._session = session
        self._execution = execution
        self._members = members
        self.by = session.id

    def written(self, reply: Reply) -> None:
        if self._session.is_closed:
            return
        if isinstance(reply, list) and not all(self._members):
            self._execution.go_on(reply, self._members)
        else:
            self._execution.end(checked_array(self._session, reply))

    def failed(self, error: BusError) -> None:
        if not self._session.is_closed:
            self._execution.end(error_reply(error))

    def is_abandoned(self) -> bool:
        return self._session.is_closed


def exec_refused(session: Session, refusal: str) -> ErrorReply:
    """EXEC itself is refused, in Redis' words: what was queued is forgotten, and no key is watched any more."""
    session.transaction, session.watched = None, {}
    session.pipeline.update_plain()
    return aborted(refusal)


def aborted(refusal: str) -> ErrorReply:
    """The reply of an EXEC of which nothing was done."""
    return ErrorReply(f"EXECABORT Transaction discarded because of: {refusal.removeprefix('ERR ')}")


def judged(session: Session, commands: list[Command]) -> list[Command]:
    """The commands of a transaction, as the user's rights are at EXEC: what was revoked answers why."""
    if session.rights is None:
        return commands
    kept: list[Command] = []
    for command in commands:
        denial = session.rights.denial(command)
        if denial is None:
            kept.append(command)
            continue
        session.on_denied(denial, "multi")
        kept += [Answered(denial.reply_in_exec(), name_of(command))] * count_of(command)
    return kept


def may_write(session: Session, command: Command) -> bool:
    """A script, or the queued commands of an EXEC."""
    queued = session.transaction
    if type(command) is Exec and queued is not None:
        return any(FACTS[type(one)].order is Order.WRITE or may_write(session, one) for one in queued.commands)
    return isinstance(command, Eval) and not command.is_read_only

"""Holds a session's output in order: replies in the order of their commands, and deliveries in between.

A reply that is not known yet has a slot in line (`PendingReply`), and known replies behind it wait in that line too.
A message is delivered into `stream`: the outbox itself, or, while some reply is known and not yet written because
an earlier one is missing, right behind the last such reply. So a publisher that also subscribes sees its own message
after its reply, and a confirmed subscription's messages after the confirmation.

Fan-out writes to `inbox`, which is `stream` for a subscriber that keeps up (one append a subscriber and turn, and no
test in that loop), and its `CatchUp` (core/delivery/catch_up.py) for one that doesn't.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Sequence
from typing import TYPE_CHECKING, Protocol

import msgspec

from riverbus.commands import Command, Order
from riverbus.messages import BusError, ErrorReply, Reply

if TYPE_CHECKING:
    from riverbus.core.delivery.subscriber import Subscriber
    from riverbus.core.ports.interfaces import ReplyEncoder


class _Nowhere(list[bytes]):
    """Where deliveries to a closed connection go."""

    def append(self, data: bytes, /) -> None: ...


_NOWHERE = _Nowhere()


class Inbox(Protocol):
    def append(self, data: bytes, /) -> None: ...


class Owner(Protocol):
    """The owner of a command in line: a session, or the transaction that the session executes."""

    def on_resolved(self, pending: PendingReply, reply: Reply) -> None: ...


class PendingReply(msgspec.Struct, eq=False):
    """A reply slot. `parts` are the bytes written when its turn comes: the reply, then deliveries behind it.

    A struct, as a node makes one for each publish: in a sixth of the time of a class with __init__.
    """

    owner: Owner | None
    order: Order
    count: int = 1  # the number of pipelined commands that it answers
    charge_bytes: int = 0  # the bytes that the commands hold until they are answered
    name: str = ""  # the command's name, for INFO
    asked: Command | None = None  # the command, for SLOWLOG; none if it waits by its nature
    began: float = 0.0
    writes: Sequence[Command] = ()  # all commands of a batch or a transaction
    others: dict[str, int] | None = None  # of a batch: the part of `count` that has other names than `name`
    names: Sequence[bytes] | None = None  # keys and channels, once they are indexed by `InFlight`
    ordinal: int = 0
    parts: list[bytes] | None = None
    reply_bytes: int = 0
    is_filled: bool = False
    is_muted: bool = False
    refusal: ErrorReply | None = None  # the user has lost the right to the command since it began

    def resolve(self, reply: Reply) -> None:
        """Sets the reply. Call it only once."""
        if self.refusal is not None and self.order is Order.READ:
            reply = self.refusal
        owner, self.owner = self.owner, None
        assert owner is not None, "a command was answered twice"
        owner.on_resolved(self, reply)


def error_reply(error: BusError) -> ErrorReply:
    """Turns an error of the bus into a reply. No other function does."""
    return ErrorReply(str(error).replace("\r", " ").replace("\n", " "))


class Outbox:
    """See the header of this file. The outbox belongs to `session`; `encoder` writes its deliveries."""

    __slots__ = (
        "_ordinal",
        "_sink",
        "encoder",
        "held_bytes",
        "inbox",
        "is_dirty",
        "session",
        "stream",
        "unsent",
        "unsent_bytes",
        "waiting",
    )

    def __init__(self, session: Subscriber, encoder: ReplyEncoder) -> None:
        self.session = session
        self.encoder = encoder
        self.unsent: list[bytes] = []  # in its final order
        self.unsent_bytes = 0  # the bytes of the replies in `unsent`
        self.held_bytes = 0  # the bytes of known replies that wait behind an unknown one
        self.stream = self.unsent
        self.inbox: Inbox = self.unsent
        self.is_dirty = False
        self.waiting: deque[PendingReply] = deque()
        self._sink: PendingReply | None = None  # its `parts` are the stream now
        self._ordinal = 0

    @property
    def is_settled(self) -> bool:
        """True when no command waits for its reply."""
        return not self.waiting

    @property
    def is_holding(self) -> bool:
        """True while deliveries would be held behind a reply."""
        return self._sink is not None

    @property
    def reply_bytes(self) -> int:
        return self.unsent_bytes + self.held_bytes

    def add(self, data: bytes) -> None:
        """Adds a reply that is known at once."""
        waiting = self.waiting
        if not waiting:
            self.unsent.append(data)
            self.unsent_bytes += len(data)
            return
        last = waiting[-1]
        if not last.is_filled:
            last = PendingReply(None, Order.FREE)
            last.is_filled = True
            self.reserve(last)
        self.hold_behind(last)
        self.stream.append(data)
        last.reply_bytes += len(data)
        self.held_bytes += len(data)

    def add_ahead(self, data: bytes) -> None:
        """Adds replies that precede all that wait."""
        self.unsent.append(data)
        self.unsent_bytes += len(data)

    def reserve(self, pending: PendingReply) -> None:
        """Gives `pending` the next slot in line."""
        self._ordinal += 1
        pending.ordinal = self._ordinal
        self.waiting.append(pending)

    def hold_behind(self, pending: PendingReply) -> None:
        """From here on nothing is delivered before the reply of `pending`."""
        if pending.parts is None:
            pending.parts = []
        if self._sink is None or pending.ordinal > self._sink.ordinal:
            self._sink = pending
            self._turn_stream(pending.parts)

    def fill(self, pending: PendingReply, data: bytes) -> None:
        """Fills a slot with its reply. Writes that, and all behind it that waited only for this."""
        waiting = self.waiting
        pending.is_filled = True
        if waiting[0] is not pending:
            self.hold_behind(pending)
            assert pending.parts is not None
            pending.parts.insert(0, data)
            pending.reply_bytes = len(data)
            self.held_bytes += len(data)
            return
        self.unsent.append(data)
        self.unsent_bytes += len(data)
        while waiting and waiting[0].is_filled:
            done = waiting.popleft()
            if done.parts is not None:
                self.unsent += done.parts
                self.unsent_bytes += done.reply_bytes
                self.held_bytes -= done.reply_bytes
            if done is self._sink:
                self._sink = None
                self._turn_stream(self.unsent)

    def _turn_stream(self, stream: list[bytes]) -> None:
        if self.inbox is self.stream:
            self.inbox = stream
        self.stream = stream

    def take(self) -> bytes:
        """All that can be written now, as one piece."""
        unsent = self.unsent
        self.unsent_bytes = 0
        if len(unsent) == 1:
            return unsent.pop()  # not joined: subscribers share these bytes
        data = b"".join(unsent)
        unsent.clear()
        return data

    def clear(self) -> None:
        """The connection is gone: drops all output."""
        self.unsent.clear()
        self.waiting.clear()
        self.stream = self.inbox = _NOWHERE
        self.unsent_bytes = self.held_bytes = 0
        self._sink = None

    def invariants(self) -> None:
        waiting = list(self.waiting)
        assert not waiting or not waiting[0].is_filled, "a reply is known and was not written"
        assert [p.ordinal for p in waiting] == sorted(p.ordinal for p in waiting)
        assert self.held_bytes == sum(p.reply_bytes for p in waiting)
        sink = self._sink
        assert self.stream is (self.unsent if sink is None else sink.parts)
        assert sink is None or (sink in waiting and not any(p.is_filled and p.ordinal > sink.ordinal for p in waiting))

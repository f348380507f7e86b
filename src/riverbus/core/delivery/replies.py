"""Defines `PendingReply`, a placeholder for a reply that is not known yet.

Each placeholder has a slot in the connection's reply queue (native/src/connections/line.rs), so that replies are sent
in request order. Plain writes in a batch need no placeholder objects, because the batch's `Tickets` identify their
slots directly.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Protocol

import msgspec

from riverbus.commands import Command, Order
from riverbus.messages import BusError, ErrorReply, Reply


class Owner(Protocol):
    """The owner of a command in line: a session, or the transaction that the session executes."""

    def on_resolved(self, pending: PendingReply, reply: Reply) -> None: ...


class PendingReply(msgspec.Struct, eq=False):
    """A placeholder for the reply to a command that is still under way.

    A node makes one for each read, and a struct takes a sixth of the time of a class with __init__.
    """

    owner: Owner | None
    order: Order
    count: int = 1  # the number of pipelined commands that it answers
    charge_bytes: int = 0  # the bytes that the commands hold until they are answered
    name: str = ""  # the command's name, for INFO
    asked: Command | None = None  # the command, for SLOWLOG; none if it waits by its nature
    began: float = 0.0
    writes: Sequence[Command] = ()  # all commands of a transaction, or of a batch in it
    slot: int = 0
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

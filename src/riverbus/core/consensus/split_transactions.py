"""Splits a transaction with too many commands or arguments into parts, so that it does not block the event loop.

The splitting happens while the write waits in the route's queue. `Write.long` first holds the task that encodes one
part per step, and then the finished `LongTransaction` that is logged. state/long_transactions.py describes the contents
of the parts, and applies them.
"""

from __future__ import annotations

from collections.abc import Iterator
from types import GeneratorType

from riverbus import limits
from riverbus._native import size_of
from riverbus.commands import LongTransaction, Transaction, argument_work
from riverbus.core.consensus.disk_watch import frees_space
from riverbus.core.loop.steps import Task
from riverbus.core.ports.writes import Write
from riverbus.core.state.operations import encode_part
from riverbus.messages import BusError


def make_long(write: Write) -> None:
    """Sets a write up to be encoded and applied in parts, if it is a single transaction."""
    [transaction, *others] = write.commands
    if type(transaction) is Transaction and not transaction.is_sequence and not others:
        write.long = _cut(transaction)
        write.grace_s = limits.LONG_WRITE_GRACE_S if len(transaction.commands) > limits.SHORT_WORK_MAX else 0.0


def has_parts_left(write: Write) -> bool:
    return type(write.long) is GeneratorType


def encode_next_part(write: Write) -> BusError | None:
    """Encodes one more part of a long transaction. Returns an error if the log can't take the transaction."""
    if isinstance(write.long, GeneratorType):
        try:
            next(write.long)
        except StopIteration as end:
            write.long, write.size = end.value, sum(map(len, end.value.parts))
        except (ValueError, OverflowError, OSError) as error:
            return BusError(f"the command cannot be replicated: {error}")
    return None


def _cut(transaction: Transaction) -> Task[LongTransaction]:
    """Encodes a transaction, one part in each step. Raises ValueError if it is too large for the log."""
    encoded, frees, room = [], True, limits.OPERATION_BYTES_MAX - limits.KIB
    for part in _parts_of(transaction):
        encoded.append(encode_part(part))
        frees = frees and frees_space(part)
        if (room := room - len(encoded[-1]) - 8) < 0:
            raise ValueError(f"it has more than {limits.OPERATION_BYTES_MAX} bytes, which is the limit")
        yield limits.QUANTUM_US
    return LongTransaction(tuple(encoded), frees)


def _parts_of(transaction: Transaction) -> Iterator[Transaction]:
    """Yields a transaction in parts of one step each: its conditions, then its stamps, then its commands."""
    yield transaction._replace(commands=(), stamps=())
    for at in range(0, len(transaction.stamps), limits.STEP_WORK):
        yield Transaction((), (), stamps=transaction.stamps[at : at + limits.STEP_WORK])
    start = work = 0
    for end, command in enumerate(transaction.commands, 1):
        work += argument_work((command,)) + size_of(command) // limits.COPIED_BYTES_OF_WRITE
        if work >= limits.STEP_WORK or end == len(transaction.commands):
            yield Transaction((), transaction.commands[start:end])
            start, work = end, 0

"""Cuts a transaction with too much work for one turn into parts, while its write waits in the route's queue.

`Write.long` is first the task that encodes one part in each step, and then the `LongTransaction` that the log gets.
state/long_transactions.py says what the parts hold, and applies them.
"""

from __future__ import annotations

from collections.abc import Iterator
from types import GeneratorType

from riverbus import limits
from riverbus.commands import LongTransaction, Transaction
from riverbus.core.consensus.disk_watch import frees_space
from riverbus.core.consensus.replica import Replica
from riverbus.core.loop.steps import Task
from riverbus.core.model.levels import LARGE_WRITES
from riverbus.core.ports.writes import Write
from riverbus.core.state.keys.estimate import Estimate
from riverbus.core.state.operations import AnyCommand, encode_part
from riverbus.messages import BusError


def make_long(write: Write, replica: Replica) -> None:
    """Does nothing unless the write is one transaction, and the level allows steps."""
    [transaction, *others] = write.commands
    if type(transaction) is Transaction and not others and replica.machine.level >= LARGE_WRITES:
        write.long = _cut(transaction, Estimate(lambda _: replica.machine.keyspace, is_cautious=True))
        write.grace_s = limits.LONG_WRITE_GRACE_S if len(transaction.commands) > limits.SHORT_WORK_MAX else 0.0


def has_parts_left(write: Write) -> bool:
    return type(write.long) is GeneratorType


def encode_next_part(write: Write) -> BusError | None:
    """An error says why the log can't take the transaction."""
    if isinstance(write.long, GeneratorType):
        try:
            next(write.long)
        except StopIteration as end:
            write.long, write.size = end.value, sum(map(len, end.value.parts))
        except (ValueError, OverflowError, OSError) as error:
            return BusError(f"the command cannot be replicated: {error}")
    return None


def _cut(transaction: Transaction, estimate: Estimate) -> Task[LongTransaction]:
    """Encodes a part in each step. Raises ValueError if they are too large for the log."""
    encoded, frees, room = [], True, limits.OPERATION_BYTES_MAX - limits.KIB
    for part in _parts_of(transaction, estimate):
        encoded.append(encode_part(part))
        frees = frees and frees_space(part)
        if (room := room - len(encoded[-1]) - 8) < 0:
            raise ValueError(f"it has more than {limits.OPERATION_BYTES_MAX} bytes, which is the limit")
        yield limits.QUANTUM_US
    return LongTransaction(tuple(encoded), frees)


def _parts_of(transaction: Transaction, estimate: Estimate) -> Iterator[Transaction]:
    yield transaction._replace(commands=(), stamps=())
    for at in range(0, len(transaction.stamps), limits.STEP_WORK):
        yield Transaction((), (), stamps=transaction.stamps[at : at + limits.STEP_WORK])
    commands, taken = iter(transaction.commands), list[AnyCommand]()

    def fill(_: None) -> None:
        estimate.note_ahead()
        for command in commands:
            taken.append(command)
            if not estimate.add((command,)):
                return

    left = len(transaction.commands)
    while left:
        estimate.work, estimate.work_max = 0, limits.STEP_WORK - 1
        estimate.keyspace_of(b"").store.catalog.guess(fill, None)  # a command that reads cold messages ends the part
        yield Transaction((), tuple(taken))
        left -= len(taken)
        taken.clear()

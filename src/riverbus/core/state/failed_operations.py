"""Identifies the operation at which a bug interrupted a log entry, and can remove that operation from the entry.

Operations are removed only during an offline salvage (docs/decisions/0059-a-failing-write-is-set-aside-offline.md).
"""

from __future__ import annotations

from collections.abc import Container
from typing import NamedTuple

from riverbus.commands import FACTS, Transaction, Unreadable, name_of
from riverbus.core.state.entries import Batch, Entry
from riverbus.core.state.operations import AnyCommand

Address = tuple[int, int]  # the number of a batch in its entry, and of an operation in that batch
PROCEDURE = "docs/operate/backup.md#when-one-write-stops-every-node"
NOT_BUGS = (OSError, MemoryError, GeneratorExit, KeyboardInterrupt, SystemExit)  # a panic in Rust is no `Exception`
_NO_EFFECT = Unreadable("it was set aside")


class FailedOperation(NamedTuple):
    """Where an entry has raised an exception. It holds no keys or values, so it may be logged."""

    entry: int  # its index
    address: Address | None  # None: after the operations, as keys expired or room was made
    command: str
    error: str  # the exception's type

    @classmethod
    def of(cls, index: int, entry: Entry, address: Address, error: BaseException) -> FailedOperation:
        batch, position = address
        ops = entry.batches[batch].ops if batch < len(entry.batches) else []
        if position >= len(ops):
            return cls(index, None, "the cleanup after its commands", type(error).__name__)
        return cls(index, address, _name(ops[position]), type(error).__name__)

    def describe(self, shard: int, term: int) -> str:
        where = "" if self.address is None else f" (batch {self.address[0]}, operation {self.address[1]})"
        return f"shard {shard}, entry {self.entry}, term {term}: {self.error} in {self.command}{where}"


def _name(operation: AnyCommand) -> str:
    """Returns the name of an operation's command, or of its type if no client sends it."""
    if type(operation) is Transaction:
        whole = "a round of scripts and pipelines" if operation.drafted_for else "a transaction or script"
        return f"{whole} with {', '.join(sorted(set(map(_name, operation.commands))))}"
    name = name_of(operation) if type(operation) in FACTS else ""
    return name.upper() or type(operation).__name__


def without(entry: Entry, addresses: Container[Address | None]) -> Entry:
    """Returns an entry whose operations at these addresses do nothing. None stands for all of them."""
    if None in addresses:
        return Entry(entry.time_ms, [])
    batches = []
    for number, batch in enumerate(entry.batches):
        ops = [_NO_EFFECT if (number, at) in addresses else op for at, op in enumerate(batch.ops)]
        batches.append(Batch(batch.origin, batch.seq, ops))
    return Entry(entry.time_ms, batches)

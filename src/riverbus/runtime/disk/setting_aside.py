"""Lets a salvage replay a log without the operations that raise an exception.

Such an operation may be half applied, so its state is dropped, and the replay begins again without it. That second
replay saves the state before the entry. Further failures, such as a client's retries, go back only to there.
"""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

from riverbus._native import Archive
from riverbus.core.state.backup import slices_of
from riverbus.core.state.entries import decode_entry
from riverbus.core.state.failed_operations import PROCEDURE, Address, without
from riverbus.core.state.machine import StateMachine
from riverbus.core.state.restore import fed_with
from riverbus.core.state.snapshot.writer import FRAME
from riverbus.runtime.disk.sources import SalvageError


class ReplayAgain(Exception):
    """One more operation is set aside, and the state is unusable."""


class SetAside:
    """The operations that one shard's replay leaves out. `folder` has room for a snapshot."""

    def __init__(self, shard: int, is_allowed: bool, folder: Path) -> None:
        self.reports: list[str] = []  # for the operator
        self._shard = shard
        self._is_allowed = is_allowed
        self._addresses: dict[int, set[Address | None]] = {}  # by entry
        self._checkpoint = folder / "checkpoint"
        self._checkpoint_before = 0  # the index of an entry
        self._trees: Archive | None = None  # keeps the checkpoint's files

    def apply(self, machine: StateMachine, index: int, term: int, data: bytes) -> None:
        """Applies what is left of an entry. Raises ReplayAgain, SalvageError, and like `StateMachine.apply`."""
        addresses = self._addresses.get(index, set())
        entry = without(decode_entry(data), addresses) if addresses else None
        try:
            machine.apply(index, data, False, entry)
        except BaseException as error:
            if machine.failure is None:
                raise
            address = machine.failure.address
            text = machine.failure.describe(self._shard, term)
            if not self._is_allowed:
                raise SalvageError(f"{text}. `riverbus salvage --set-aside` leaves it out: see {PROCEDURE}") from error
            if address in addresses:
                raise SalvageError(f"{text}. No command causes that: use a release without this bug") from error
            self._addresses[index] = addresses | {address}
            self.reports.append(f"set aside{' with all its commands' if address is None else ''}: {text}")
            raise ReplayAgain from error

    def wants_checkpoint_before(self, index: int) -> bool:
        return index in self._addresses and index > self._checkpoint_before

    def save_checkpoint(self, machine: StateMachine, before: int) -> None:
        """Saves the state with which the entry at the index `before` begins."""
        machine.applied_index = before - 1  # lost entries are behind it, and have their gap already
        machine.settle()
        with self._checkpoint.open("wb") as file:
            file.writelines(slices_of(machine))
        self._checkpoint_before = before
        self._trees = machine.catalog.archive.frozen()

    def load_checkpoint(self) -> StateMachine | None:
        """Returns a copy of the last saved state, if there is one."""
        return None if self._trees is None else fed_with(self._slices(), self._trees.volume).finish()

    def _slices(self) -> Iterator[bytes]:
        with self._checkpoint.open("rb") as file:
            while head := file.read(FRAME.size):
                size, _ = FRAME.unpack(head)
                yield head + file.read(size)

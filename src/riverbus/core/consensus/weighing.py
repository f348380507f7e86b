"""The work that stored data adds to a write, which keeps heavy writes from sharing an entry (state/work.py).

It is looked up when earlier writes may still be under way: RENAME, and behind it GETEX many times. So these count too.
"""

from __future__ import annotations

from collections import Counter, deque
from collections.abc import Callable, Iterable
from itertools import filterfalse, takewhile

from riverbus import limits
from riverbus.commands import Command, Transaction, XReadGroup, is_plain
from riverbus.core.state.machine import StateMachine
from riverbus.core.state.work import (
    copied_bytes,
    copied_keys,
    field_counts,
    group_work,
    grown_by,
    regrouped_by,
    searched_keys,
)
from riverbus.core.writes import Write


class _Growth:
    """The most that writes under way add to each name."""

    def __init__(self, measure: Callable[[Command], list[tuple[bytes, int]]]) -> None:
        self._measure = measure
        self._sums: Counter[bytes] = Counter()
        self._counted: deque[tuple[Write, bytes, int]] = deque()

    def add(self, write: Write) -> None:
        for command in write.commands:
            for each in command.commands if type(command) is Transaction else (command,):
                for name, amount in self._measure(each):
                    self._sums[name] += amount
                    self._counted.append((write, name, amount))

    def of(self, name: bytes) -> int:
        if self._counted:
            self.forget_finished()
        return self._sums.get(name, 0)

    def forget_finished(self) -> None:
        while self._counted and self._counted[0][0].is_final:
            _, name, amount = self._counted.popleft()
            if left := self._sums.pop(name) - amount:
                self._sums[name] = left


class Scale:
    """Of one route. `under_way` gives its writes, the newest first. Plain ones are looked at only on demand."""

    def __init__(self, under_way: Callable[[], Iterable[Write]]) -> None:
        self._under_way = under_way
        self._bytes, self._groups = _Growth(grown_by), _Growth(regrouped_by)

    def weigh(self, machine: StateMachine, write: Write) -> int:
        """Call it for each write that is not plain. With the most that it returns, a write gets its own entry."""
        work = 0
        for command in write.commands:
            work += self._work_of(machine, command)
        self._groups.add(write)
        return min(work, limits.ENTRY_BYTES_TARGET // limits.WRITE_BYTES)

    def _work_of(self, machine: StateMachine, command: Command) -> int:
        if type(command) is Transaction:
            weighed = filterfalse(is_plain, command.commands)
            return machine.admission_work(command) + sum([self._work_of(machine, each) for each in weighed])
        work = 0
        for name in copied_keys(command):
            copied = copied_bytes(machine.keyspace, command, name)
            if type(command) is not XReadGroup:  # it shares new entries, and is heavy if it asks for others
                copied += self._coming_bytes(name)
            work += copied // limits.COPIED_BYTES_OF_WRITE
            work += sum(field_counts(machine.keyspace, command, name)) // limits.FIELDS_OF_WRITE
        for name in searched_keys(command):
            work += group_work(machine.keyspace, command, name, self._groups.of(name))
        return work

    def _coming_bytes(self, name: bytes) -> int:
        for write in reversed(list(takewhile(lambda each: not each.is_measured, self._under_way()))):
            write.is_measured = True
            self._bytes.add(write)
        return self._bytes.of(name)

    def on_tick(self) -> None:
        self._bytes.forget_finished()
        self._groups.forget_finished()

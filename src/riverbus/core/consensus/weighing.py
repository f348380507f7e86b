"""The work that stored data adds to a write, which keeps heavy writes from sharing an entry (state/work.py).

It is looked up when earlier writes may still be under way: RENAME, and behind it GETEX many times. So these count too.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from itertools import filterfalse

from riverbus import limits
from riverbus.commands import Command, Transaction, XReadGroup, is_plain
from riverbus.core.state.machine import StateMachine
from riverbus.core.state.work import copied_keys, grown_by, regrouped_by, searched_keys

Measure = Callable[[Command], list[tuple[bytes, int]]]


class Growth:
    """The most that the commands of a batch add to each name. It is measured on demand; the list may still grow."""

    def __init__(self, commands: list[Command]) -> None:
        self._commands = commands
        self._measured: dict[Measure, tuple[int, dict[bytes, int]]] = {}

    def of(self, name: bytes, measure: Measure) -> int:
        seen, sums = self._measured.get(measure) or (0, {})
        for command in self._commands[seen:]:
            for each in command.commands if type(command) is Transaction else (command,):
                for grown, amount in measure(each):
                    sums[grown] = sums.get(grown, 0) + amount
        self._measured[measure] = len(self._commands), sums
        return sums.get(name, 0)


def stored_work(machine: StateMachine, command: Command, earlier: Sequence[Growth]) -> int:
    if type(command) is Transaction:
        weighed = filterfalse(is_plain, command.commands)
        return machine.admission_work(command) + sum([stored_work(machine, each, earlier) for each in weighed])
    work = 0
    for name in copied_keys(command):
        copied = machine.copied_bytes(command, name)
        if type(command) is not XReadGroup:  # it shares new entries, and is heavy if it asks for others
            copied += sum([batch.of(name, grown_by) for batch in earlier])
        work += copied // limits.COPIED_BYTES_OF_WRITE
        work += sum(machine.field_counts(command, name)) // limits.FIELDS_OF_WRITE
    for name in searched_keys(command):
        work += machine.group_work(command, name, sum([batch.of(name, regrouped_by) for batch in earlier]))
    return work

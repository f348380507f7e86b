"""Weighs a transaction or a script before it is carried out, command by command, in small writes (state/work.py).

Both hold up their node until they are done, and a transaction does so on every node. What a read will find is counted
here: each entry, and the fields or bytes of a large one. The writes before it may have made more of it.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from riverbus.commands import (
    Append,
    Command,
    Move,
    MSet,
    Publish,
    Rename,
    SetString,
    XAdd,
    XGroupCreate,
    XInfoGroups,
    XInfoStream,
    XPending,
    XRange,
    XRead,
    XReadGroup,
    XTrim,
    touched_by,
)
from riverbus.commands.fields import field_count
from riverbus.core.handlers.reads import query
from riverbus.core.local.state import machine_of
from riverbus.core.state.work import (
    copied_bytes,
    copied_keys,
    field_counts,
    group_work,
    searched_keys,
    taken_apart,
    work_of,
)
from riverbus.limits import FIELDS_OF_WRITE, KIB, TRANSACTION_WORK_MAX
from riverbus.messages import ID_MAX, ID_MIN, XADD, MessageId

if TYPE_CHECKING:
    from riverbus.core.sessions.session import Session

_COPIED_BYTES = 8 * KIB  # stored bytes in a reply that count as one: all of them may be 32 MiB
_PAGE = 16  # entries that are looked at together: all may be large


class Workload:
    """The work of one transaction or script."""

    __slots__ = (
        "_added",
        "_first_names",
        "_groups_made",
        "_pending",
        "_plain",
        "_session",
        "_widest",
        "_written",
        "work",
    )

    def __init__(self, session: Session, work: int = 0) -> None:
        self.work = work
        self._session = session
        self._plain: list[Command] = []  # counted, but what they add to later commands is not noted yet
        self._added = 0  # entries
        self._widest = 1  # the work to read the largest of them
        self._written: dict[bytes, int] = {}  # the bytes that were written to each key, by its first name
        self._groups_made = 0
        self._pending = 0  # entries that became pending
        self._first_names: dict[bytes, bytes] = {}  # the first name of each key that was renamed

    @property
    def is_too_much(self) -> bool:
        return self.work > TRANSACTION_WORK_MAX

    def add_plain(self, command: Command) -> bool:
        """Like `add`, for a single plain write."""
        self._plain.append(command)
        self.work += 1
        return self.work <= TRANSACTION_WORK_MAX

    def add(self, command: Any) -> bool:
        """False if the work is too much now."""
        while self._plain:
            self._note(self._plain.pop())
        most = min(getattr(command, "limit", None) or TRANSACTION_WORK_MAX, TRANSACTION_WORK_MAX)
        match command:
            case XRange(name, first, last, _, is_reverse):
                self.work += 1 + self._added_work(most) + self._entries(name, first, last, most, is_reverse)
            case XRead():
                self.work += 1 + self._added_work(most)
                for name, after in zip(command.channels, command.after, strict=True):
                    if after is not None and after != ID_MAX:
                        self.work += self._entries(name, after.next(), ID_MAX, most, False)
            case XInfoStream(name, True):
                self.work += 1 + self._added_work(most) + self._entries(name, ID_MIN, ID_MAX, most, False)
                self.work += self._groups(name, most)
            case XInfoStream(name):
                self.work += 1 + self._added_work(2)
                self.work += sum(self._entries(name, ID_MIN, ID_MAX, 1, is_reverse) for is_reverse in (False, True))
            case XPending() if command.limit is not None:
                found = query(self._session, self._first_name(command.key), command._replace(limit=most))
                self.work += 1 + min(most, self._pending) + (len(found) if isinstance(found, list) else 0)
            case _:
                self._add_write(command)
        return self.work <= TRANSACTION_WORK_MAX

    def _add_write(self, command: Command) -> None:
        self.work += work_of(command)
        for name in map(self._first_name, copied_keys(command)):
            machine = machine_of(self._session.registry, name)
            self.work += (copied_bytes(machine.keyspace, command, name) + self._written.get(name, 0)) // _COPIED_BYTES
            self.work += sum(field_counts(machine.keyspace, command, name)) // FIELDS_OF_WRITE
            self.work += min(self._added, taken_apart(command)) * (self._widest - 1)
        if not isinstance(command, XAdd | XReadGroup | XTrim):  # these are cut down instead (bounded.py)
            for name in map(self._first_name, searched_keys(command)):
                self.work += group_work(
                    machine_of(self._session.registry, name).keyspace, command, name, self._groups_made
                )
        self._note(command)

    def _note(self, command: Command) -> None:
        match command:
            case XGroupCreate():
                self._groups_made += 1
            case SetString() | Append():
                self._wrote(command.key, len(command.value))
            case MSet():
                for name, value in zip(command.keys, command.values, strict=False):
                    self._wrote(name, len(value))
            case XAdd():
                self._wrote(command.key, len(command.body))
                self._added += 1
                self._widest = max(self._widest, _work_to_read(XADD, command.body))
            case Publish():
                self._wrote(command.channel, sum(map(len, command.payloads)))
                self._added += len(command.payloads)
            case XReadGroup():
                self._pending += command.limit or TRANSACTION_WORK_MAX
            case Rename() | Move():
                old, new = touched_by(command)
                self._first_names[new] = self._first_name(old)

    def _wrote(self, name: bytes, size: int) -> None:
        name = self._first_name(name)
        self._written[name] = self._written.get(name, 0) + size

    def _first_name(self, name: bytes) -> bytes:
        return self._first_names.get(name, name)

    def _added_work(self, most: int) -> int:
        return min(self._added, most) * self._widest

    def _entries(self, name: bytes, first: MessageId, last: MessageId, most: int, is_reverse: bool) -> int:
        """Weighs a read of entries. It stops counting when there is too much work anyway."""
        name = self._first_name(name)
        view = machine_of(self._session.registry, name).view(name)
        work = 0
        while view is not None and most > 0 and first <= last and self.work + work <= TRANSACTION_WORK_MAX:
            page = view.range(first, last, min(most, _PAGE), is_reverse)
            work += sum([_work_to_read(kind, body) for _, kind, body in page])
            most -= _PAGE
            if len(page) < _PAGE or page[-1].id in (ID_MIN, ID_MAX):
                break
            first, last = (first, page[-1].id.previous()) if is_reverse else (page[-1].id.next(), last)
        return work

    def _groups(self, name: bytes, most: int) -> int:
        """Weighs a read of groups. Pending entries are reported for the group, and for each consumer."""
        groups = query(self._session, self._first_name(name), XInfoGroups(self._first_name(name)))
        work = 2 * min(most, self._pending)
        for group in groups if isinstance(groups, list) else ():
            assert isinstance(group, dict)
            work += group[b"consumers"] + 2 * min(most, group[b"pending"])
        return work


def _work_to_read(kind: int, body: bytes) -> int:
    fields = field_count(body) if kind == XADD else 0
    return 1 + max(fields // FIELDS_OF_WRITE, len(body) // _COPIED_BYTES)

"""SLOWLOG: the commands of this node that took long until they were answered, the newest ones.

A command's time is from the turn in which it came to the turn in which it was answered. For a write, that is the time
of the disks of a majority. The clock is read once a turn, so what is answered in its own turn took no time. Commands
that wait by their nature (XREAD BLOCK, WAIT, EXEC) are not here. Only keys and channels are kept of the arguments: no
payloads, and no passwords. A gateway's entries come with its next report.
"""

from __future__ import annotations

from collections import deque
from typing import TYPE_CHECKING, NamedTuple

from riverbus.commands import FACTS, Command, name_of, plain_name
from riverbus.messages import Reply

if TYPE_CHECKING:
    from riverbus.core.delivery.subscriber import Subscriber
    from riverbus.core.sessions.settings import NodeSettings

_NAMES_MAX = 31  # as Redis has it
_NAME_BYTES_MAX = 128


class Slow(NamedTuple):
    """An entry without its number."""

    at_s: int
    usec: int
    words: list[bytes]
    address: bytes
    name: bytes


class Slowlog:
    def __init__(self, settings: NodeSettings) -> None:
        self._settings = settings
        self._entries: deque[Slow] = deque()  # the newest first
        self._count = 0  # the entries since the node started: the next entry's number

    def __len__(self) -> int:
        return len(self._entries)

    def newest(self, count: int) -> list[Reply]:
        """The newest `count` entries. -1 means all of them."""
        entries = list(self._entries)[: None if count < 0 else count]
        return [[self._count - 1 - at, *entry] for at, entry in enumerate(entries)]

    def clear(self) -> None:
        self._entries.clear()

    def take(self, count: int) -> list[Slow]:
        """Removes all entries, and returns the newest `count`, the oldest first."""
        entries = list(self._entries)[:count]
        self.clear()
        return entries[::-1]

    def add(self, command: Command, usec: float, client: Subscriber) -> None:
        subjects = FACTS[type(command)].subjects_of(command)
        names = [*(plain_name(key) for key, _ in subjects.keys), *subjects.channels, *subjects.patterns]
        words = [*name_of(command).upper().encode().split(b"|"), *map(_shortened, names[:_NAMES_MAX])]
        if len(names) > _NAMES_MAX:
            words.append(b"... (%d more names)" % (len(names) - _NAMES_MAX))
        at_s = client.backend.wall_ms() // 1000
        self.keep(Slow(at_s, int(usec), words, client.address.encode(), client.name))

    def keep(self, entry: Slow) -> None:
        self._entries.appendleft(entry)
        self._count += 1
        while len(self._entries) > self._settings.slowlog_entries:
            self._entries.pop()


def _shortened(name: bytes) -> bytes:
    more = len(name) - _NAME_BYTES_MAX
    return name if more <= 0 else b"%b... (%d more bytes)" % (name[:_NAME_BYTES_MAX], more)

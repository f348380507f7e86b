"""Implements MONITOR and SLOWLOG for this node.

MONITOR shows each command as it arrives, using the commands that the protocol layer wraps in `Traced`. As in Redis,
passwords and admin commands are omitted. A monitor that cannot keep up is disconnected, because there is no history
from which it could catch up.

SLOWLOG measures a command from the event loop iteration in which it arrived to the iteration in which it was answered.
For a write, that duration includes persisting the write on a quorum. The clock is read once per iteration, so a command
that is answered in the iteration of its arrival has a duration of zero.

SLOWLOG omits commands that are expected to wait, such as XREAD BLOCK, WAIT and EXEC. An entry stores only the keys and
channels among the arguments, never payloads or passwords. Entries from a worker or an edge arrive with that process's
next statistics report.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Sequence
from typing import NamedTuple

from riverbus.commands import FACTS, Command, Traced, name_in_database, name_of
from riverbus.core.delivery.subscriber import Subscriber
from riverbus.core.model.counters import MONITOR_SLOW
from riverbus.core.sessions.settings import NodeSettings
from riverbus.messages import Reply, Status

_ESCAPES = {ord("\\"): "\\\\", ord('"'): '\\"', 10: "\\n", 13: "\\r", 9: "\\t", 7: "\\a", 8: "\\b"}
_QUOTED = [_ESCAPES.get(byte, chr(byte) if 32 <= byte < 127 else f"\\x{byte:02x}") for byte in range(256)]
_NAMES_MAX = 31  # as Redis has it
_NAME_BYTES_MAX = 128


def quoted(argument: bytes) -> str:
    """Quotes a string as Redis prints it (sdscatrepr)."""
    return '"' + "".join([_QUOTED[byte] for byte in argument]) + '"'


class Monitors:
    """The monitors of a node. `are_on` is true if there is at least one."""

    def __init__(self) -> None:
        self._registry: dict[Subscriber, None] = {}
        self.are_on = False

    def __contains__(self, session: Subscriber) -> bool:
        return session in self._registry

    def add(self, session: Subscriber) -> None:
        self._registry[session] = None
        self.are_on = True

    def remove(self, session: Subscriber) -> None:
        self._registry.pop(session, None)
        self.are_on = bool(self._registry)

    def show(self, client: Subscriber, database: int, commands: Sequence[Command]) -> list[Command]:
        """Sends a MONITOR line for each `Traced` command to every monitor, and returns all commands unwrapped."""
        bare: list[Command] = []
        for command in commands:
            if not isinstance(command, Traced):
                bare.append(command)
                continue
            bare.append(command.command)
            seconds, ms = divmod(client.backend.wall_ms(), 1000)
            words = " ".join(map(quoted, command.arguments))
            self.broadcast(Status(f"{seconds}.{ms:03d}000 [{database} {client.address}] {words}"))
        return bare

    def broadcast(self, line: Status) -> None:
        for session in list(self._registry):
            if session.is_socket_full or (session.is_withheld and session.is_backlog_full):
                session.disconnect(MONITOR_SLOW)
            else:
                session.deliver(session.encoder.encode(line))


class Slow(NamedTuple):
    """An entry of SLOWLOG, without its number."""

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
        """Returns the newest `count` entries. -1 means all of them."""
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
        """Logs a slow command with its keys and channels, but no other arguments."""
        subjects = FACTS[type(command)].subjects_of(command)
        names = [*(name_in_database(key) for key, _ in subjects.keys), *subjects.channels, *subjects.patterns]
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

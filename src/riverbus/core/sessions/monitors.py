"""MONITOR: connections that are shown each command as it arrives at this node, from whichever client.

A monitor sees the commands that the protocol hands over as `Traced`. Passwords are left out, and so are admin commands,
as in Redis. A monitor that doesn't keep up is disconnected: there is no history to serve it from.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING

from riverbus.commands import Command, Traced
from riverbus.core.model.counters import MONITOR_SLOW
from riverbus.messages import Status

if TYPE_CHECKING:
    from riverbus.core.delivery.subscriber import Subscriber

_ESCAPES = {ord("\\"): "\\\\", ord('"'): '\\"', 10: "\\n", 13: "\\r", 9: "\\t", 7: "\\a", 8: "\\b"}
_QUOTED = [_ESCAPES.get(byte, chr(byte) if 32 <= byte < 127 else f"\\x{byte:02x}") for byte in range(256)]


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
        """Shows the traces to every monitor, and returns the commands without their traces."""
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
            _deliver(session, line)


def _deliver(session: Subscriber, line: Status) -> None:
    if session.is_blocked:
        session.disconnect(MONITOR_SLOW)
        return
    outbox = session.outbox
    outbox.stream.append(outbox.encoder.encode(line))
    session.mark_dirty()

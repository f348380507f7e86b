"""Executes the commands of scripts speculatively, to learn what they will answer once they are in the log.

Reads go to the replica until a name is written, and then to its copy in an overlay. A copy of a stream has only the
parts that commands have needed so far. A command that needs more replays the writes on larger copies.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence

from riverbus.commands import XAck, XAdd, XAutoClaim, XClaim, XDel, XLen, XPending, XRange, XRead, XReadGroup, XTrim
from riverbus.core.state.execute import ON_STREAMS, WRITES, query
from riverbus.core.state.keys.keyspace import Keyspace
from riverbus.core.state.operations import AnyCommand
from riverbus.core.state.overlay import ENTRIES, WHOLE, Overlay, Parts
from riverbus.core.state.replies import Outcome
from riverbus.core.state.stamps import NEVER, WITHOUT_GROUPS, stamp_of

_KEY_ONLY: Parts = frozenset()
_PARTS_MAX = 4  # beyond this, streams are copied whole, which bounds the replays


def _parts_for(command: AnyCommand) -> Parts:
    """What a stream command reads or changes."""
    if isinstance(command, (XAdd, XTrim)) and command.trim is not None and command.trim.references != "keepref":
        return WHOLE
    if isinstance(command, XAdd):
        return _KEY_ONLY if command.producer is None else WHOLE
    if isinstance(command, (XAck, XPending)):
        return frozenset({command.group})
    if isinstance(command, (XAutoClaim, XClaim, XReadGroup)):
        return ENTRIES | {command.group}
    return ENTRIES if isinstance(command, (XDel, XLen, XRange, XRead, XTrim)) else WHOLE


class Rehearsal:
    """The names may belong to several shards. As in Redis, time stands still while a script runs."""

    def __init__(self, keyspace_of: Callable[[bytes], Keyspace], time_ms: int) -> None:
        self.time_ms = time_ms
        self.stamps: dict[bytes, bytes] = {}  # NEVER: the name has changed during the rehearsal
        self.order_sensitive: set[bytes] = set()  # names with a command that does not commute with a PUBLISH
        self._keyspace_of = keyspace_of
        self._overlay: Overlay | None = None
        self._parts = _KEY_ONLY
        self._writes: list[tuple[AnyCommand, Sequence[bytes]]] = []

    def execute(self, command: AnyCommand, names: Sequence[bytes]) -> Outcome:
        """`names` are those that the command touches."""
        kind, overlay = type(command), self._overlay
        write = WRITES.get(kind)
        parts = _parts_for(command) if kind in ON_STREAMS else _KEY_ONLY
        if parts or (kind is XAdd and (command.id or (command.trim and not command.trim.is_approximate))):
            self.order_sensitive.update(names)
        if write is None and len(names) == 1 and (overlay is None or names[0] not in overlay.store.sources):
            return query(self._use(names[0], parts), command, self.time_ms)
        if not (parts <= self._parts or self._parts >= WHOLE):
            self._parts |= parts if len(self._parts) < _PARTS_MAX else WHOLE
            writes, self._writes, self._overlay = self._writes, [], None
            for earlier in writes:
                self.execute(*earlier)
            overlay = self._overlay
        for name in names:
            if overlay is None or name not in overlay.store.sources:
                real = self._use(name, self._parts)
                if overlay is None:
                    overlay = self._overlay = Overlay(real)
                    overlay.time_ms = self.time_ms
                overlay.borrow(name, real, self._parts)
        assert overlay is not None
        if write is None:
            return query(overlay, command, self.time_ms)
        self._writes.append((command, names))
        outcome = write(overlay, command)
        if overlay.changes:  # such as the deletion of a stream
            overlay.changes.clear()
            self.order_sensitive.update(names)
        return outcome

    def _use(self, name: bytes, parts: Parts) -> Keyspace:
        real, with_groups = self._keyspace_of(name), not parts <= ENTRIES
        stamp, before = stamp_of(real, name, self.time_ms), self.stamps.get(name)
        channel = real.store.log_of(name)
        is_newer = channel is not None and self.time_ms < channel.last_ms <= real.time_ms  # its ids could go back
        if is_newer or (before is not None and not stamp.startswith(before)):
            self.stamps[name] = NEVER
        elif with_groups or before is None:
            self.stamps[name] = stamp if with_groups else stamp[WITHOUT_GROUPS]
        return real

    def is_apart(self, name: bytes) -> bool:
        """True if no publish can change the stream of this name, as long as its stamp is current."""
        store = self._keyspace_of(name).store
        return store.keeps_apart(name) and store.log_name(name) != name

    def is_current(self, name: bytes) -> bool:
        """Is the name unchanged, as far as this node knows?"""
        return stamp_of(self._keyspace_of(name), name, self.time_ms).startswith(self.stamps[name])

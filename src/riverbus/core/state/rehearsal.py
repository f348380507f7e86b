"""Executes the commands of scripts speculatively, to learn what they will answer once they are in the log.

Reads go to the replica until a name is written, and then to its copy in an overlay. Most scripts only append to streams
or treat them as keys, so copies are shallow. The first command that needs more replays the writes on deep copies.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence

from riverbus.commands import XAdd, XLen, XRange, XRead
from riverbus.core.state.execute import ON_STREAMS, WRITES, query
from riverbus.core.state.keys.keyspace import Keyspace
from riverbus.core.state.operations import Noun
from riverbus.core.state.overlay import Overlay
from riverbus.core.state.replies import Outcome
from riverbus.core.state.stamps import NEVER, WITHOUT_GROUPS, stamp_of

_IGNORE_GROUPS = (XLen, XRange, XRead)


class Rehearsal:
    """The names may belong to several shards. As in Redis, time stands still while a script runs."""

    __slots__ = ("_is_deep", "_keyspace_of", "_overlay", "_writes", "stamps", "time_ms")

    def __init__(self, keyspace_of: Callable[[bytes], Keyspace], time_ms: int) -> None:
        self.time_ms = time_ms
        self.stamps: dict[bytes, bytes] = {}  # NEVER: the name has changed during the rehearsal
        self._keyspace_of = keyspace_of
        self._overlay: Overlay | None = None
        self._is_deep = False
        self._writes: list[tuple[Noun, Sequence[bytes]]] = []

    def execute(self, command: Noun, names: Sequence[bytes]) -> Outcome:
        """`names` are those that the command touches."""
        kind, overlay = type(command), self._overlay
        write = WRITES.get(kind)
        needs_depth = command.producer is not None if kind is XAdd else kind in ON_STREAMS
        if write is None and len(names) == 1 and (overlay is None or names[0] not in overlay.store.sources):
            return query(self._use(names[0], needs_depth and kind not in _IGNORE_GROUPS), command, self.time_ms)
        if needs_depth and not self._is_deep:
            writes, self._writes, self._overlay, self._is_deep = self._writes, [], None, True
            for earlier in writes:
                self.execute(*earlier)
            overlay = self._overlay
        for name in names:
            if overlay is None or name not in overlay.store.sources:
                real = self._use(name, self._is_deep)
                if overlay is None:
                    overlay = self._overlay = Overlay(real)
                    overlay.time_ms = self.time_ms
                overlay.borrow(name, real, is_deep=self._is_deep)
        assert overlay is not None
        if write is None:
            return query(overlay, command, self.time_ms)
        self._writes.append((command, names))
        return write(overlay, command)

    def _use(self, name: bytes, with_groups: bool) -> Keyspace:
        real = self._keyspace_of(name)
        stamp, before = stamp_of(real, name, self.time_ms), self.stamps.get(name)
        channel = real.store.get(name)
        is_newer = channel is not None and self.time_ms < channel.last_ms <= real.time_ms  # its ids could go back
        if is_newer or (before is not None and not stamp.startswith(before)):
            self.stamps[name] = NEVER
        elif with_groups or before is None:
            self.stamps[name] = stamp if with_groups else stamp[WITHOUT_GROUPS]
        return real

    def is_current(self, name: bytes) -> bool:
        """Is the name unchanged, as far as this node knows?"""
        return stamp_of(self._keyspace_of(name), name, self.time_ms).startswith(self.stamps[name])

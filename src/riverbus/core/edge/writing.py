"""How the edge writes to the log: only once every node of the cluster can read it (core/state/levels.py)."""

from __future__ import annotations

from typing import TYPE_CHECKING

from riverbus.core.state.levels import PAGES, UPGRADE_IS_UNDER_WAY
from riverbus.messages import NotAccepted

if TYPE_CHECKING:
    from riverbus.commands import Command
    from riverbus.core.ports import Backend, Done
    from riverbus.messages import BusError, Reply


class _Telling:
    """`Written` of core/ports.py."""

    def __init__(self, done: Done) -> None:
        self._done = done

    def written(self, reply: Reply) -> None:
        self._done(None)

    def failed(self, error: BusError) -> None:
        self._done(error)

    def is_abandoned(self) -> bool:
        return False


def write(backend: Backend, shard: int, noun: Command, done: Done = lambda error: None, level: int = PAGES) -> None:
    """Like `Backend.write_shard`, for a noun that needs `level`. `done` is called once: with None if it is applied."""
    if backend.machines[shard].level < level:
        done(NotAccepted(UPGRADE_IS_UNDER_WAY))
    else:
        backend.write_shard(shard, noun, _Telling(done))

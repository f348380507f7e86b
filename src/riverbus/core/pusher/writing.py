"""Writes a command of the Pusher service to the log, if every node can read it (core/model/levels.py)."""

from __future__ import annotations

from typing import TYPE_CHECKING

from riverbus.core.model.levels import UPGRADE_IS_UNDER_WAY, WEB_STATE
from riverbus.core.ports.writes import submit_one
from riverbus.messages import BusError, NotAccepted

if TYPE_CHECKING:
    from riverbus.commands import Command
    from riverbus.core.ports.interfaces import Backend, Done


def write(
    backend: Backend, shard: int, command: Command, done: Done = lambda error: None, level: int = WEB_STATE
) -> None:
    """Like `submit_one`, for a command that needs `level`. `done` is called once: with None if it is applied."""
    if backend.view.levels[shard] < level:
        done(NotAccepted(UPGRADE_IS_UNDER_WAY))
    else:
        submit_one(backend, shard, command, lambda result: done(result if isinstance(result, BusError) else None))

"""Measures how far a learner lags, and notes that in its directory for `riverbus promote`.

Once a second, a learner waits for a read index of all shards. When that has passed, it has every write that was
acknowledged before it asked. The time since then is an upper bound of its lag. That bound compares no clocks of
different machines, stays low in an idle cluster, and grows while the learner is cut off.
"""

from __future__ import annotations

import asyncio
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING

import msgspec

from riverbus.runtime.disk.files import FileThread, write_durably

if TYPE_CHECKING:
    from riverbus.core.engine import Engine

LAG_NAME = "lag.json"


class LagCheck(msgspec.Struct, frozen=True):
    """A learner's finished check of its lag: when it asked for a read index, and how long it took to reach it."""

    asked_ms: int  # Unix time, by the learner's clock
    took_ms: int
    applied: tuple[int, ...]  # by shard: the check holds only for a directory that has these entries


def read_lag_check(data: Path) -> LagCheck | None:
    """Returns the last check that was noted in a directory, if it can be read."""
    try:
        return msgspec.json.decode((data / LAG_NAME).read_bytes(), type=LagCheck)
    except OSError, ValueError:
        return None


class LagWatch:
    def __init__(self, engine: Engine, data: Path) -> None:
        self._engine = engine
        self._data = data
        self._thread: FileThread | None = None
        self._is_asking = False
        self._is_writing = False
        self._current_at: float | None = None  # this node has all that was acknowledged before
        if (noted := read_lag_check(data)) is not None:
            self._current_at = engine.time() - max(0, engine.wall_ms() - noted.asked_ms) / 1000

    @property
    def _is_learner(self) -> bool:
        return self._engine.members.node in self._engine.members.learners

    @property
    def lag_s(self) -> float | None:
        """The upper bound of the lag. None at a voter, and at a learner that has never caught up."""
        if self._current_at is None or not self._is_learner:
            return None
        return round(self._engine.time() - self._current_at, 3)

    def poll(self) -> None:
        """Begins a check, unless one is under way. Call it once a second, in a turn."""
        engine = self._engine
        if self._is_learner and engine.membership.regrouping.is_caught_up and not self._is_asking:
            self._is_asking = True
            engine.await_strict_read_index(
                range(len(engine.shards)), partial(self._on_index, engine.time(), engine.wall_ms())
            )

    def _on_index(self, asked_at: float, asked_ms: int, error: object) -> None:
        self._is_asking = False
        if error is not None:
            return
        self._current_at = asked_at
        took_ms = round((self._engine.time() - asked_at) * 1000)
        applied = tuple(shard.replica.applied_index for shard in self._engine.shards)
        if not self._is_writing:
            self._note(LagCheck(asked_ms, took_ms, applied))

    def _note(self, check: LagCheck) -> None:
        def write() -> None:
            with suppress(OSError):  # a full disk: the older note is still true
                write_durably(self._data / LAG_NAME, msgspec.json.encode(check))

        def on_written(_: None) -> None:
            self._is_writing = False

        if self._thread is None:
            self._thread = FileThread(asyncio.get_running_loop(), "lag writer")
        self._is_writing = True
        self._thread.submit_then(write, on_written)

    def close(self) -> None:
        if self._thread is not None:
            self._thread.close()

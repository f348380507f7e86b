"""Makes a backup of a running node: a snapshot of each shard, one after the other, as they are on the disk.

All that was acknowledged before the backup began is in it, whichever node is asked: it begins with a read barrier in
all shards, and each snapshot is of a later moment. There is no moment that all shards share. Publishes go on meanwhile,
so the files are read no faster than BACKUP_BYTES_PER_S.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import AsyncGenerator, Callable, Generator
from contextlib import aclosing
from dataclasses import dataclass, field
from itertools import chain

import structlog

import riverbus
from riverbus.core.consensus.shard import Shard
from riverbus.core.engine import Engine
from riverbus.core.state.backup import BackupWriter, Header, Section, disk_bytes_of, sound
from riverbus.core.state.snapshot.trees import archive_of, live_rows
from riverbus.limits import BACKUP_BYTES_PER_S, BACKUP_STALL_S, BACKUP_WAIT_S
from riverbus.messages import BusError
from riverbus.runtime.disk.snapshots import SnapshotStore
from riverbus.runtime.turn import Turn

log = structlog.get_logger("riverbus.backup")


@dataclass(eq=False)
class OnlineBackup:
    _turn: Turn
    _take: Callable[..., None]  # gives the engine an input, within a turn (runtime/process.py)
    _engine: Engine
    _snapshots: SnapshotStore
    _cluster_id: str
    _guards: tuple[str, ...] | None
    _loop: asyncio.AbstractEventLoop = field(default_factory=asyncio.get_running_loop)

    async def begin(self, on_whole: Callable[[], None]) -> AsyncGenerator[bytes, None]:
        """Begins a backup once this node has all that was acknowledged, and returns a generator of its bytes.

        Raises BusError.

        `on_whole` is called when the reader has taken a whole backup.
        """
        give_up_at = self._loop.time() + BACKUP_WAIT_S
        while True:
            try:
                await self._turn.call(self._take, self._engine.await_strict_read_index, range(len(self._engine.shards)))
                return self._content(on_whole)
            except BusError:  # it takes at least COMMAND_DEADLINE_S to fail
                if self._loop.time() > give_up_at:
                    raise

    async def _content(self, on_whole: Callable[[], None]) -> AsyncGenerator[bytes, None]:
        writer, begun_at, outcome = (
            BackupWriter(),
            self._loop.time(),
            "the client disconnected, or this node is stopping",
        )
        shards = self._engine.shards
        try:
            now_ms, size = time.time_ns() // 1_000_000, disk_bytes_of(*(shard.replica.machine for shard in shards))
            header = Header(self._cluster_id, riverbus.__version__, len(shards), now_ms, disk_bytes=size)
            yield writer.begin(header.with_guards(self._guards))
            for shard in shards:
                async with aclosing(self._shard(shard, writer)) as parts:
                    async for data in parts:
                        yield data
                        await asyncio.sleep(len(data) / BACKUP_BYTES_PER_S)
            yield writer.end()
            outcome = ""
            on_whole()
        except OSError as error:
            outcome = str(error.strerror or error)
            yield writer.end(outcome)
        finally:
            seconds = round(self._loop.time() - begun_at, 1)
            if outcome:
                log.warning("a backup was not finished", reason=outcome, bytes=writer.bytes, seconds=seconds)
            else:
                log.info("a backup was made", bytes=writer.bytes, seconds=seconds)

    async def _shard(self, shard: Shard, writer: BackupWriter) -> AsyncGenerator[bytes, None]:
        """Yields one shard's part of the backup. Raises OSError, also if the reader stalls for BACKUP_STALL_S."""
        thread = self._snapshots.reader
        parts, first = await self._snapshot_of(shard, writer)
        data: bytes | None = first
        stalled = asyncio.Event()

        def give_up() -> None:
            stalled.set()
            thread.submit(parts.close)

        try:
            while data is not None:
                timer = self._loop.call_later(BACKUP_STALL_S, give_up)
                try:
                    yield data
                finally:
                    timer.cancel()
                if stalled.is_set():
                    raise OSError(
                        f"the client read no backup data for {BACKUP_STALL_S:g} s: check the backup destination, and "
                        "try again"
                    )
                data = await thread.run(lambda: next(parts, None))
        finally:
            thread.submit(parts.close)

    async def _snapshot_of(self, shard: Shard, writer: BackupWriter) -> tuple[Generator[bytes, None, None], bytes]:
        """Takes a snapshot of a shard, of this moment or later, and opens it for the backup.

        Returns a generator of the remaining parts, and the first part. Raises OSError.
        """

        def take(done: Callable[[str | None], None]) -> None:
            shard.keeper.take(done)
            self._engine.mark(shard.number)  # so the next tick checks the shard even if it was idle

        if (failure := await self._turn.call(self._take, take)) is not None:
            raise OSError(failure)
        while True:
            parts = self._parts(section := shard.section, writer)
            try:
                return parts, await self._snapshots.reader.run(parts.__next__)
            except OSError:
                if shard.section.index == section.index:
                    raise
                # A newer one has just replaced it.

    def _parts(self, section: Section, writer: BackupWriter) -> Generator[bytes, None, None]:
        """Yields a shard's snapshot and history in the backup's format.

        It runs on a thread. From its first part until it is closed, it holds the file and the trees.
        """
        head, slices = (sound(self._snapshots.read(section.shard, section.index), section.shard) for _ in range(2))
        rows = live_rows(archive_of(head, self._engine.settings.storage.volume))
        yield from writer.shard(section, chain([next(slices)], slices), rows)

"""Lists and stores backups by a child process (cli/backup_process.py), which spares the node's loop and memory.

The child's standard input has a pickled `Job`, with the secrets, and then the backup. Its output is an `Outcome`.
If the node dies, that input ends early, and the child stores nothing. The child is started by `subprocess`, because
uvloop would fork, which holds the loop the longer the more memory the node has.
"""

from __future__ import annotations

import asyncio
import pickle
import socket
import subprocess
import sys
from collections.abc import AsyncGenerator, Awaitable, Callable
from contextlib import aclosing, suppress
from dataclasses import dataclass
from pathlib import Path
from typing import NamedTuple

import msgspec

from riverbus import limits
from riverbus.core.model.status import BackupInventory
from riverbus.messages import BusError
from riverbus.runtime.backups.record import BackupFailed, Reason
from riverbus.runtime.config.backup_section import Backup

PROGRAM = (sys.executable, "-P", "-m", "riverbus.cli.backup_process")
_EXIT_S = 3.0  # for a child to remove what it has half written

Content = AsyncGenerator[bytes, None]


class Job(NamedTuple):
    settings: Backup
    cluster_id: str
    data: Path  # the node's directory
    stores: bool  # otherwise it lists


class Outcome(msgspec.Struct):
    times: list[int] = []  # when the listed backups began, or the stored one, in Unix seconds
    failure: tuple[Reason, str] | None = None
    inventory: BackupInventory | None = None


@dataclass(eq=False)
class ChildJobs:
    """The `Jobs` of schedule.py. A cancelled call ends its child before it returns."""

    _cluster_id: str
    _data: Path
    _begin_backup: Callable[[], Awaitable[Content]]
    _on_inventory: Callable[[BackupInventory], None] = lambda _: None

    async def times(self, settings: Backup) -> list[int]:
        return await self._times_of(Job(settings, self._cluster_id, self._data, stores=False), None)

    async def store(self, settings: Backup) -> int:
        try:
            async with aclosing(await self._begin_backup()) as content:
                job = Job(settings, self._cluster_id, self._data, stores=True)
                [begun_at] = await self._times_of(job, content)
        except BusError as error:
            raise BackupFailed("node", f"the node can't make a backup now: {error}") from None
        return begun_at

    async def _times_of(self, job: Job, content: Content | None) -> list[int]:
        outcome = await _carry_out(job, content)
        if outcome.inventory is not None:
            self._on_inventory(outcome.inventory)
        return outcome.times


async def _carry_out(job: Job, content: Content | None) -> Outcome:
    """Runs a child to its end, and returns its outcome. Raises BackupFailed."""
    try:
        ours, theirs = socket.socketpair()
        with ours, theirs:
            process = subprocess.Popen(  # noqa: ASYNC220 - see the header
                PROGRAM, stdin=theirs.fileno(), stdout=subprocess.PIPE, stderr=subprocess.PIPE, process_group=0
            )
            theirs.close()
            output, errors = await _attend(process, ours, job, content)
    except TimeoutError:
        work = "storing a backup in" if job.stores else "listing"
        raise BackupFailed(
            "timeout", f"{work} {job.settings.to} stalled and was aborted: check that the destination responds"
        ) from None
    except OSError as error:
        raise BackupFailed("process", f"cannot start the backup process: {error}") from None
    try:
        outcome = msgspec.json.decode(output, type=Outcome)
    except msgspec.DecodeError:
        raise BackupFailed("process", _why_ended(process.returncode, errors)) from None
    if outcome.failure is not None:
        raise BackupFailed(*outcome.failure)
    return outcome


async def _attend(
    process: subprocess.Popen[bytes], feed: socket.socket, job: Job, content: Content | None
) -> tuple[bytes, bytes]:
    """Feeds a child, and returns its output and errors. Raises TimeoutError. In any case the child is ended."""
    loop = asyncio.get_running_loop()
    ended = loop.run_in_executor(None, process.communicate)
    feed.setblocking(False)
    try:
        async with asyncio.timeout(limits.BACKUP_LIST_S) as watchdog:
            with suppress(ConnectionError), feed:  # the child has given up, and its outcome says why
                await loop.sock_sendall(feed, pickle.dumps(job))
                if content is not None:
                    await _send(content, feed, watchdog)
            return await asyncio.shield(ended)
    finally:
        for end in (process.terminate, process.kill):
            if not ended.done():
                end()
                await asyncio.wait([ended], timeout=_EXIT_S)


async def _send(content: Content, feed: socket.socket, watchdog: asyncio.Timeout) -> None:
    """Sends a backup. Each part puts the timeout off, and the end leaves the time to verify all of them."""
    loop, size = asyncio.get_running_loop(), 0
    watchdog.reschedule(loop.time() + limits.BACKUP_STALL_S)
    async for data in content:
        await loop.sock_sendall(feed, data)
        size += len(data)
        watchdog.reschedule(loop.time() + limits.BACKUP_STALL_S)
    watchdog.reschedule(loop.time() + limits.BACKUP_STALL_S + size / limits.BACKUP_VERIFY_BYTES_PER_S_MIN)


def _why_ended(code: int, errors: bytes) -> str:
    how = f"by signal {-code}" if code < 0 else f"with exit code {code}"
    last_line = errors.decode(errors="replace").strip().splitlines()[-1:]
    return ": ".join([f"the backup process ended {how}", *last_line])

"""Writes the trees that a peer sends, and keeps them from being collected until their snapshot is installed."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from queue import SimpleQueue

from riverbus import limits
from riverbus._native import HistoryDamaged, Import, Tree, Volume
from riverbus.runtime.disk.storage import stop_at_io_error
from riverbus.wire.peers.frame_types import BulkTree

_BLOCKS_WAITING_MAX = 4


class TreeIntake:
    """Receives the history trees of one shard from a peer.

    The trees outlast a fetch, because the next snapshot mostly names the same ones.
    """

    def __init__(self, loop: asyncio.AbstractEventLoop, volume: Volume | None) -> None:
        self._loop = loop
        self._volume = volume
        self._held: dict[int, Tree] = {}
        self._release: asyncio.TimerHandle | None = None

    async def lacking(self, offered: Sequence[BulkTree]) -> list[BulkTree]:
        """Holds the offered trees that this node has, and no others. Returns the rest. Raises OSError."""

        def poll() -> None:
            assert self._volume is not None, "a bug in Riverbus: a node without a disk receives history from a peer"
            for unwanted in self._held.keys() - {each.id for each in offered}:
                del self._held[unwanted]
            for each in offered:
                self._held.pop(each.id, None)  # it may have been found damaged since
                with suppress(HistoryDamaged):
                    self._held[each.id] = self._volume.open_tree(each.id, each.flushes)

        await asyncio.to_thread(poll)
        return [each for each in offered if each.id not in self._held]

    @contextmanager
    def holding(self) -> Iterator[None]:
        """Keeps the held trees during the block, and for FETCHED_TREES_KEPT_S after it.

        Put it around a fetch, including its wait for the fetches of other shards.
        """
        if self._release is not None:
            self._release.cancel()
        yield
        self._release = self._loop.call_later(limits.FETCHED_TREES_KEPT_S, self._held.clear)

    async def take(self, offered: BulkTree, next_block: Callable[[], Awaitable[bytes]]) -> None:
        """Writes one tree from the blocks that `next_block` returns.

        An empty block ends the tree. Without that, nothing of it stays. Raises OSError.
        """
        waiting: SimpleQueue[bytes | None] = SimpleQueue()
        room = asyncio.Semaphore(_BLOCKS_WAITING_MAX)

        def blocks() -> Iterator[bytes]:
            while block := waiting.get():
                self._loop.call_soon_threadsafe(room.release)
                yield block
            if block is None:
                raise OSError(
                    "the transfer of a history file was cut short: "
                    "if this repeats, check the sending node and the network"
                )

        writing = self._loop.run_in_executor(None, self._write, offered, blocks())
        writing.add_done_callback(lambda _: room.release())
        try:
            while not writing.done() and (block := await next_block()):
                waiting.put(block)
                await room.acquire()
            waiting.put(b"")
        finally:
            waiting.put(None)
            failure = await writing
        if failure is not None:
            raise OSError(f"cannot write tree {offered.id:016x}: {failure}. Check this node's disk")

    def _write(self, offered: BulkTree, blocks: Iterator[bytes]) -> str | None:
        """Writes a tree, and holds it. Returns why that failed, or None. Runs on a thread."""
        try:
            tree = Import(self._volume).tree(offered.is_segment, offered.flushes, blocks, offered.id)
        except (OSError, ValueError) as error:
            stop_at_io_error(self._loop, error)
            return str(error)
        if tree is None:
            return "it is empty"
        self._held[tree.id] = tree
        return None

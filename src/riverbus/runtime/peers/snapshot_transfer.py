"""Transfers snapshots between nodes, over connections of their own, so that they never delay a link.

    fetching node                    serving node
    REQUEST shard, index  --------->
                          <---------  TREE*, OFFER size, digest      or MISSING reason
    TREE                  --------->                          for each tree that it lacks
                          <---------  CHUNK ..., an empty CHUNK      or MISSING reason
    START offset          --------->                          after the part that an earlier try fetched
                          <---------  CHUNK offset, checksum, data ...
Both ends give up if nothing moves for SNAPSHOT_FETCH_STALL_S. Files are read and written in threads. All transfers from
a node share one rate. A fetch calls its `done` exactly once, unless this node stops first.
"""

from __future__ import annotations

import asyncio
import os
from collections import deque
from collections.abc import Callable, Coroutine, Generator
from functools import partial
from typing import Any, TypeVar

import structlog
import xxhash

from riverbus import limits
from riverbus._native import Export, HistoryDamaged, Tree
from riverbus.core.model.membership import name_of
from riverbus.core.state.snapshot.trees import archive_of, trees_in
from riverbus.runtime.disk.snapshots import Done, SnapshotFile, SnapshotStore, Source, read_slices, uncache
from riverbus.runtime.peers.connection import Owner, PeerConnection, spawn
from riverbus.runtime.peers.tree_intake import TreeIntake
from riverbus.wire.peers.frame_types import (
    BulkChunk,
    BulkMissing,
    BulkOffer,
    BulkRequest,
    BulkStart,
    BulkTree,
    Frame,
    Role,
)

log = structlog.get_logger("riverbus.bulk")

F = TypeVar("F", bound=Frame)
Connect = Callable[[int, Role, Owner], Coroutine[Any, Any, PeerConnection]]

_FRAMES_WAITING_MAX = 16  # with more unhandled frames the socket is not read
_PATIENCE_S = 6 * limits.SNAPSHOT_FETCH_STALL_S  # for START: the other node may have to check an earlier part first
_RETRY_PAUSE_S = 0.2
_FULL_DISK_PAUSE_S = 2.0  # as soon as a fetch has failed, the leader offers the snapshot again
_PROGRESS_S = 10.0  # between two lines in the log
_PACE_AHEAD_S = 0.01  # a shorter sleep is not worth its turn


class BulkError(OSError):
    """This try failed, but another one may succeed."""


class HopelessError(Exception):
    """Another try would fail too."""


class FullDiskError(HopelessError):
    """This node can't write the snapshot down."""


class _Progress:
    """Logs the progress of a long fetch. Sizes are those on the serving node's disk."""

    def __init__(self, loop: asyncio.AbstractEventLoop, shard: int, total: int) -> None:
        self.left = self._total = total  # `left` includes all of the part that is arriving
        self._loop = loop
        self._shard = shard
        self.text = ""
        self._logged_at = loop.time()

    def report(self, of_part: int) -> None:
        if self._loop.time() - self._logged_at >= _PROGRESS_S:
            self._logged_at, done = self._loop.time(), self._total - self.left + of_part
            log.info("fetching a snapshot", shard=self._shard, bytes=done, total_bytes=self._total)
            self.text = f"shard {self._shard}: {done // limits.MIB} of {self._total // limits.MIB} MiB"


class SnapshotTransfers:
    """Sends this node's snapshots, and fetches those of others."""

    def __init__(self, loop: asyncio.AbstractEventLoop, store: SnapshotStore, connect: Connect) -> None:
        self.bytes_in = 0  # of chunks, since the start
        self._loop = loop
        self._store = store
        self._connect = connect
        self._paced_until = 0.0
        self._serving = 0
        self._sent: dict[Source, int] = {}  # what several peers fetch stays in the page cache until the last has it
        self._fetching: set[tuple[int, int]] = set()
        self._intakes: dict[int, TreeIntake] = {}  # by shard
        self._progress: dict[int, _Progress] = {}
        self._fetch_slots = asyncio.Semaphore(limits.SNAPSHOT_FETCHES_MAX)
        self._tasks: dict[asyncio.Task[None], None] = {}

    @property
    def has_room(self) -> bool:
        return self._serving < limits.SNAPSHOT_SERVES_MAX

    @property
    def progress(self) -> str:
        """Describes how far the fetches that take long have come."""
        return ", ".join(each.text for each in self._progress.values() if each.text)

    def serve(self, connection: PeerConnection) -> None:
        """Send a snapshot to a peer that has dialed for one and has authenticated."""
        talk = _Talk()
        talk.on_handshake(connection)
        connection.owner = talk
        self._start(self._serve(talk, connection), f"snapshot for {connection.address}")

    def fetch(self, peer: int, shard: int, index: int, done: Done) -> None:
        """Begins to fetch a snapshot from a peer. Implements `Snapshots.fetch` of core/ports/interfaces.py."""
        if (shard, index) in self._fetching:
            self._loop.call_soon(done, f"snapshot {index} of shard {shard} is being fetched already")
            return
        self._fetching.add((shard, index))
        self._start(
            self._fetch(peer, shard, index, done), f"snapshot {index} of shard {shard} from node {name_of(peer)}"
        )

    def close(self) -> None:
        for task in self._tasks:
            task.cancel()

    async def wait_closed(self) -> None:
        await asyncio.gather(*self._tasks, return_exceptions=True)

    def _start(self, work: Coroutine[Any, Any, None], name: str) -> None:
        task = spawn(self._loop, work, name)
        self._tasks[task] = None
        task.add_done_callback(self._tasks.pop)

    # --- fetching -----------------------------------------------------------------------------------------------------

    async def _fetch(self, peer: int, shard: int, index: int, done: Done) -> None:
        with self._intakes.setdefault(shard, TreeIntake(self._loop, self._store.volume)).holding():
            async with self._fetch_slots:
                failure = await self._fetch_by_tries(peer, shard, index)
        self._fetching.discard((shard, index))
        if failure is None:
            log.info("fetched a snapshot", shard=shard, index=index, peer=peer)
        else:
            log.warning("could not fetch a snapshot", shard=shard, index=index, peer=peer, reason=failure)
        done(failure)

    async def _fetch_by_tries(self, peer: int, shard: int, index: int) -> str | None:
        failure = None
        for attempt in range(1 + limits.SNAPSHOT_FETCH_RETRIES):
            if attempt:
                await asyncio.sleep(_RETRY_PAUSE_S * attempt)
            try:
                await self._try_to_fetch(peer, shard, index)
                return None
            except HopelessError as error:
                if isinstance(error, FullDiskError):
                    await asyncio.sleep(_FULL_DISK_PAUSE_S)
                return str(error)
            except OSError as error:
                failure = str(error) or type(error).__name__
        return f"given up after {1 + limits.SNAPSHOT_FETCH_RETRIES} tries: {failure}"

    async def _try_to_fetch(self, peer: int, shard: int, index: int) -> None:
        talk = _Talk()
        connection = await self._connect(peer, Role.BULK, talk)
        file: SnapshotFile | None = None
        try:
            await talk.wait_ready()
            connection.send(BulkRequest(shard, index))
            trees: list[BulkTree] = []
            while isinstance(frame := await _answer(talk), BulkTree) and len(trees) < limits.SNAPSHOT_TREES_MAX:
                trees.append(frame)
            offer = _expect(frame, BulkOffer)
            trees = trees and await self._intakes[shard].lacking(trees)
            file = await self._store.open_fetched(shard, index, offer.digest)
            progress = _Progress(self._loop, shard, offer.size - file.size + sum(tree.size for tree in trees))
            self._progress[shard] = progress
            for tree in trees:
                await self._check_room(file, progress.left)
                connection.send(tree)
                await self._receive_tree(talk, self._intakes[shard], tree, progress)
            await self._check_room(file, progress.left)
            await self._receive(talk, connection, file, offer, progress)
            committed: asyncio.Future[str | None] = self._loop.create_future()
            file.commit(committed.set_result, (offer.size, offer.digest))
            failure = await committed
            if failure is not None:
                raise FullDiskError(failure)
        finally:
            connection.drop("the fetch is over")
            self._progress.pop(shard, None)
            if file is not None:
                file.release()

    async def _check_room(self, file: SnapshotFile, bytes_to_come: int) -> None:
        if missing := await self._store.writer.run(partial(file.missing_room, bytes_to_come)):
            mebibytes = -(-missing // limits.MIB)
            raise FullDiskError(f"the disk needs {mebibytes} MiB more for snapshot {file.index} of shard {file.shard}")

    async def _next_chunk(self, talk: _Talk, at: int) -> bytes:
        chunk = _expect(await _answer(talk), BulkChunk)
        if chunk.offset != at or xxhash.xxh3_64_intdigest(chunk.data) != chunk.checksum:
            raise BulkError(
                f"a chunk was damaged in transit, at byte {at} of the snapshot: if this repeats, check the network"
            )
        self.bytes_in += len(chunk.data)
        return chunk.data

    async def _receive_tree(self, talk: _Talk, intake: TreeIntake, tree: BulkTree, progress: _Progress) -> None:
        at = 0

        async def next_block() -> bytes:
            nonlocal at
            block = await self._next_chunk(talk, at)
            at += len(block)
            progress.report(min(at, tree.size))
            return block

        await intake.take(tree, next_block)
        progress.left -= tree.size

    async def _receive(
        self, talk: _Talk, connection: PeerConnection, file: SnapshotFile, offer: BulkOffer, progress: _Progress
    ) -> None:
        at = start = file.size
        connection.send(BulkStart(at))
        while at < offer.size:
            if not (data := await self._next_chunk(talk, at)):
                raise BulkError(f"the snapshot's sender stopped early, at byte {at}: see that node's log")
            file.write(data)
            at += len(data)
            progress.report(at - start)
            if file.backlog_bytes > limits.SNAPSHOT_BACKLOG_BYTES_MAX:
                await self._store.writer.run(lambda: None)  # wait until all queued data is written
            if file.failure is not None:
                raise FullDiskError(file.failure)

    # --- serving ------------------------------------------------------------------------------------------------------

    async def _serve(self, talk: _Talk, connection: PeerConnection) -> None:
        self._serving += 1
        source: Source | None = None
        trees: dict[BulkTree, Tree] = {}
        try:
            request = _expect(await talk.next(), BulkRequest)
            try:
                source = await self._store.open_source(request.shard, request.log_index)
                await self._store.reader.run(partial(self._open_trees, source, trees))
            except OSError as error:
                connection.send(
                    BulkMissing(
                        f"no snapshot {request.log_index} of shard {request.shard} here: {error.strerror or error}"
                    )
                )
                connection.close("there is no such snapshot")
                return
            for offered in trees:
                connection.send(offered)
            connection.send(BulkOffer(source.size, source.digest))
            while isinstance(wanted := await talk.next(_PATIENCE_S), BulkTree) and wanted in trees:
                await self._send_tree(connection, _blocks_of(trees.pop(wanted)))
            await self._send(connection, source, _expect(wanted, BulkStart).offset)
            await asyncio.wait([connection.lost], timeout=_PATIENCE_S)  # the other node closes when it has everything
        except OSError as error:
            log.info("a snapshot transfer was interrupted", address=connection.address, reason=str(error))
        finally:
            self._serving -= 1
            trees.clear()
            if source is not None:
                self._sent.pop(source, None)
                self._store.release_source(source)
            if connection.is_open:
                connection.drop("the snapshot was sent")

    def _open_trees(self, source: Source, trees: dict[BulkTree, Tree]) -> None:
        """Opens the history trees that a snapshot names, and adds them to `trees`. Runs on a thread. Raises OSError."""
        if (volume := self._store.volume) is not None:
            for is_segment, tree in trees_in(archive_of(read_slices(source.descriptor, 0, source.size), volume)):
                trees[BulkTree(tree.id, is_segment, *tree.flushes, tree.bytes)] = tree

    async def _send_tree(self, connection: PeerConnection, blocks: Generator[bytes, None, None]) -> None:
        at = 0
        try:
            while (data := await self._store.reader.run(lambda: next(blocks, None))) is not None:
                await self._send_chunk(connection, BulkChunk(at, xxhash.xxh3_64_intdigest(data), data))
                at += len(data)
        except HistoryDamaged as error:
            connection.send(BulkMissing(f"the serving node's history is damaged: {error}"))
            connection.close("a tree is damaged")
            raise
        finally:
            self._store.reader.submit(blocks.close)

    async def _send(self, connection: PeerConnection, source: Source, at: int) -> None:
        while at < source.size:
            count = min(limits.SNAPSHOT_CHUNK_BYTES, source.size - at)
            self._sent[source] = at
            sent_to_all = min(sent for each, sent in self._sent.items() if each.digest == source.digest)
            data, checksum = await self._store.reader.run(
                partial(_read_chunk, source.descriptor, count, at, sent_to_all)
            )
            await self._send_chunk(connection, BulkChunk(at, checksum, data))
            at += count

    async def _send_chunk(self, connection: PeerConnection, chunk: BulkChunk) -> None:
        await self._pace(len(chunk.data))
        connection.send(chunk)
        await self._wait_taken(connection)

    async def _pace(self, count: int) -> None:
        now = self._loop.time()
        self._paced_until = max(self._paced_until, now) + count / self._store.bytes_per_s
        if self._paced_until - now > _PACE_AHEAD_S:
            await asyncio.sleep(self._paced_until - now)

    async def _wait_taken(self, connection: PeerConnection) -> None:
        """Wait until the socket has taken the written data. Raises BulkError if it takes nothing for too long."""
        while True:
            unsent = connection.backlog_bytes()
            try:
                async with asyncio.timeout(limits.SNAPSHOT_FETCH_STALL_S):
                    await connection.wait_writable()
            except TimeoutError:
                if connection.backlog_bytes() < unsent:
                    continue
                raise BulkError(
                    "the receiving node has stopped reading the snapshot: check that node and the network"
                ) from None
            if not connection.is_open:
                raise BulkError(connection.reason or "closed")
            return


class _Talk(Owner):
    """Lets a coroutine take the frames of a connection one by one."""

    def __init__(self) -> None:
        self._connection: PeerConnection | None = None  # once its handshake is done
        self._frames: deque[Frame] = deque()
        self._failure: str | None = None
        self._is_reading = True
        self._has_news = asyncio.Event()

    def on_handshake(self, connection: PeerConnection) -> None:
        self._connection = connection
        self._has_news.set()

    def on_frames(self, connection: PeerConnection, frames: list[Frame]) -> None:
        self._frames.extend(frames)
        if self._is_reading and len(self._frames) > _FRAMES_WAITING_MAX:
            self._is_reading = False
            connection.pause_reading()
        self._has_news.set()

    def on_lost(self, connection: PeerConnection) -> None:
        self._failure = connection.reason
        self._has_news.set()

    async def wait_ready(self) -> None:
        """Waits until the handshake is done. Raises BulkError if it fails or takes too long."""
        while self._connection is None:
            await self._wait(None)

    async def next(self, patience_s: float = limits.SNAPSHOT_FETCH_STALL_S) -> Frame:
        """Returns the next frame. Raises BulkError if the connection is lost, or no byte comes for `patience_s`."""
        connection = self._connection
        assert connection is not None
        while not self._frames:
            heard = connection.bytes_in
            try:
                await self._wait(patience_s)
            except TimeoutError:
                if connection.bytes_in == heard:
                    raise BulkError(
                        f"no data arrived for {patience_s:g} s during a snapshot transfer: check the other node and "
                        "the network"
                    ) from None
        frame = self._frames.popleft()
        if not self._is_reading and not self._frames:
            self._is_reading = True
            connection.resume_reading()
        return frame

    async def _wait(self, timeout_s: float | None) -> None:
        if self._failure is not None:
            raise BulkError(self._failure)
        self._has_news.clear()
        async with asyncio.timeout(timeout_s):
            await self._has_news.wait()


async def _answer(talk: _Talk) -> Frame:
    if isinstance(frame := await talk.next(), BulkMissing):
        raise HopelessError(frame.reason)
    return frame


def _expect(frame: Frame, kind: type[F]) -> F:
    if not isinstance(frame, kind):
        raise BulkError(
            f"a {type(frame).__name__} came instead of a {kind.__name__} during a snapshot transfer: "
            "check that both nodes run compatible releases"
        )
    return frame


def _blocks_of(tree: Tree) -> Generator[bytes, None, None]:
    yield from filter(None, Export.whole(tree))
    yield b""


def _read_chunk(descriptor: int, count: int, at: int, sent_to_all: int) -> tuple[bytes, int]:
    data = os.pread(descriptor, count, at)
    if len(data) < count:
        raise BulkError("the snapshot file is shorter than it was when its transfer began: check this node's disk")
    uncache(descriptor, sent_to_all)
    return data, xxhash.xxh3_64_intdigest(data)

"""Writes and reads a stream that has an end, such as an AI answer. Browsers read the same stream over HTTP.

    async with stream.writer() as answer:
        await answer.pipe(model(question))

A message is an entry with JSON in the field `data`. An attempt that fails leaves a last entry with the field
`streamError`. Anybody else who closes the stream stops its writer, which is in writing/.

A reader gets its messages by BUS.READ, which also reports the end and gaps. XREAD BLOCK only wakes it.
"""

from __future__ import annotations

import inspect
from collections.abc import AsyncGenerator, Callable, Iterator
from contextlib import suppress
from math import ceil
from typing import Any

from riverbus.client.commander import Commander, Retry
from riverbus.client.connection import encode_command
from riverbus.client.history import Position, read_history
from riverbus.client.stream_json import failure_of, payload_of
from riverbus.client.stream_link import Page, StreamEnd, StreamLink
from riverbus.client.values import Message, StreamFailed, StreamGone, id_from, id_from_bytes
from riverbus.client.writing.attempt import LEASE_S, Again, WriterOptions
from riverbus.client.writing.leases import LeaseKeeper
from riverbus.client.writing.writer import StreamWriter
from riverbus.limits import STREAM_TTL_S_MAX
from riverbus.messages import ID_MIN, Unavailable
from riverbus.messages.http_streams import FAILURES

__all__ = ["PREFIX", "Cursor", "Stream", "StreamWriter"]

PREFIX = "stream:"  # of the built-in app's streams
# Closing a stream does not wake XREAD. The end mostly follows a message at once, so the waits begin short and double.
_WAIT_MS_MIN, _WAIT_MS_MAX = 20, 1000


class Stream:
    """A stream of JSON messages, returned by `Bus.stream` or by `App.stream` in `riverbus.contrib.pusher`."""

    def __init__(
        self,
        key: str,
        ttl: float | None,
        shared: Callable[[], Commander],
        own: Callable[[], Commander],
        keeper: Callable[[], LeaseKeeper],
    ) -> None:
        """`shared` returns the bus's connection, `own` makes one for a reader, and `keeper` renews leases."""
        if ttl is not None and not 0 < ttl <= STREAM_TTL_S_MAX:
            raise ValueError(f"ttl must be above 0 and at most {STREAM_TTL_S_MAX} seconds, got {ttl!r}")
        self.key = key
        self._link = StreamLink(key, ttl, shared)
        self._keeper = keeper
        self._own = own

    def __repr__(self) -> str:
        return f"<Stream {self.key}>"

    async def create(self) -> None:
        """Create the stream if it does not exist, and set its expiry in the same atomic step.

        A stream that already exists keeps its expiry, unless you have passed `ttl`.

        A writer creates the stream automatically. Call this method only if a reader may arrive before the writer
        starts.
        """
        await self._link.create(self._own)

    def writer(
        self,
        *,
        again: Again = None,
        lease: float = LEASE_S,
        retry_within: float = 0.0,
        name: str | None = None,
        create: bool = True,
        from_step: str | None = None,
    ) -> StreamWriter:
        """Return a writer for an `async with` block, which creates the stream on entry and closes it on exit.

        Each block is one attempt to write the stream. If an earlier attempt is still open or has failed, the block
        raises `StreamTaken`, unless you pass `again`:

        - `again="restart"` replaces the earlier attempt's messages.
        - `again="continue"` appends to the earlier attempt's messages. If you also pass `from_step`, the messages
          written since that `StreamWriter.step` are removed first, which readers see as a restart.

        A stream that is already complete or stopped is never changed. With `create=False`, the block raises
        `StreamGone` if the stream does not exist, for example because it was deleted.

        If your process crashes, readers are notified within `lease` seconds. After any failure, the stream stays open
        for `retry_within` seconds, so that another attempt can take over.

        `name` identifies the writer in the console, and defaults to the host name, program name and process ID.
        """
        return StreamWriter(self, WriterOptions(again, lease, retry_within, name, create, from_step))

    async def stop(self) -> None:
        """Close the stream. You can call this method from any process.

        Readers finish their iteration, and the writer exits its block when it writes its next message. Nothing happens
        if the stream is already closed or does not exist.
        """
        with suppress(StreamGone):
            await self._link.close()

    async def how_ended(self) -> StreamEnd | None:
        """Return how the stream ended, or `None` if it is still open.

        The result is `"complete"`, `"stopped"`, `"failed"`, `"cancelled"` or `"abandoned"`. A stream that was written
        with XADD is reported as `"complete"` even if it was stopped.

        Raises `StreamGone` if the stream does not exist.
        """
        return await self._link.end_of(await self._link.read(b"LAST", b"0"))

    async def read(
        self, *, since: Position | None = None, last: int | None = None, on_restart: Callable[[], object] | None = None
    ) -> AsyncGenerator[Message[Any], None]:
        """Yield the stream's messages until it is closed, once each and in order, even across failovers.

        Reading starts at the first message by default. Pass `since` to start after a message ID, or pass `last` to
        start with that many of the most recent messages.

        If another attempt replaces the stream's messages, `on_restart` is called and reading starts again at the first
        message. The callback may be async, and should clear any output that you have displayed.

        Raises:

        - `StreamFailed`, after the last message, if the writer failed.
        - `StreamGone` if all or part of the stream is missing, or if it restarts and you did not pass `on_restart`.
        - `Unavailable` if no node responds before the deadline.
        """
        cursor = Cursor(self, since, last, follows_restarts=on_restart is not None)
        try:
            while not cursor.is_at_end:
                messages = await cursor.fetch()
                if messages is not None:
                    for message in messages:
                        yield message
                elif on_restart is not None and inspect.isawaitable(clearing := on_restart()):
                    await clearing
        finally:
            await cursor.close()

    async def entries(
        self, first: Position = "-", last: Position = "+", limit: int | None = None, reverse: bool = False
    ) -> list[Message]:
        """Return the currently stored entries with their raw `fields`. The arguments work as in `Bus.history`."""
        return await read_history(self._link.commander(), self._link.key, (first, last), limit, reverse, is_stream=True)


class Cursor:
    """The position of one reader, for `read` here and in riverbus/sync.py."""

    def __init__(self, stream: Stream, since: Position | None, last: int | None, *, follows_restarts: bool) -> None:
        if last is not None and since is not None:
            raise ValueError("read must be given either since or last, got both")
        if last is not None and last < 0:
            raise ValueError(f"last must be 0 or more, got {last!r}")
        after = ID_MIN if since is None else id_from(since)
        self._start = (b"AFTER", after.to_bytes()) if last is None else (b"LAST", b"%d" % last)
        self._link = stream._link
        self._follows_restarts = follows_restarts
        self._waiter = stream._own()
        self._incarnation: int | None = None
        self._attempt = 1  # until a page names it
        self.is_at_end = False

    async def fetch(self) -> Iterator[Message[Any]] | None:
        """Waits for messages or the end, or returns None at a restart. The iterator may raise StreamFailed."""
        wait_ms = _WAIT_MS_MIN
        while True:
            try:
                page = await self._next_page()
            except StreamGone:
                if self._follows_restarts and await self._restart():
                    return None
                raise
            if page[b"entries"] or self.is_at_end:
                return self._messages_of(page, await self._link.end_of(page))
            await self._wait(page[b"next"], wait_ms)
            wait_ms = min(2 * wait_ms, _WAIT_MS_MAX, ceil(self._waiter.deadline * 1000 / 2))

    async def close(self) -> None:
        self._waiter.close()

    async def _wait(self, after: bytes, wait_ms: int) -> None:
        words = b"XREAD", b"COUNT", b"1", b"BLOCK", b"%d" % wait_ms, b"STREAMS", self._link.key, after
        with suppress(Unavailable):  # the next read reports an outage
            await self._waiter.run(encode_command(*words), Retry.READ)

    async def _next_page(self) -> Page:
        page = await self._link.read(*self._start)
        if self._incarnation not in (None, page[b"incarnation"]):
            raise StreamGone(f"{self._link.name} was replaced by another stream: read it again from its beginning")
        self._move(page, page[b"next"])
        self.is_at_end = bool(page[b"closed"])
        return page

    async def _restart(self) -> bool:
        """Moves to the beginning and returns True, if a later attempt has replaced the stream."""
        page = await self._link.read(b"LAST", b"0")
        if page[b"incarnation"] == self._incarnation or page.get(b"attempt", 0) <= self._attempt:
            return False
        self._move(page, ID_MIN.to_bytes())
        return True

    def _move(self, page: Page, after: bytes) -> None:
        self._incarnation = page[b"incarnation"]
        self._attempt = page.get(b"attempt", 0)
        self._start = b"AFTER", after

    def _messages_of(self, page: Page, end: StreamEnd | None) -> Iterator[Message[Any]]:
        for id_, fields in page[b"entries"]:
            if (failure := failure_of(fields)) is not None:
                raise self._failed(failure)
            yield Message(self._link.name, id_from_bytes(id_), payload_of(fields))
        if end is not None and end in FAILURES:
            raise self._failed(end)

    def _failed(self, failure: str) -> StreamFailed:
        return StreamFailed(f"{self._link.name} is incomplete: its attempt has ended as {failure!r}")

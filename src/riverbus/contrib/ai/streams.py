"""Names the streams of a conversation, and reads and appends their entries.

Each command has one key, so the streams may lie in different shards.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass, field
from typing import Any, TypeVar

from riverbus.client.bus import Bus
from riverbus.client.commander import Retry
from riverbus.client.stream_json import DATA, failure_of, json_of, payload_of
from riverbus.client.stream_link import Page
from riverbus.client.streams import Stream
from riverbus.client.values import StreamGone, id_from_bytes
from riverbus.limits import STREAM_TTL_S_MAX
from riverbus.messages import ID_MIN

T = TypeVar("T")
R = TypeVar("R")

_STREAMS_AT_ONCE = 16
_TTL_S = 30 * 86400.0
_DELETIONS_TTL_S_MIN = 30 * 86400.0  # a client that has slept must still learn of a deletion
_JOURNAL_TTLS = 1.5  # a journal must outlast its answer, or a late job would run the tools again


class ChatStreams:
    def __init__(self, bus: Bus, prefix: str, ttl: float | None) -> None:
        """Without `ttl`, the default applies, but never shortens the life of a stream that exists."""
        self._bus = bus
        self.prefix = prefix
        self.ttl = _TTL_S if ttl is None else ttl
        self._is_default_ttl = ttl is None
        self.turns = self._named("turns", self.ttl)
        self.deletions = self._named("deletions", max(self.ttl, _DELETIONS_TTL_S_MIN))

    def answer(self, turn_id: str) -> Stream:
        return self._named(f"answers/{turn_id}", self.ttl)

    def message(self, digest: str) -> Stream:
        return self._named(f"messages/{digest}", self.ttl)

    def journal(self, turn_id: str) -> Stream:
        return self._named(f"journals/{turn_id}", min(_JOURNAL_TTLS * self.ttl, STREAM_TTL_S_MAX))

    async def epoch(self) -> str | None:
        """Returns the id of the last deletion, if there was one."""
        page = await _maybe_page(self.deletions, b"LAST", b"1")
        return payload_of(page[b"entries"][0][1]).get("epoch") if page and page[b"entries"] else None

    def _named(self, name: str, ttl: float) -> Stream:
        stream = self._bus.stream(name, prefix=self.prefix, ttl=ttl)
        stream._link.is_minimum_ttl = self._is_default_ttl
        return stream


@dataclass(slots=True)
class Contents:
    """What a stream has had at one moment."""

    incarnation: int
    attempt: int
    end: str | None
    last_id: bytes
    payloads: list[Any] = field(default_factory=list)
    size: int = 0


async def read_state(stream: Stream) -> Contents | None:
    """Returns a stream's state without its payloads, or None if it is absent."""
    page = await _maybe_page(stream, b"LAST", b"0")
    if page is None:
        return None
    end = await stream._link.end_of(page)
    return Contents(page[b"incarnation"], page.get(b"attempt", 0), end, page[b"next"])


async def read_contents(stream: Stream, after: bytes | None = None) -> Contents | None:
    """Returns what a stream has now, or None if it is absent. Raises StreamGone if it was trimmed."""
    first_page = _maybe_page(stream, b"AFTER", after or ID_MIN.to_bytes())
    contents, page = await asyncio.gather(read_state(stream), first_page)
    if contents is None:
        return None
    while page is not None and page[b"incarnation"] == contents.incarnation:
        contents.payloads += [payload_of(fields) for _, fields in page[b"entries"] if failure_of(fields) is None]
        contents.size += sum(len(fields[-1]) for _, fields in page[b"entries"])
        if not page[b"entries"] or id_from_bytes(page[b"next"]) >= id_from_bytes(contents.last_id):
            contents.last_id = page[b"next"]
            return contents
        page = await _maybe_page(stream, b"AFTER", page[b"next"])
    now = await read_state(stream)
    if now is None:
        return None
    if now.incarnation != contents.incarnation:
        return await read_contents(stream, after)
    raise StreamGone(f"{stream.key} has lost entries: a conversation's streams must not be trimmed")


async def append(stream: Stream, entry: Any, *, key: str | None = None) -> bytes | None:
    """Appends to a stream if that exists, and returns the id. Without a `key`, a failover may store the entry twice."""
    link = stream._link
    once = () if key is None else (b"IDMP", b"turns", key.encode())
    entry_id: bytes | None = await link.run(
        Retry.ONCE, b"XADD", link.key, b"NOMKSTREAM", *once, b"*", DATA, json_of(entry)
    )
    return entry_id


async def create_with(stream: Stream, entry: Any) -> None:
    """Appends to a stream that may be absent, and sets its expiry in the same step."""
    link = stream._link
    if link.is_minimum_ttl and await append(stream, entry) is not None:
        await link.renew()
    else:
        await link.commander().transact((b"XADD", link.key, b"*", DATA, json_of(entry)), *link.first_expiry)


async def renew(stream: Stream) -> None:
    await stream._link.renew()


async def remove(stream: Stream) -> None:
    await stream._link.run(Retry.ONCE, b"DEL", stream._link.key)


async def for_each(work: Callable[[T], Awaitable[R]], items: Sequence[T]) -> list[R]:
    """Returns the work's result for each item. It works on a few at a time."""
    results: list[R] = []
    for first in range(0, len(items), _STREAMS_AT_ONCE):
        results += await asyncio.gather(*map(work, items[first : first + _STREAMS_AT_ONCE]))
    return results


async def _maybe_page(stream: Stream, *options: bytes) -> Page | None:
    try:
        return await stream._link.read(*options)
    except StreamGone:
        return None

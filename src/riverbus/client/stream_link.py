"""The commands on one stream that its readers and writers share."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import closing
from math import ceil
from typing import Any, Literal, TypeAlias, cast

from riverbus.client.commander import Commander, Retry
from riverbus.client.connection import encode_command
from riverbus.client.stream_json import failure_of
from riverbus.client.values import Refused, StreamGone, name_of
from riverbus.limits import WRITER_TTL_MS_DEFAULT

StreamEnd: TypeAlias = Literal["complete", "stopped", "failed", "cancelled", "abandoned"]
Page: TypeAlias = dict[bytes, Any]  # a reply of BUS.READ

TTL_S = WRITER_TTL_MS_DEFAULT / 1000
_GROUP = b"riverbus:create"  # only XGROUP CREATE makes an empty stream without a writer


class StreamLink:
    def __init__(self, name: str, ttl: float | None, commander: Callable[[], Commander]) -> None:
        """Without `ttl`, only a stream that is created here gets an expiry."""
        self.name = name
        self.key = name_of(name)
        self.ttl = ttl
        self.is_minimum_ttl = False  # if True, `ttl` never shortens the life of a stream that exists
        self.commander = commander
        self._expire = b"PEXPIRE", self.key, milliseconds(ttl or TTL_S)

    @property
    def first_expiry(self) -> list[tuple[bytes, ...]]:
        """The commands that set the expiry in a transaction that may create the stream."""
        return [(*self._expire, b"NX"), (*self._expire, b"GT")] if self.is_minimum_ttl else [self._expire]

    async def run(self, retry: Retry, *words: bytes) -> Any:
        return await self.commander().run(encode_command(*words), retry)

    async def renew(self) -> None:
        """Postpones the expiry, if the stream exists."""
        await self.run(Retry.ONCE, *self._expire, *([b"GT"] if self.is_minimum_ttl else []))

    async def create(self, own: Callable[[], Commander]) -> None:
        """`own` makes a connection that no other call uses."""
        kind = await self.run(Retry.READ, b"TYPE", self.key)
        if kind not in (b"none", b"stream"):  # the transaction would give that key an expiry
            raise Refused("WRONGTYPE", f"{self.name} is a key of another type: delete it, or use another name")
        creation = (
            (b"XGROUP", b"CREATE", self.key, _GROUP, b"$", b"MKSTREAM"),
            (b"XGROUP", b"DESTROY", self.key, _GROUP),
            *self.first_expiry,
        )
        if self.is_minimum_ttl and kind == b"stream":
            await self.renew()
        elif self.ttl is not None:
            await self.commander().transact(*creation)
        elif kind == b"none":
            with closing(own()) as commander:
                await commander.transact_if_absent(self.key, *creation)

    async def read(self, *options: bytes) -> Page:
        """Returns the reply of BUS.READ. Raises StreamGone."""
        try:
            page: Page | None = await self.run(Retry.READ, b"BUS.READ", self.key, *options)
        except Refused as error:
            if error.code == "GONE":
                raise StreamGone(f"{self.name}: {error.reason}") from None
            raise
        if page is None:
            raise self.absent()
        return page

    async def end_of(self, page: Page) -> StreamEnd | None:
        """Returns the end that a page has reached. Without a writer, it is a marked failure, or else complete."""
        if not page[b"closed"]:
            return None
        if page[b"end"]:
            return cast(StreamEnd, page[b"end"].decode())
        entries = page[b"entries"] or (await self.read(b"LAST", b"1"))[b"entries"]
        failure = failure_of(entries[-1][1]) if entries else None
        if failure is None:
            return "complete"
        return "cancelled" if failure == "cancelled" else "failed"

    async def close(self) -> None:
        try:
            await self.run(Retry.ONCE, b"BUS.CLOSE", self.key)
        except Refused as error:
            if error.reason == "no such key":
                raise self.absent() from None
            raise

    def absent(self) -> StreamGone:
        return StreamGone(f"there is no stream {self.name}: it has expired, was deleted, or was not created yet")


def milliseconds(seconds: float) -> bytes:
    return b"%d" % ceil(seconds * 1000)

"""Writes a stream by XADD, where BUS.TAKE is refused: below level 12, at a node of 0.4, or by a user's ACL.

There is no lease, and an earlier attempt can't be fenced. So a job that runs again gets an error instead of its stream.

The writer chooses rising ids, so the stream refuses a repeated XADD however late it comes. IDMP would forget it after
100 messages, and a node that was paused may deliver it later than that.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable, Sequence

from riverbus.client.commander import Retry
from riverbus.client.stream_json import DATA, ERROR
from riverbus.client.stream_link import Page, StreamEnd, StreamLink
from riverbus.client.values import Refused, StreamFailed, StreamTaken, id_from_bytes
from riverbus.client.writing.attempt import WriterOptions, WritingAttempt, lack_of_steps
from riverbus.messages import ID_MIN, MessageId

_RENEWALS_PER_TTL = 8
_POLL_S = 1.0  # nothing else notifies an idle writer of a Stop
_CLAIM = b"riverbus:writer"  # a group, which only one attempt can create


def needs_xadd(refusal: Refused) -> bool:
    """True if this reply to BUS.TAKE leaves XADD as a way to write."""
    return refusal.code in ("NOTYET", "NOPERM") or refusal.reason.startswith("unknown command")


class XaddAttempt(WritingAttempt):
    def __init__(self, link: StreamLink, options: WriterOptions) -> None:
        super().__init__(link, options)
        self.number = 1
        self.idle_s = min(self.idle_s, _POLL_S)
        self._last_id = ID_MIN
        self._renewed_at = asyncio.get_running_loop().time()
        self._has_written = False
        # A batch that is repeated goes on from here.
        self._stored_count = 0
        self._unanswered_id: MessageId | None = None
        self._is_closing = False

    async def take(self, probe: Callable[[], None]) -> None:
        if self.options.from_step is not None:
            raise lack_of_steps()
        if self.options.create:
            await self.link.create()
        else:
            await self.link.run(Retry.READ, *self.link.expire_command)
        try:
            page = await self._check_open()
        except StreamFailed:
            raise self._taken() from None
        if page.get(b"attempt"):
            raise self._taken()
        if self.options.again is not None:
            await self._claim()

    async def send(self, messages: Sequence[bytes], is_last: bool) -> MessageId:
        await self._postpone_expiry()
        for message in messages[self._stored_count :]:
            await self._append(DATA, message)
            self._stored_count += 1
            self._has_written = True
        if is_last:
            await self._complete()
        elif not messages:
            await self._check_open()
        self._stored_count = 0
        return self._last_id

    async def give_up(self, failure: StreamEnd) -> None:
        """Marks the stream, and closes it. Without the mark it stays open, or it would pass for complete."""
        await self._append(ERROR, failure.encode())
        await self.link.close()
        self.end = failure

    def release(self) -> None:
        """Does nothing, for there is no lease."""

    async def _claim(self) -> None:
        """Raises StreamTaken unless this is the first attempt. Another may live, and have written nothing yet."""
        page = await self.link.read(b"LAST", b"1")
        if page[b"entries"]:
            raise self._taken()
        if not await self._create_claim():
            raise self._taken()

    async def _create_claim(self) -> bool:
        """Creates the group that shows a writer. False if it exists."""
        try:
            await self.link.run(Retry.ONCE, b"XGROUP", b"CREATE", self.link.key, _CLAIM, b"$")
        except Refused as error:
            if error.code == "BUSYGROUP":
                return False
            raise
        return True

    def _taken(self) -> StreamTaken:
        return StreamTaken(
            f'{self.link.name} has had another attempt: again="restart" and again="continue" need a cluster at '
            "level 12, and the rights to BUS.TAKE, BUS.APPEND, BUS.END and BUS.LEASE"
        )

    async def _complete(self) -> None:
        if not self._is_closing:
            await self._check_open()  # BUS.CLOSE can't report a Stop: its own first try may have closed the stream
            if not self._has_written:
                await self._create_claim()  # or the close would count as a Stop before any writer
        self._is_closing = True
        await self.link.close()
        self.end = "complete"

    async def _postpone_expiry(self) -> None:
        now = asyncio.get_running_loop().time()
        if now - self._renewed_at > self.link.ttl / _RENEWALS_PER_TTL:
            await self.link.run(Retry.READ, *self.link.expire_command)
            self._renewed_at = now

    async def _check_open(self) -> Page:
        """Learns the stream's last id, and raises if it is closed or gone."""
        page = await self.link.read(b"LAST", b"0")
        self._last_id = max(self._last_id, id_from_bytes(page[b"next"]))
        if (end := await self.link.end_of(page, "stopped")) is not None:
            raise self._ended(end)
        return page

    async def _append(self, field: bytes, value: bytes) -> None:
        while True:
            id_ = self._unanswered_id or max(self._last_id.next(), MessageId(time.time_ns() // 1_000_000, 0))
            self._last_id = self._unanswered_id = id_
            is_stored = await self._store(id_.to_bytes(), field, value)
            self._unanswered_id = None
            if is_stored:
                return
            await self._check_open()

    async def _store(self, id_: bytes, field: bytes, value: bytes) -> bool:
        """Stores an entry under this id. False if the stream is closed or gone, or others have written beyond it."""
        link = self.link
        try:
            return await link.run(Retry.ONCE, b"XADD", link.key, b"NOMKSTREAM", id_, field, value) is not None
        except Refused as error:
            if "stream is closed" in error.reason:
                return False
            if "equal or smaller" not in error.reason:
                raise
        stored: list[object] = await link.run(Retry.READ, b"XRANGE", link.key, id_, id_)
        return stored == [[id_, [field, value]]]  # by a try whose reply was lost

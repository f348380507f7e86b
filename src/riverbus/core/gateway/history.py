"""`History` at a gateway. It fetches pages from the home, and keeps the newest messages of channels that are read.

The home answers at the feed's position, and the feed brings everything later. So a reader that has reached the end of a
page goes on in the channel's tail, and the end of the tail is where live delivery goes on.
"""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Callable
from functools import partial
from typing import TYPE_CHECKING
from weakref import WeakValueDictionary

import msgspec

from riverbus import limits
from riverbus.core.gateway.fetches import HomeReads, Leases, Remote
from riverbus.core.history import ReadResult
from riverbus.feed_messages import FedRun, ReadHistory
from riverbus.messages import Message, MessageId

if TYPE_CHECKING:
    from riverbus.core.gateway.home import HomeLink
    from riverbus.core.gateway.streams import KnownStreams
    from riverbus.core.ports import Backend

_Answer = tuple[MessageId, MessageId, ReadResult | None, list[Message]]
_Key = tuple[bytes, MessageId | None, int, int]  # the fields of `ReadHistory`
_MESSAGE_COST, _RUN_COST = 50, 300


class _Known(msgspec.Struct):
    """`tail` has all messages after `start`. It is None until somebody has read a page."""

    last: MessageId
    start: MessageId
    end: MessageId
    tail: list[FedRun] | None = None
    tail_bytes: int = 0


class RemoteHistory:
    def __init__(self, backend: Backend, home: HomeLink, reads: HomeReads, streams: KnownStreams) -> None:
        self._backend = backend
        self._reads = reads
        self.is_stream = streams.is_stream
        self.leases = Leases("history", home, backend, self._forget)
        self.known: dict[bytes, _Known] = {}
        self._remotes = WeakValueDictionary[_Key, Remote]()  # each lives as long as a reader needs it
        self.tail_bytes = 0
        self.on_last_id: Callable[[bytes, MessageId], None] = lambda channel, last_id: None  # at the feed's position

    # --- History ----------------------------------------------------------------------------------------------------

    def read_after(self, channel: bytes, after: MessageId, bytes_max: int, kinds: int) -> ReadResult:
        known = self.known.get(channel)
        if known is not None and after >= known.start:
            self.leases.renew(channel)
            return _read_tail(known.tail or [], after, bytes_max, kinds)
        page: ReadResult = self._fetched((channel, after, kinds, 0)).value[2]
        return page._replace(more=page.more or self.known[channel].last > page.cursor)

    def newest(self, channel: bytes, count: int) -> list[Message]:
        """Only the first has its body. Later messages may have come since the home has answered."""
        return list(self._fetched((channel, None, 0, count)).value[3])

    def last_id(self, channel: bytes) -> MessageId:
        return self._known(channel).last

    def end(self, channel: bytes) -> MessageId:
        return self._known(channel).end

    def _known(self, channel: bytes) -> _Known:
        if channel not in self.known:
            self._fetched((channel, None, 0, 0))
        self.leases.renew(channel)
        return self.known[channel]

    def _fetched(self, key: _Key) -> Remote:
        """Raises NotYet."""
        channel, remote = key[0], self._remotes.get(key)
        if remote is not None and remote.is_over and not remote.error and channel in self.known:
            self.leases.renew(channel)
            return remote
        if remote is None or remote.is_over:
            take = partial(self._take, channel)
            remote = self._remotes[key] = Remote(self.leases, channel, ReadHistory(0, *key), _Answer, take)
        raise self._reads.miss(remote)

    # --- the home tells ---------------------------------------------------------------------------------------------

    def _take(self, channel: bytes, answer: _Answer) -> None:
        last, end, page, _ = answer
        self.on_last_id(channel, last)
        known = self.known.get(channel)
        if known is None or known.tail is None:
            self.known[channel] = _Known(last, end, end, None if page is None else [])

    def on_runs(self, runs: list[FedRun]) -> None:
        for run in runs:
            if (known := self.known.get(run[0])) is not None:
                known.last = known.end = run[2].plus(len(run[3]) - 1)
                if known.tail is None:
                    known.start = known.end
                else:
                    known.tail.append(run)
                    size = _RUN_COST + _MESSAGE_COST * len(run[3]) + sum(map(len, run[3]))
                    known.tail_bytes += size
                    self.tail_bytes += size
        if self.tail_bytes > limits.GATEWAY_WINDOW_BYTES:
            self.tail_bytes = 0
            for known in self.known.values():
                known.tail, known.tail_bytes, known.start = None, 0, known.end

    def on_skipped(self, shard: int) -> None:
        for channel in [name for name in self.known if self._backend.shard_of(name) == shard]:
            self._forget(channel)

    def _forget(self, channel: bytes) -> None:
        if (known := self.known.pop(channel, None)) is not None:
            self.tail_bytes -= known.tail_bytes

    def invariants(self) -> None:
        assert self.tail_bytes == sum(known.tail_bytes for known in self.known.values())


def _read_tail(tail: list[FedRun], after: MessageId, bytes_max: int, kinds: int) -> ReadResult:
    runs: list[tuple[int, MessageId, list[bytes]]] = []
    for at in range(bisect_right(tail, after, key=lambda run: run[2].plus(len(run[3]) - 1)), len(tail)):
        if bytes_max <= 0 and runs:
            return ReadResult(None, runs, after, True)
        _, kind, first, payloads = tail[at]
        if first <= after:
            first, payloads = after.plus(1), payloads[after.seq + 1 - first.seq :]
        if kinds >> kind & 1:
            runs.append((kind, first, payloads))
            bytes_max -= sum(map(len, payloads)) + _MESSAGE_COST * len(payloads)
        after = first.plus(len(payloads) - 1)
    return ReadResult(None, runs, after, False)

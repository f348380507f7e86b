"""Implements `History` on a gateway by fetching messages from the upstream node (`home`), one page at a time.

Only the upstream node knows which messages are still retained, so the gateway caches no history. A page is given only
to the readers that were waiting for it, never to a later reader. Nothing therefore needs to be invalidated when
messages are erased, trimmed or expired.

A page reflects the position of the gateway's feed at the time of the answer, but the feed may deliver more messages
before a waiting reader runs. Those messages are attached to the page as its *tail*. Live delivery continues from the
end of the tail.
"""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Callable
from functools import partial
from typing import NamedTuple
from weakref import WeakValueDictionary

import msgspec

from riverbus import limits
from riverbus.core.gateway.fetches import HomeReads, KnownStreams, Leases, Remote
from riverbus.core.gateway.home import HomeLink
from riverbus.core.loop.cold_reads import fetching
from riverbus.core.loop.steps import Task
from riverbus.core.ports.interfaces import Backend, ReadResult
from riverbus.messages import Message, MessageId
from riverbus.messages.feed import FedRun, ReadHistory, ReadHistoryPage
from riverbus.messages.history_pages import HistoryPage, HistoryQuery

_Key = tuple[bytes, MessageId | None, int, int, MessageId | None]  # the fields of `ReadHistory`
_MESSAGE_COST, _RUN_COST = 50, 300


class _Answer(NamedTuple):
    last: MessageId
    end: MessageId
    page: ReadResult | None
    newest: list[Message]
    is_unknown: bool = False


class _Tail(msgspec.Struct, weakref=True):
    """Consecutive runs of a channel, as the feed has brought them. It lives as long as a page refers to it."""

    runs: list[FedRun] = []
    size_bytes: int = 0


class _Known(msgspec.Struct):
    last: MessageId
    end: MessageId
    checked: MessageId | None = None  # the last ID that was found, which all channels of an event stream may ask about


class _Fetched(NamedTuple):
    page: ReadResult | None
    newest: list[Message]
    tail: _Tail
    is_unknown: bool


class RemoteHistory:
    def __init__(self, backend: Backend, home: HomeLink, reads: HomeReads, streams: KnownStreams) -> None:
        self._backend = backend
        self._reads = reads
        self.is_stream = streams.is_stream
        self.leases = Leases("history", home, backend, self._forget)
        self.known: dict[bytes, _Known] = {}
        self._remotes = WeakValueDictionary[_Key, Remote]()  # each lives as long as a reader needs it
        self._tails = WeakValueDictionary[bytes, _Tail]()  # those that still grow
        self.on_last_id: Callable[[bytes, MessageId], None] = lambda channel, last_id: None  # at the feed's position

    # --- History ----------------------------------------------------------------------------------------------------

    def read_after(self, channel: bytes, after: MessageId, bytes_max: int, kinds: int) -> ReadResult:
        known = self.known.get(channel)
        if known is not None and after >= known.end:
            self.leases.renew(channel)
            return ReadResult(None, [], after, False)
        page, _, tail, _ = self._fetched((channel, after, kinds, 0, None))
        assert page is not None
        if not page.more:
            later = _read_tail(tail.runs, page.cursor, bytes_max, kinds)
            page = later._replace(gap_until=page.gap_until, runs=page.runs + later.runs)
        return page._replace(more=page.more or self.known[channel].last > page.cursor)

    def newest(self, channel: bytes, count: int) -> list[Message]:
        """Returns a channel's newest messages, fetched from the home.

        Only the first has its body. Later messages may have come since the home has answered.
        """
        return list(self._fetched((channel, None, 0, count, None)).newest)

    def page(self, channel: bytes, query: HistoryQuery) -> Task[HistoryPage]:
        return fetching(self._reads.volume, partial(self._fetched_page, ReadHistoryPage(0, channel, query)))

    def _fetched_page(self, request: ReadHistoryPage) -> HistoryPage:
        awaited = self._reads.take_awaited()
        if awaited is None or not awaited.is_for(request):
            raise self._reads.miss(Remote(self.leases, request.channel, request, HistoryPage, lambda page: page))
        page: HistoryPage = awaited.value
        return page

    def last_id(self, channel: bytes) -> MessageId:
        return self._known(channel).last

    def end(self, channel: bytes) -> MessageId:
        return self._known(channel).end

    def is_unknown(self, channel: bytes, id_: MessageId) -> bool:
        if (known := self.known.get(channel)) is not None and id_ in (known.end, known.checked):
            return False
        is_unknown = self._fetched((channel, None, 0, 0, id_)).is_unknown
        if not is_unknown:
            self.known[channel].checked = id_
        return is_unknown

    def _known(self, channel: bytes) -> _Known:
        if channel not in self.known:
            self._fetched((channel, None, 0, 0, None))
        self.leases.renew(channel)
        return self.known[channel]

    def _fetched(self, key: _Key) -> _Fetched:
        """Returns the home's answer if the present reader has just waited for it. Else raises NotYet, to fetch it."""
        channel, request, awaited = key[0], ReadHistory(0, *key), self._reads.take_awaited()
        if awaited is not None and awaited.is_for(request) and channel in self.known:
            self.leases.renew(channel)
            fetched: _Fetched = awaited.value
            return fetched
        if (remote := self._remotes.get(key)) is None or remote.is_over:
            remote = self._remotes[key] = Remote(self.leases, channel, request, _Answer, partial(self._take, channel))
        raise self._reads.miss(remote)

    # --- records from the home ----------------------------------------------------------------------------------------

    def _take(self, channel: bytes, answer: _Answer) -> _Fetched:
        last, end, page, newest, is_unknown = answer
        self.on_last_id(channel, last)
        self.known[channel] = _Known(last, end)
        tail = _Tail() if page is None else self._tails.setdefault(channel, _Tail())
        return _Fetched(page, newest, tail, is_unknown)

    def on_runs(self, runs: list[FedRun]) -> None:
        for run in runs:
            if (known := self.known.get(run[0])) is not None:
                known.last = known.end = run[2].plus(len(run[3]) - 1)
                if (tail := self._tails.get(run[0])) is not None:
                    tail.runs.append(run)
                    tail.size_bytes += _RUN_COST + _MESSAGE_COST * len(run[3]) + sum(map(len, run[3]))
                    if tail.size_bytes > limits.BEHIND_READ_BYTES:
                        del self._tails[run[0]]

    def on_withheld(self, channel: bytes, last: MessageId) -> None:
        self._tails.pop(channel, None)
        if channel in self.known:
            self.known[channel] = _Known(last, last)

    def on_skipped(self, shard: int) -> None:
        for channel in [name for name in self.known if self._backend.shard_of(name) == shard]:
            self._forget(channel)

    def _forget(self, channel: bytes) -> None:
        self.known.pop(channel, None)
        self._tails.pop(channel, None)

    def invariants(self) -> None:
        assert all(name in self.known for name in self._tails)
        assert all(tail.size_bytes <= limits.BEHIND_READ_BYTES for tail in self._tails.values())


def _read_tail(tail: list[FedRun], after: MessageId, bytes_max: int, kinds: int) -> ReadResult:
    """Returns the messages of these kinds after an id from fed runs, up to about `bytes_max`."""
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

"""Implements `StreamSource` (core/streams/ports.py) on a gateway, for clients that read streams over HTTP.

A page is served from the stream's *tail*, the gateway's cache of its newest entries (tails.py), or else fetched from
the upstream node (`home`). Concurrent reads of one stream wait for a read index together, in a single request made by
tails.py.

Reads that the tail cannot answer are sent to the upstream node, and identical reads share one request. Sharing is safe
even if the request was sent before the read began. Answers arrive in order with the feed of log entries, so a page
reflects the feed's position on arrival, and that position is already past the reader's read index.

For a live reader, the upstream node sends every change to the stream after the reader's page. Any change other than an
append resets the tail and wakes the readers, which then ask the upstream node again. The gateway therefore needs no
logic of its own for closed streams, expiry or lost offsets.
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Collection
from functools import partial

import msgspec

from riverbus import limits
from riverbus.core.delivery.lease_calls import OnNews
from riverbus.core.delivery.subscriber import Delivery
from riverbus.core.gateway.home import NO_HOME, HomeLink
from riverbus.core.gateway.tails import Tails
from riverbus.core.loop.cold_reads import DROPPED, IsWanted, always_wanted
from riverbus.core.loop.steps import Task
from riverbus.core.ports.queries import ReadStream
from riverbus.core.streams.ports import OnPage
from riverbus.messages import BusError, NotAccepted, Overloaded
from riverbus.messages.feed import ReadPage, RenewLease, TailState
from riverbus.messages.http_streams import LeaseNews, LeaseRequest, Start, StreamPage

_Wanted = tuple[bytes, Start, int | None, int, bool]  # the fields of `ReadPage`
_Answer = tuple[StreamPage, TailState | None]
_READ_US = 30


class _Reader(msgspec.Struct):
    done: OnPage
    is_wanted: IsWanted


class _Reads(msgspec.Struct, eq=False):
    """The reads of one stream that wait for the same read-index request."""

    source: RemoteSource
    channels: tuple[bytes]
    index_request: int
    reads: dict[_Wanted, list[_Reader]]

    def on_read_index(self, fetched: Collection[bytes], expiring: list[int]) -> None:
        self.source.stop_gathering(self)
        self.source.serve(self, self.source.shard_of(self.channels[0]) in expiring, None)

    def hand_over(self) -> None:
        self.source.stop_gathering(self)
        self.source.wait_longer(self)


class _Fetch(msgspec.Struct):
    began: float
    waiting: list[_Reader]


class RemoteSource:
    def __init__(self, registry: Delivery, home: HomeLink, tails: Tails) -> None:
        self._registry = registry
        self._backend, self._home, self._tails = registry.backend, home, tails
        self._gathering: dict[bytes, _Reads] = {}
        self._unsent = OrderedDict[_Wanted, _Fetch]()  # the oldest first
        self._sent: dict[_Wanted, _Fetch] = {}

    def shard_of(self, key: bytes) -> int:
        return self._backend.shard_of(key)

    # --- the port ---------------------------------------------------------------------------------------------------

    def read(self, query: ReadStream, is_live: bool, done: OnPage, is_wanted: IsWanted = always_wanted) -> None:
        key, tails = query.key, self._tails
        if (refusal := self._refusal(key)) is not None:
            done(refusal)
            return
        if (group := self._gathering.get(key)) is None or group.index_request != tails.index_requests:
            group = self._gathering[key] = _Reads(self, (key,), tails.index_requests, {})
            tails.gathered.append(group)
            self._registry.ask_for_turn()
        wanted = key, query.after, query.incarnation, query.bytes_max, is_live
        group.reads.setdefault(wanted, []).append(_Reader(done, is_wanted))

    def peek(self, query: ReadStream) -> StreamPage | None:
        tail = self._tails.by_name.get(query.key)
        if tail is None:
            return None
        tail.is_used = True
        return tail.page(query)

    def renew_lease(self, key: bytes, request: LeaseRequest, done: OnNews) -> None:
        """Leaves the call to the home. After a change of home, the new one gets it again."""
        due_at = self._backend.time() + request.wait_ms / 1000
        renewal = RenewLease(0, key, request)
        self._home.request(renewal, LeaseNews, done, lambda why: done(NotAccepted(why)), waits_since=due_at)

    def _refusal(self, key: bytes) -> BusError | None:
        if not self._home.is_attached:
            return NotAccepted(f"{NO_HOME}; retry is safe")
        if self.shard_of(key) not in self._tails.led:  # it would hold up the read-index request of all other readers
            return NotAccepted("the shard has no leader in reach; retry is safe")
        return None

    # --- after the read-index request ---------------------------------------------------------------------------------

    def stop_gathering(self, group: _Reads) -> None:
        if self._gathering.get(key := group.channels[0]) is group:
            del self._gathering[key]

    def wait_longer(self, group: _Reads) -> None:
        """Serves reads after a read index of their own, because the shared request has failed or is slow.

        This one takes as long as a command may, but says nothing about expiry.
        """
        self._backend.await_read_index((self.shard_of(group.channels[0]),), partial(self.serve, group, True))

    def serve(self, group: _Reads, may_have_expired: bool, error: BusError | None) -> None:
        if error is None:
            self._registry.spawn(self._serve(group, may_have_expired))  # it may have thousands of reads
        else:
            self._fail([reader for waiting in group.reads.values() for reader in waiting], error)

    def _serve(self, group: _Reads, may_have_expired: bool) -> Task[None]:
        """Answers each stream read of the group from the gateway's cache of newest entries, or else asks the home."""
        for wanted, waiting in group.reads.items():
            if not _is_awaited(waiting):
                yield from _hand_out(waiting, DROPPED)
                continue
            page = self.peek(ReadStream(*wanted[:-1]))
            if page is not None and not (may_have_expired and page.facts and page.facts.expire_ms is not None):
                yield from self._show(wanted[0], waiting, page)
            else:
                self._fetch(wanted, waiting)
                yield _READ_US

    def _fail(self, waiting: list[_Reader], error: BusError) -> None:
        self._registry.spawn(_hand_out(waiting, error))

    # --- pages from the home ------------------------------------------------------------------------------------------

    def _fetch(self, wanted: _Wanted, waiting: list[_Reader]) -> None:
        if (fetch := self._sent.get(wanted) or self._unsent.get(wanted)) is None:
            fetch = self._unsent[wanted] = _Fetch(self._backend.time(), [])
        fetch.waiting += waiting
        self._send()

    def _send(self) -> None:
        while self._unsent and len(self._sent) < limits.GATEWAY_FETCHES_MAX:
            wanted, fetch = self._unsent.popitem(last=False)
            request = ReadPage(0, *wanted)
            refusal = self._refusal(request.key) if _is_awaited(fetch.waiting) else DROPPED
            if refusal is None and request.follows:
                refusal = None if self._tails.pin(request.key) else Overloaded("this gateway follows too many streams")
            if refusal is not None:
                self._fail(fetch.waiting, refusal)
                continue
            self._sent[wanted] = fetch
            self._home.request(request, _Answer, partial(self._on_answer, wanted), partial(self._on_error, wanted))

    def _on_answer(self, wanted: _Wanted, answer: _Answer) -> None:
        page, state = answer
        self._tails.on_page(wanted[0], page, state)
        self._registry.spawn(self._show(wanted[0], self._end(wanted), page))

    def _show(self, key: bytes, waiting: list[_Reader], page: StreamPage) -> Task[None]:
        """Hands a page to the readers that wait for it.

        The feed goes on meanwhile. A reader that gets its page only after a change must be woken again.
        """
        yield from _hand_out(waiting, page)
        if page.status == "found" and not self._tails.is_shown_by(key, page):
            self._registry.blocked.on_run(key)

    def _on_error(self, wanted: _Wanted, text: str) -> None:
        """Fails the readers of a request to the home.

        `text` is that of the home's error reply, or says that the link is lost.
        """
        if text.startswith("ERR "):
            self._fail(self._end(wanted), BusError(text.removeprefix("ERR ")))
        else:
            self._fail(self._end(wanted), NotAccepted(text.removeprefix(f"{NotAccepted.code} ")))

    def _end(self, wanted: _Wanted) -> list[_Reader]:
        """Closes a request to the home, and sends the next ones. Returns the readers that wait for it."""
        key, *_, follows = wanted
        if follows:
            self._tails.unpin((key,))
        fetch = self._sent.pop(wanted)
        self._send()
        return fetch.waiting

    def on_tick(self, too_old: float) -> None:
        """Fails the reads that have waited too long for the home.

        A request that was sent stays open, because the home follows its stream whenever it answers.
        """
        late = [fetch for fetch in self._sent.values() if fetch.began <= too_old and fetch.waiting]
        while self._unsent and next(iter(self._unsent.values())).began <= too_old:
            late.append(self._unsent.popitem(last=False)[1])
        for fetch in late:
            waiting, fetch.waiting, fetch.began = fetch.waiting, [], self._backend.time()
            self._fail(waiting, NotAccepted("this gateway's upstream node did not answer; retry is safe"))


def _is_awaited(waiting: list[_Reader]) -> bool:
    return any(reader.is_wanted() for reader in waiting)


def _hand_out(waiting: list[_Reader], outcome: StreamPage | BusError) -> Task[None]:
    for reader in waiting:
        reader.done(outcome)
        yield _READ_US

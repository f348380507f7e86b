"""Caches the newest entries of the streams that a gateway's clients are reading.

The cache for one stream is a `Tail`. The upstream node (`home`) keeps it current through the feed
(core/feeds/tails.py). A tail contains every entry of its stream with an ID above its `floor`, as of the feed's
position. Entries are kept briefly, for readers that immediately ask for more.

A new reader first waits for a read index, which it shares with the other readers in the same `_IndexRequest`. The
reader is then answered from the tails, or blocks. XREAD BLOCK (xread.py) and HTTP readers (pages.py) both work this
way.

If the gateway changes its upstream node, or the feed skips entries, the tails are fetched again while blocked readers
continue to wait. A reader that has missed an entry is then below the new floor, so its read is sent to the upstream
node.
"""

from __future__ import annotations

from collections import Counter, deque
from collections.abc import Callable, Collection, Iterable, Iterator
from functools import partial
from itertools import islice
from typing import Protocol, cast

import msgspec
from msgspec.structs import replace

from riverbus import limits
from riverbus.commands import NEWEST, XRead
from riverbus.core.delivery.subscriber import Delivery
from riverbus.core.gateway.home import HomeLink
from riverbus.core.handlers.blocking import BlockingCommand
from riverbus.core.ports.queries import ReadStream
from riverbus.core.sessions.long_replies import CHUNK_BYTES
from riverbus.messages import ID_MAX, ID_MIN, XADD, EntryRun, MessageId
from riverbus.messages.feed import ForgetTails, ReadTails, TailsFed, TailState
from riverbus.messages.http_streams import NOW, StreamFacts, StreamPage

_Answer = tuple[list[TailState], list[int]]
_STREAMS_MAX = 64  # of one reader
_REQUEST_READERS_MAX = 1024
_FORGOTTEN_PER_TICK = 4096
_TAIL_COST, _RUN_COST, _ENTRY_COST = 1000, 400, 50
_new = tuple.__new__  # makes a named tuple in half the time


class Tail(msgspec.Struct, eq=False):
    """The newest entries of one stream, as the feed has brought them."""

    kind: str = "unknown"  # or that of `TailState`
    last: MessageId = ID_MAX
    floor: MessageId = ID_MAX
    runs: list[EntryRun] = []
    is_used: bool = True  # since its lease began
    facts: StreamFacts | None = None  # of the last page since it was reset, with the present expiry

    def after(self, start: MessageId, limit: int) -> list[EntryRun] | None:
        """Returns the first entries above `start`. None if only the home knows them, or if they are many.

        A single entry may have any size. Otherwise the home would send a copy of a large entry for each reader.
        """
        if start < self.floor:
            return None
        found = []
        size = 0
        for run in reversed(self.runs):
            first, _, bodies = run
            if first <= start:
                unread = bodies[start.seq + 1 - first.seq :] if first.ms == start.ms else None
                if unread:
                    found.append(EntryRun(start.plus(1), XADD, unread))
                break
            found.append(run)
            size += _ENTRY_COST * len(bodies) + sum(map(len, bodies))
            if size > CHUNK_BYTES and (len(found) > 1 or len(bodies) > 1):
                return None
        taken = []
        while found and limit > 0:
            run = found.pop()
            taken.append(run if len(run.bodies) <= limit else run._replace(bodies=run.bodies[:limit]))
            limit -= len(run.bodies)
        return taken

    def page(self, query: ReadStream) -> StreamPage | None:
        """Answers a stream read from the cached newest entries. Returns None if only the home can answer it.

        The answer is the home's at the feed's position, except for the floor in its facts.

        None if only the home knows.
        """
        facts = self.facts
        after = self.last if query.after == NOW else query.after
        if facts is None or not isinstance(after, tuple):
            return None
        is_same_stream = query.incarnation in (None, facts.incarnation)
        if not is_same_stream or not self._has_offset(after, facts):
            return None
        runs = self.after(after, limits.STREAM_PAGE_ENTRIES_MAX)
        if runs is None:
            return None
        size = sum([sum(map(len, run.bodies)) for run in runs])
        if size > query.bytes_max:
            return None
        cursor = runs[-1].first.plus(len(runs[-1].bodies) - 1) if runs else after
        found = [(kind, first, bodies) for first, kind, bodies in runs]
        return StreamPage("found", replace(facts, tail=self.last), found, cursor)

    def _has_offset(self, offset: MessageId, facts: StreamFacts) -> bool:
        """True if the tail can vouch that this offset is one of the present stream.

        An id between two entries may be lost by a restore. A new stream's floor is the end of the former one.
        """
        if facts.tail == ID_MIN or offset < facts.floor:
            return False
        is_an_end = offset in (self.last, facts.tail)
        is_last_dropped = offset == self.floor and self.floor > facts.floor
        if is_an_end or is_last_dropped:
            return True
        for first, _, bodies in reversed(self.runs):
            if first <= offset:
                return first.ms == offset.ms and offset.seq < first.seq + len(bodies)
        return False


class IndexReader(Protocol):
    """A reader that waits for a read index from the home. It gets one of the two calls."""

    @property
    def channels(self) -> tuple[bytes, ...]: ...

    def on_read_index(self, fetched: Collection[bytes], expiring: list[int]) -> None:
        """Goes on with the read, now that the feed has passed its read index.

        In the `expiring` shards, a stream's time may be over, though no entry of the log has removed it yet.
        """

    def hand_over(self) -> None:
        """Leaves the read to the home, because the request for a read index has failed or takes too long."""


class _IndexRequest(msgspec.Struct, eq=False):
    """The readers that wait for one read index, and the names whose state comes with it."""

    readers: list[IndexReader]
    names: dict[bytes, None]
    began: float


class Tails:
    """Keeps the tails that a gateway follows, and gets read indexes for their readers."""

    def __init__(self, registry: Delivery, home: HomeLink) -> None:
        self._backend = registry.backend
        self._home = home
        self._blocked = registry.blocked
        self.by_name: dict[bytes, Tail] = {}
        self.led: set[int] = set()  # the shards whose leader is in reach
        self.gathered: deque[IndexReader] = deque()  # for the next read-index request
        self.index_requests = 0  # that have begun
        self._index_request: _IndexRequest | None = None
        self._leases: deque[tuple[float, bytes]] = deque()  # one for each tail, by their ends
        self._names_bytes = 0
        self._held: deque[tuple[float, Tail, int]] = deque()  # for each run: until when, its tail, and its size
        self._held_bytes = 0
        self._asking = Counter[bytes]()  # the home may begin to watch these at any time
        self._lost: Iterator[bytes] | None = None  # tails of blocked readers, which are fetched again

    # --- readers ----------------------------------------------------------------------------------------------------

    def may_serve(self, command: XRead) -> bool:
        """True unless it is known at once that an XREAD needs the home. Creates the caches that its streams lack."""
        if len(command.channels) > _STREAMS_MAX or NEWEST in command.after:
            return False
        for name, after in zip(command.channels, command.after, strict=True):
            if self._backend.shard_of(name) not in self.led:
                return False
            tail = self.by_name.get(name)
            if tail is None:
                if not self._add(name):
                    return False
            elif tail.kind == "other":
                return False
            else:
                tail.is_used = True
                if tail.kind == "stream" and after is not None and after < tail.floor:  # type: ignore[operator]
                    return False
        return True

    def _add(self, name: bytes) -> bool:
        """Creates an empty cache for a stream's newest entries, which expires if unused. False if there is no room."""
        if self._names_bytes >= limits.GATEWAY_TAIL_NAMES_BYTES:
            return False
        self.by_name[name] = Tail()
        self._names_bytes += _TAIL_COST + len(name)
        self._leases.append((self._backend.time() + limits.GATEWAY_LEASE_S, name))
        return True

    def pin(self, name: bytes) -> bool:
        """Keeps a stream's cache from expiring until `unpin`, and creates it if need be. False if there is no room.

        It is for a request that makes the home send that stream's changes.
        """
        if name not in self.by_name and not self._add(name):
            return False
        self._asking[name] += 1
        return True

    def unpin(self, names: Iterable[bytes]) -> None:
        for name in names:
            left = self._asking.pop(name) - 1
            if left:
                self._asking[name] = left

    def is_shown_by(self, name: bytes, page: StreamPage) -> bool:
        """True if the stream has not changed since this page was read."""
        tail = self.by_name.get(name)
        if tail is None or tail.facts is None or page.facts is None:
            return False
        return page.facts == replace(tail.facts, floor=page.facts.floor, tail=tail.last)

    def begin_index_request(self) -> None:
        """Asks the home for one read index for the gathered readers.

        Call it at the end of a turn. One request is under way at a time, so a busy home gets few.
        """
        if self._index_request is not None:
            return
        request = _IndexRequest([], {}, self._backend.time())
        shards = set[int]()
        while self.gathered and len(request.readers) < _REQUEST_READERS_MAX:
            if len(request.names) + _STREAMS_MAX > limits.FEED_TAILS_AT_ONCE:
                break
            reader = self.gathered.popleft()
            request.readers.append(reader)
            for name in reader.channels:
                shards.add(self._backend.shard_of(name))
                tail = self.by_name.get(name)
                if tail is not None and tail.kind != "stream":
                    request.names[name] = None  # no record says that an absent key has got another type
        self._index_request = request
        self.index_requests += 1
        self._ask(sorted(shards), list(request.names), partial(self._end_index_request, request))

    def _end_index_request(self, request: _IndexRequest, expiring: list[int] | None) -> None:
        """Resumes the reads that waited for this read index. If it failed (`expiring` is None), the home gets them."""
        if self._index_request is request:
            self._index_request = None
            for reader in request.readers:
                if expiring is None:
                    reader.hand_over()
                else:
                    reader.on_read_index(request.names, expiring)

    def _ask(self, shards: list[int], names: list[bytes], done: Callable[[list[int] | None], None]) -> None:
        """Asks the home for a read index of these shards, and for the state of these tails.

        `done` gets the expiring shards, or None after a failure.
        """

        def end(expiring: list[int] | None) -> None:
            self.unpin(names)
            done(expiring)

        def on_answer(answer: _Answer) -> None:
            states, expiring = answer
            self._take([state for state in states if self._kind_of(state[0]) != "stream"])
            end(expiring)

        self._asking.update(names)
        self._home.request(ReadTails(0, shards, names), _Answer, on_answer, lambda _: end(None))

    # --- records from the home ----------------------------------------------------------------------------------------

    def on_fed(self, fed: TailsFed) -> None:
        """Applies new entries, states and expiries to the tails, and wakes their readers."""
        until = self._backend.time() + limits.GATEWAY_TAIL_S
        waiting = self._blocked.waiting
        for name, first, bodies, gone_until in fed.runs:
            tail = self.by_name.get(name)
            if tail is None or tail.kind == "unknown":
                continue
            tail.kind = "stream"
            tail.floor = max(tail.floor, gone_until)
            tail.last = first if len(bodies) == 1 else first.plus(len(bodies) - 1)
            tail.runs.append(_new(EntryRun, (first, XADD, bodies)))
            size = _RUN_COST + _ENTRY_COST * len(bodies) + sum(map(len, bodies))
            self._held.append((until, tail, size))
            self._held_bytes += size
            if name in waiting:
                self._blocked.on_run(name)
        self._take([state for state in fed.states if self._kind_of(state[0]) != "unknown"])  # else of a former watch
        for name, ttl_s, expire_ms in fed.expiries:
            tail = self.by_name.get(name)
            if tail is not None and tail.facts is not None:
                tail.facts = replace(tail.facts, ttl_s=ttl_s, expire_ms=expire_ms)
                self._blocked.on_run(name)
        if self._held_bytes > limits.GATEWAY_TAIL_ENTRIES_BYTES:
            self._drop_entries()

    def on_page(self, name: bytes, page: StreamPage, state: TailState | None) -> None:
        """Updates a stream's tail from the home's answer to `ReadPage`."""
        if state is not None and self._kind_of(name) != "stream":
            self._take([state])
        tail = self.by_name.get(name)
        if tail is not None and tail.kind == "stream" and page.facts is not None:
            tail.facts = page.facts

    def _kind_of(self, name: bytes) -> str:
        return self.by_name[name].kind if name in self.by_name else "unknown"

    def _take(self, states: list[TailState]) -> None:
        """Resets the caches of streams to these states from the home, and wakes the readers blocked on them."""
        for name, kind, last, floor in states:
            if name in self.by_name:
                self._replace(name, Tail(kind, last, floor))
                self._blocked.on_run(name)

    def _replace(self, name: bytes, tail: Tail) -> None:
        old, self.by_name[name] = self.by_name[name], tail
        old.runs.clear()  # they may be erased
        tail.is_used = old.is_used

    def on_lost(self, shard: int | None = None) -> None:
        """Resets the tails of a shard, or of all, because the feed has left out changes."""
        for name, tail in self.by_name.items():
            if tail.kind != "unknown" and (shard is None or self._backend.shard_of(name) == shard):
                self._replace(name, Tail())
        self.recover()

    def on_home_lost(self) -> None:
        self.led.clear()
        self.on_lost()
        while self.gathered:
            self.gathered.popleft().hand_over()

    def recover(self) -> None:
        """Fetches the state of streams that have blocked readers but no valid cache, once there is a home."""
        is_fetching = self._lost is not None
        waiting = self._blocked.waiting
        self._lost = iter([name for name, tail in self.by_name.items() if tail.kind == "unknown" and name in waiting])
        if not is_fetching:
            self._fetch_lost()

    def _fetch_lost(self) -> None:
        def done(expiring: list[int] | None) -> None:
            if expiring is None and self._home.is_attached:
                self._hand_over_blocked(names)
            self._fetch_lost()

        assert self._lost is not None
        names = list(islice(self._lost, limits.FEED_TAILS_AT_ONCE))
        if names and self._home.is_attached:
            self._ask([], names, done)
        else:
            self._lost = None

    def _hand_over_blocked(self, names: list[bytes]) -> None:
        for name in names:
            for reader in self._blocked.waiting.waiters_of(name):
                if isinstance(reader, BlockingCommand):  # only XREAD blocks at a gateway
                    cast(IndexReader, reader).hand_over()
            self._blocked.on_run(name)  # the others ask for a page

    # --- time -------------------------------------------------------------------------------------------------------

    def on_tick(self, now: float) -> None:
        if self._index_request is not None and now - self._index_request.began > limits.GATEWAY_ANSWER_S:
            self._end_index_request(self._index_request, None)
        self._drop_entries()
        self._expire_leases(now)

    def _expire_leases(self, now: float) -> None:
        """Forgets the tails that nobody has used for a whole lease, and renews the other leases that are due."""
        forgotten = []
        for _ in range(_FORGOTTEN_PER_TICK):
            if not self._leases or self._leases[0][0] > now:
                break
            _, name = self._leases.popleft()
            tail = self.by_name[name]
            is_needed = tail.is_used or name in self._blocked.waiting or name in self._asking
            if is_needed:
                tail.is_used = False
                self._leases.append((now + limits.GATEWAY_LEASE_S, name))
            else:
                forgotten.append(name)
                self._names_bytes -= _TAIL_COST + len(name)
                self.by_name.pop(name).runs.clear()
        if forgotten and self._home.is_attached:
            self._home.send(ForgetTails(forgotten))

    def _drop_entries(self) -> None:
        """Drops the entries that are too old or exceed the budget, and raises the floors of their tails."""
        held = self._held
        now = self._backend.time()
        counts = Counter[Tail]()
        while held:
            until, tail, size = held[0]
            is_over_budget = self._held_bytes > limits.GATEWAY_TAIL_ENTRIES_BYTES
            if until > now and not is_over_budget:
                break
            held.popleft()
            self._held_bytes -= size
            counts[tail] += 1
        for tail, count in counts.items():
            if tail.runs:
                first, _, bodies = tail.runs[count - 1]
                tail.floor = max(tail.floor, first.plus(len(bodies) - 1))
                del tail.runs[:count]

    def invariants(self) -> None:
        assert self._held_bytes == sum(size for _, _, size in self._held) <= limits.GATEWAY_TAIL_ENTRIES_BYTES
        assert self._names_bytes == sum(_TAIL_COST + len(name) for name in self.by_name)
        assert len(self._leases) == len(self.by_name)
        readers = [each for each in self._blocked.waiting.waiters() if isinstance(each, BlockingCommand)]
        assert all(name in self.by_name for reader in readers for name in reader.channels)

"""The tails of the streams that a gateway's clients read (core/feeds/tails.py), and XREAD BLOCK on them.

A `Tail` has every entry of its stream above its `floor`, as of the feed's position. Entries stay for a moment, for the
readers that come back at once. A new reader first waits for a read index, which it shares with all others of its
`_IndexRequest`. Then it is answered from the tails, or blocks. Readers over HTTP do the same (pages.py).

The gateway gives no errors of its own. An XREAD below a floor, or in any other doubt, goes to its proxy with the ids
and the time that it has left. After a change of home or a skip, blocked readers wait on while their tails are fetched
again: those that have missed an entry are then below the floor.
"""

from __future__ import annotations

from collections import Counter, deque
from collections.abc import Callable, Collection, Hashable, Iterable, Iterator
from functools import partial
from itertools import islice
from math import ceil
from typing import TYPE_CHECKING, Any, Protocol, Self

import msgspec
from msgspec.structs import replace

from riverbus import limits
from riverbus.commands import NEWEST, Pairs, XRead, without_database
from riverbus.core.handlers.blocking import BlockingCommand
from riverbus.core.loop.steps import NOTHING
from riverbus.core.ports.queries import ReadStream
from riverbus.core.sessions.long_replies import CHUNK_BYTES
from riverbus.messages import ID_MAX, ID_MIN, NULL_ARRAY, SEQ_MAX, XADD, Encoded, Entries, EntryRun, MessageId, Reply
from riverbus.messages.feed import ForgetTails, ReadTails, TailsFed, TailState
from riverbus.messages.http_streams import NOW, StreamFacts, StreamPage

if TYPE_CHECKING:
    from riverbus.core.delivery.replies import PendingReply
    from riverbus.core.gateway.registry import GatewayRegistry
    from riverbus.core.gateway.session import GatewaySession
    from riverbus.core.sessions.registry import Registry

_Answer = tuple[list[TailState], list[int]]
_STREAMS_MAX = 64  # of one reader
_REQUEST_READERS_MAX = 1024
_FORGOTTEN_PER_TICK = 4096
_TAIL_COST, _RUN_COST, _ENTRY_COST = 1000, 400, 50
_new = tuple.__new__  # makes a named tuple in half the time


class Tail(msgspec.Struct, eq=False):
    kind: str = "unknown"  # or that of `TailState`
    last: MessageId = ID_MAX
    floor: MessageId = ID_MAX
    runs: list[EntryRun] = []
    is_used: bool = True  # since its lease began
    facts: StreamFacts | None = None  # of the last page since it was reset, with the present expiry

    def after(self, start: MessageId, limit: int) -> list[EntryRun] | None:
        """The first entries above `start`. None if only the home knows them, or if they are many."""
        if start < self.floor:
            return None
        found, size = [], 0
        for run in reversed(self.runs):
            first, _, bodies = run
            if first <= start:
                if first.ms == start.ms and (bodies := bodies[start.seq + 1 - first.seq :]):
                    found.append(EntryRun(start.plus(1), XADD, bodies))
                break
            found.append(run)
            if (size := size + _ENTRY_COST * len(bodies) + sum(map(len, bodies))) > CHUNK_BYTES:
                return None
        taken = []
        while found and limit > 0:
            run = found.pop()
            taken.append(run if len(run.bodies) <= limit else run._replace(bodies=run.bodies[:limit]))
            limit -= len(run.bodies)
        return taken

    def page(self, query: ReadStream) -> StreamPage | None:
        """What the home would answer at the feed's position, but for the facts' floor. None if only the home knows."""
        facts, after = self.facts, self.last if query.after == NOW else query.after
        if facts is None or not isinstance(after, tuple) or query.incarnation not in (None, facts.incarnation):
            return None
        if not self._has_offset(after, facts) or (runs := self.after(after, limits.STREAM_PAGE_ENTRIES_MAX)) is None:
            return None
        if sum([sum(map(len, run.bodies)) for run in runs]) > query.bytes_max:
            return None
        cursor = runs[-1].first.plus(len(runs[-1].bodies) - 1) if runs else after
        found = [(kind, first, bodies) for first, kind, bodies in runs]
        return StreamPage("found", replace(facts, tail=self.last), found, cursor)

    def _has_offset(self, offset: MessageId, facts: StreamFacts) -> bool:
        """An id between two entries may be lost by a restore. A new stream's floor is the end of the former one."""
        if facts.tail == ID_MIN or offset < facts.floor:
            return False
        if offset in (self.last, facts.tail) or offset == self.floor > facts.floor:
            return True
        for first, _, bodies in reversed(self.runs):
            if first <= offset:
                return first.ms == offset.ms and offset.seq < first.seq + len(bodies)
        return False


class IndexReader(Protocol):
    """It gets one of the two calls."""

    @property
    def channels(self) -> tuple[bytes, ...]: ...

    def on_read_index(self, fetched: Collection[bytes], expiring: list[int]) -> None:
        """In the `expiring` shards, a stream's time may be over, though no entry of the log has removed it yet."""

    def hand_over(self) -> None:
        """The read-index request has failed, or takes too long."""


class _IndexRequest(msgspec.Struct, eq=False):
    """The readers that wait for one read index, and the names whose state comes with it."""

    readers: list[IndexReader]
    names: dict[bytes, None]
    began: float


class Tails:
    def __init__(self, registry: GatewayRegistry) -> None:
        self._backend, self._home = registry.backend, registry.home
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
        """False if it is known at once that the command needs the home."""
        if len(command.channels) > _STREAMS_MAX or NEWEST in command.after:
            return False
        for name, after in zip(command.channels, command.after, strict=True):
            if self._backend.shard_of(name) not in self.led:
                return False
            if (tail := self.by_name.get(name)) is None:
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
        """False if there is no room."""
        if self._names_bytes >= limits.GATEWAY_TAIL_NAMES_BYTES:
            return False
        self.by_name[name] = Tail()
        self._names_bytes += _TAIL_COST + len(name)
        self._leases.append((self._backend.time() + limits.GATEWAY_LEASE_S, name))
        return True

    def pin(self, name: bytes) -> bool:
        """Keeps a tail until `unpin`, for a request that makes the home follow it. False if there is no room."""
        if name not in self.by_name and not self._add(name):
            return False
        self._asking[name] += 1
        return True

    def unpin(self, names: Iterable[bytes]) -> None:
        for name in names:
            if left := self._asking.pop(name) - 1:
                self._asking[name] = left

    def is_shown_by(self, name: bytes, page: StreamPage) -> bool:
        """The stream has not changed since this page was read."""
        if (tail := self.by_name.get(name)) is None or tail.facts is None or page.facts is None:
            return False
        return page.facts == replace(tail.facts, floor=page.facts.floor, tail=tail.last)

    def begin_index_request(self) -> None:
        """Call it at the end of a turn. One read-index request is under way at a time, so a busy home gets few."""
        if self._index_request is not None:
            return
        request, shards = _IndexRequest([], {}, self._backend.time()), set[int]()
        while self.gathered and len(request.readers) < _REQUEST_READERS_MAX:
            if len(request.names) + _STREAMS_MAX > limits.FEED_TAILS_AT_ONCE:
                break
            request.readers.append(reader := self.gathered.popleft())
            for name in reader.channels:
                shards.add(self._backend.shard_of(name))
                if (tail := self.by_name.get(name)) is not None and tail.kind != "stream":
                    request.names[name] = None  # no record says that an absent key has got another type
        self._index_request = request
        self.index_requests += 1
        self._ask(sorted(shards), list(request.names), partial(self._end_index_request, request))

    def _end_index_request(self, request: _IndexRequest, expiring: list[int] | None) -> None:
        """`expiring` is None if there is no answer."""
        if self._index_request is request:
            self._index_request = None
            for reader in request.readers:
                reader.hand_over() if expiring is None else reader.on_read_index(request.names, expiring)

    def _ask(self, shards: list[int], names: list[bytes], done: Callable[[list[int] | None], None]) -> None:
        def end(expiring: list[int] | None) -> None:
            self.unpin(names)
            done(expiring)

        def on_answer(answer: _Answer) -> None:
            self._take([state for state in answer[0] if self._kind_of(state[0]) != "stream"])
            end(answer[1])

        self._asking.update(names)
        self._home.request(ReadTails(0, shards, names), _Answer, on_answer, lambda _: end(None))

    # --- records from the home ----------------------------------------------------------------------------------------

    def on_fed(self, fed: TailsFed) -> None:
        until, waiting = self._backend.time() + limits.GATEWAY_TAIL_S, self._blocked.waiting
        for name, first, bodies, gone_until in fed.runs:
            if (tail := self.by_name.get(name)) is None or tail.kind == "unknown":
                continue
            tail.kind, tail.floor = "stream", max(tail.floor, gone_until)
            tail.last = first if len(bodies) == 1 else first.plus(len(bodies) - 1)
            tail.runs.append(_new(EntryRun, (first, XADD, bodies)))
            self._held.append((until, tail, size := _RUN_COST + _ENTRY_COST * len(bodies) + sum(map(len, bodies))))
            self._held_bytes += size
            if name in waiting:
                self._blocked.on_run(name)
        self._take([state for state in fed.states if self._kind_of(state[0]) != "unknown"])  # else of a former watch
        for name, ttl_s, expire_ms in fed.expiries:
            if (tail := self.by_name.get(name)) is not None and tail.facts is not None:
                tail.facts = replace(tail.facts, ttl_s=ttl_s, expire_ms=expire_ms)
                self._blocked.on_run(name)
        if self._held_bytes > limits.GATEWAY_TAIL_ENTRIES_BYTES:
            self._drop_entries()

    def on_page(self, name: bytes, page: StreamPage, state: TailState | None) -> None:
        """The answer to `ReadPage`."""
        if state is not None and self._kind_of(name) != "stream":
            self._take([state])
        if (tail := self.by_name.get(name)) is not None and tail.kind == "stream" and page.facts is not None:
            tail.facts = page.facts

    def _kind_of(self, name: bytes) -> str:
        return self.by_name[name].kind if name in self.by_name else "unknown"

    def _take(self, states: list[TailState]) -> None:
        for name, kind, last, floor in states:
            if name in self.by_name:
                self._replace(name, Tail(kind, last, floor))
                self._blocked.on_run(name)

    def _replace(self, name: bytes, tail: Tail) -> None:
        old, self.by_name[name] = self.by_name[name], tail
        old.runs.clear()  # they may be erased
        tail.is_used = old.is_used

    def on_lost(self, shard: int | None = None) -> None:
        """The feed has left out changes in this shard, or in all."""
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
        """Fetches the unknown tails on which readers block, once there is a home."""
        is_fetching, waiting = self._lost is not None, self._blocked.waiting
        self._lost = iter([name for name, tail in self.by_name.items() if tail.kind == "unknown" and name in waiting])
        if not is_fetching:
            self._fetch_lost()

    def _fetch_lost(self) -> None:
        def done(expiring: list[int] | None) -> None:
            if expiring is None and self._home.is_attached:
                self._hand_over_blocked(names)
            self._fetch_lost()

        assert self._lost is not None
        if self._home.is_attached and (names := list(islice(self._lost, limits.FEED_TAILS_AT_ONCE))):
            self._ask([], names, done)
        else:
            self._lost = None

    def _hand_over_blocked(self, names: list[bytes]) -> None:
        for name in names:
            for reader in self._blocked.waiting.waiters_of(name):
                if isinstance(reader, FedReader):
                    reader.hand_over()
            self._blocked.on_run(name)  # the others ask for a page

    # --- time -------------------------------------------------------------------------------------------------------

    def on_tick(self, now: float) -> None:
        if self._index_request is not None and now - self._index_request.began > limits.GATEWAY_ANSWER_S:
            self._end_index_request(self._index_request, None)
        self._drop_entries()
        forgotten = []
        for _ in range(_FORGOTTEN_PER_TICK):
            if not self._leases or self._leases[0][0] > now:
                break
            tail = self.by_name[name := self._leases.popleft()[1]]
            if tail.is_used or name in self._blocked.waiting or name in self._asking:
                tail.is_used = False
                self._leases.append((now + limits.GATEWAY_LEASE_S, name))
            else:
                forgotten.append(name)
                self._names_bytes -= _TAIL_COST + len(name)
                self.by_name.pop(name).runs.clear()
        if forgotten and self._home.is_attached:
            self._home.send(ForgetTails(forgotten))

    def _drop_entries(self) -> None:
        held, now, counts = self._held, self._backend.time(), Counter[Tail]()
        while held and (held[0][0] <= now or self._held_bytes > limits.GATEWAY_TAIL_ENTRIES_BYTES):
            _, tail, size = held.popleft()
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
        readers = [each for each in self._blocked.waiting.waiters() if isinstance(each, FedReader)]
        assert all(name in self.by_name for reader in readers for name in reader.channels)


def xread(session: GatewaySession, command: XRead) -> Reply:
    """It counts where it is answered."""
    session.counters.commands["xread"] -= 1
    if session.registry.tails.may_serve(command):
        session.is_reading = True
        FedReader.start_all(session.registry, [FedReader.of(session, command)])
    else:
        session.repeat([without_database(command)])
    return NOTHING


class FedReader(BlockingCommand):
    """An XREAD BLOCK."""

    __slots__ = ()
    session: GatewaySession
    command: XRead
    pending: PendingReply

    @classmethod
    def start_all(cls, registry: Registry, batch: list[Self]) -> None:
        for reader in batch:
            reader.session.pipeline.adopt(reader)
            reader.session.registry.tails.gathered.append(reader)

    def on_read_index(self, fetched: Collection[bytes], expiring: list[int]) -> None:
        session, command = self.session, self.command
        if session.is_closed:
            return
        tails = list(map(session.registry.tails.by_name.get, self.channels))
        for name, tail in zip(self.channels, tails, strict=True):
            if tail is None or not (tail.kind == "stream" or (tail.kind == "absent" and name in fetched)):
                self.hand_over()
                return
        if None in command.after:
            starts = [after or tail.last for after, tail in zip(command.after, tails, strict=True) if tail is not None]
            self.command = command._replace(after=tuple(starts))
        reply = self._read(tails)
        if reply is NULL_ARRAY and not session.is_closing:
            self.block()
        elif reply is NOTHING or (expiring and any(session.backend.shard_of(it) in expiring for it in self.channels)):
            self.hand_over()
        else:
            self.unblock(reply)

    def wake(self, shared: dict[Hashable, Reply] | None) -> None:
        session = self.session
        request = self.command[:3], session.encoder
        if shared is None or (reply := shared.get(request)) is None:
            tails = list(map(session.registry.tails.by_name.__getitem__, self.channels))
            kinds = {tail.kind for tail in tails}
            reply = NULL_ARRAY if "unknown" in kinds else self._read(tails)
            if type(reply) is Pairs and kinds != {"stream"}:
                reply = NOTHING
            elif type(reply) is Pairs and shared is not None:
                shared.clear()  # readers that wait together nearly always ask alike
                reply = shared[request] = _new(Encoded, (session.encoder.encode(reply),))
        if reply is NOTHING:
            self.hand_over()
        elif reply is not NULL_ARRAY:
            self.unblock(reply)

    def _read(self, tails: list[Any]) -> Reply:
        """The entries, or NULL_ARRAY. NOTHING if only the home knows."""
        items, limit = [], self.command.limit or SEQ_MAX
        for name, tail, start in zip(self.channels, tails, self.command.after, strict=True):
            if (runs := tail.after(start, limit)) is None:
                return NOTHING
            if runs:
                items.append((name, _new(Entries, (tuple(runs),))))
        return _new(Pairs, (tuple(items),)) if items else NULL_ARRAY

    def unblock(self, reply: Reply = NULL_ARRAY) -> None:
        self.session.counters.commands["xread"] += not self.pending.is_muted
        BlockingCommand.unblock(self, reply)

    def hand_over(self) -> None:
        """The proxy goes on with it."""
        session, pending = self.session, self.pending
        if session.is_closed:
            return
        if pending.refusal is None and not session.is_closing:
            if block_ms := self.command.block_ms:
                block_ms = max(1, ceil(block_ms - (session.backend.time() - self.began) * 1000))
            session.repeat([without_database(self.command._replace(block_ms=block_ms))])
            pending.is_muted = True
        self.unblock()

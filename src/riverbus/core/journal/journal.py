"""Records a node's recent log entries, their timing, and what subscribers missed, for `riverbus explain`.

Recording every delivery would be too expensive, so the journal is written per entry and per batch, never per message.
Deliveries are inferred instead: a subscriber received a message if the subscription was active when the message was
applied, unless a note says that the subscriber lagged. These times are compared as *moments*, which are logical
timestamps that increase with each entry and with the node's monotonic clock (`ms_of`).

A subscriber that keeps up needs no note. A `CaughtUp` note describes a subscriber that lagged, and a `GaveUp` note
describes a subscription that ended before it caught up. The journal also remembers ended subscriptions, closed
connections and rejected commands for a while.

The journal is kept in memory, so it is empty after a restart. When the journal reaches `size`, the oldest records are
discarded.
"""

from __future__ import annotations

from array import array
from bisect import bisect_left, bisect_right
from collections import deque
from collections.abc import Collection, Iterator, Mapping, Sequence
from itertools import accumulate, chain
from struct import Struct
from typing import NamedTuple, TypeAlias

import msgspec

from riverbus.commands import PartialAnswers, ScriptAnswers, ScriptCalls
from riverbus.core.journal.web_refusals import WebRefusals
from riverbus.core.ports.results import AppliedEntry, BatchResult
from riverbus.core.ports.writes import Write
from riverbus.limits import JOURNAL_PAGE_BYTES, JOURNAL_REFUSALS_MAX
from riverbus.messages import MessageId
from riverbus.messages.feed import FedRun

RUN = Struct("<qQQIIB")  # the channel's hash, the first id, messages, bytes of their payloads, kind
_HASH = Struct("<q")
ENTRY = 4  # numbers of an entry in `entries`: moment, term (negative if applied early), time, runs before it
SENT = 8  # ... of a batch in `sent`: its first run, a `SentBatch`, its wait, and its offset and size in `parts`
Key = tuple[str, bytes, bytes | None]  # of a subscription, as in core/delivery/catch_up.py: space, channel, pattern
_MS = 1 << 20  # moments in a millisecond
_NOTE_BYTES = 250  # what a note takes, about
_LATE_MS = 2  # a batch that waited longer says for how long each of its parts did
_SLOW_MS = 10_000  # no disk takes longer for a flush
_LEADERS_MAX = 4096
# Packing numbers is faster than `array.extend`.
_pack_entry, _pack_sent, _pack_mark = (Struct(f"{count}q").pack for count in (ENTRY, SENT, 3))
_encode = msgspec.msgpack.Encoder().encode

# Why a batch left its node late: `Route.why` is an index into this list.
WAITS = (
    "it shared a round of consensus with others",
    "the shard had no leader in reach",
    "a new leader had not committed anything yet",
    "as much was under way as can be committed in time",
)
FOR_ROUND, FOR_LEADER, FOR_NEXT_LEADER, FOR_ROOM = range(len(WAITS))


class RunOf(NamedTuple):
    """A run of messages. `at` is its number in the page."""

    at: int
    first: MessageId
    length: int
    bytes: int
    kind: int

    def has(self, id_: MessageId) -> bool:
        return self.first <= id_ < self.first.plus(self.length)

    @property
    def last(self) -> MessageId:
        return self.first.plus(self.length - 1)


class EntryOf(NamedTuple):
    """What the journal knows of one log entry."""

    number: int  # its index in the log
    moment: int
    term: int
    time_ms: int
    is_early: bool = False  # it was applied before its commit


class SentBatch(NamedTuple):
    """A batch of this node's clients: when it left for which leader, and why not earlier (`WAITS`)."""

    moment: int
    leader: int
    term: int
    why: int


class EntryPage:
    """A page of the journal: some hundred entries of a shard. It is packed, as a busy node applies thousands a second.

    An entry's moment is when it was applied here. `runs` has the messages: those of one channel that have consecutive
    ids are one run. A channel is known by the hash of its name, which is this process' own. For what this node's
    clients sent, `sent` has the batch, and `parts` what each of them asked for. That is three lists in MessagePack: who
    it was; how many messages, unless it is one each; and, if the batch was late, the time at which each was submitted.

    `first` is the index of its first entry; the others follow it.
    """

    __slots__ = ("entries", "first", "next", "parts", "run_count", "runs", "sent")

    def __init__(self, first: int) -> None:
        self.first = self.next = first
        self.entries = array("q")
        self.runs = bytearray()
        self.run_count = 0
        self.sent = array("q")
        self.parts = bytearray()

    @property
    def size(self) -> int:
        return 8 * (len(self.entries) + len(self.sent)) + len(self.parts) + len(self.runs)

    def runs_of(self, channel: int) -> Iterator[RunOf]:
        """Yields the runs of the channel with this hash, the oldest first."""
        runs, wanted = self.runs, _HASH.pack(channel)
        at = runs.find(wanted)
        while at >= 0:
            number, rest = divmod(at, RUN.size)
            if not rest:
                yield self._run(number)
            at = runs.find(wanted, at + 1)

    def _run(self, number: int) -> RunOf:
        _, ms, seq, count, size, kind = RUN.unpack_from(self.runs, number * RUN.size)
        return RunOf(number, MessageId(ms, seq), count, size, kind)

    def entry_of(self, run: int) -> EntryOf:
        """Returns the log entry that appended the run with this number."""
        position = bisect_right(self.entries[ENTRY - 1 :: ENTRY], run) - 1
        moment, term, time_ms, _ = self.entries[position * ENTRY : (position + 1) * ENTRY]
        return EntryOf(self.first + position, moment, abs(term), time_ms, term < 0)

    def sent_of(self, run: RunOf, id_: MessageId) -> tuple[SentBatch, int, int] | None:
        """Returns the batch that carried a message, its sender, and the milliseconds until it was sent.

        Returns None if the message came from another node.
        """
        # The runs of sequences precede those of their entry's other batches, so `sent` is not sorted.
        earlier = [(first, position) for position, first in enumerate(self.sent[::SENT]) if first <= run.at]
        if not earlier:
            return None
        _, position = max(earlier)
        first, moment, leader, term, why, waited_ms, at, size = self.sent[position * SENT : (position + 1) * SENT]
        before = sum(self._run(number).length for number in range(first, run.at)) + id_.seq - run.first.seq
        askers, counts, submitted = msgspec.msgpack.decode(self.parts[at : at + size])
        for part, count in enumerate(counts or [1] * len(askers)):
            before -= count
            if before < 0:
                if waited_ms:  # it is that of the first part
                    waited_ms = max(0, waited_ms - round((submitted[part] - submitted[0]) * 1000))
                return SentBatch(moment, leader, term, why), askers[part], waited_ms
        return None  # another node's batch stands behind it in the same entry


class Party(msgspec.Struct, eq=False):
    """A connection. `name`, `user` and `why` are those at its end or, while it is open, at its last note."""

    id: int  # of the session; web clients are numbered separately
    is_web_client: bool
    address: str
    name: str = ""
    user: str = ""
    ended: int | None = None  # the moment
    why: str = ""  # the reason of a counter, if this node has ended it
    unconfirmed: tuple[float, int] | None = None  # `Connection.unconfirmed_messages` at its end
    handed_over: int | None = None  # the moment at which its subscriptions went from its gateway to its proxy

    @property
    def shown_id(self) -> str:
        """Returns the id that operators use: that of CLIENT LIST, or a web client's socket id."""
        return self.name if self.is_web_client else str(self.id)


class CaughtUp(msgspec.Struct, eq=False):
    """A note that a subscriber lagged, and read the messages above `after`, up to `until`, from the history.

    Those up to `gap_until` were gone.
    """

    party: Party
    key: Key
    after: MessageId
    gap_until: MessageId | None
    until: MessageId
    moment: int  # of the last read
    is_forgotten: bool = False


class GaveUp(msgspec.Struct, eq=False):
    """A note that a subscriber had read only up to these offsets when it ended or unsubscribed."""

    party: Party
    cursors: dict[Key, MessageId]
    moment: int


class WasSubscribed(msgspec.Struct, eq=False):
    """A note on an ended subscription to a channel or a pattern.

    It was handed what was applied after the moment `since`, up to `until`.
    """

    party: Party
    space: str
    name: bytes
    since: int
    until: int


class WasRefused(msgspec.Struct, eq=False):
    """A refused publish or subscription, or several equal ones in a row. `by` is the session's id, or 0."""

    by: int
    command: str
    names: tuple[bytes, ...]
    error: str
    count: int
    since: int
    until: int


Note: TypeAlias = Party | CaughtUp | GaveUp | WasSubscribed


def ms_of(moment: int) -> int:
    """Converts a moment to milliseconds of the node's monotonic clock."""
    return moment // _MS


def published_in(shard: int) -> int:
    """Returns the key in `Journal.pages` of a gateway's own writes to this shard."""
    return -1 - shard


def moment_at(ms: int) -> int:
    return ms * _MS


class Journal:
    """A bounded record of a node's recent entries, subscribers and refusals.

    The engine gives it each turn's time, each entry, and each flush of the log. With a size of 0 it is off.
    """

    def __init__(self) -> None:
        self.is_on = False
        self._size = 0
        self.begun = 0  # it knows no entries from before this moment
        self.has_dropped = False  # ... because it had no room for them
        self.time = 0.0  # the time of the turn, in monotonic seconds
        self._moment = 0  # the last moment that was given out
        self.pages: dict[int, deque[EntryPage]] = {}  # by shard
        self._newest: dict[int, EntryPage] = {}  # the last page of each shard
        self._page = EntryPage(0)  # the page of the present entry
        self._full_bytes = 0  # the size of all pages but the newest of each shard
        # For each batch of this node in the present entry: the numbers at which its runs begin and end.
        self._own_runs: dict[int, tuple[int, int]] = {}
        self._own_messages: dict[int, list[int]] = {}  # by batch: how many each of its sequences has published
        self._on_disk = array("q")  # moment, shard, index: the log was on disk up to there
        self.leaders: dict[tuple[int, int], int] = {}  # by shard and term
        self.replayed: Mapping[int, int] = {}  # by shard: entries up to here are older than this node's start
        self.notes: deque[Note] = deque()
        self.noted_since = 0  # it knows no subscribers that had gone before this moment
        self._notes_bytes = 0
        self.parties: dict[int, Party] = {}  # Redis clients that have gone, by the session's id
        self.refusals: deque[WasRefused] = deque(maxlen=JOURNAL_REFUSALS_MAX)
        self.web_refusals = WebRefusals()  # also while the journal is off: the debug log begins with them

    def open(self, size: int, replayed: Mapping[int, int]) -> None:
        self._size, self.replayed = size, replayed
        self.is_on = size > 0

    @property
    def moment(self) -> int:
        """Returns the present logical timestamp, which rises with the monotonic clock and with each applied entry."""
        moment = int(self.time * 1000) * _MS
        if moment > self._moment:
            self._moment = moment
        return self._moment

    def on_leader(self, shard: int, term: int, leader: int) -> None:
        self.leaders[shard, term] = leader
        if len(self.leaders) > _LEADERS_MAX:
            del self.leaders[next(iter(self.leaders))]

    # --- entries ----------------------------------------------------------------------------------------------------

    def add(
        self, shard: int, index: int, term: int, applied: AppliedEntry, origin: int, is_early: bool = False
    ) -> None:
        """Records an entry that is applied now, with the messages that it has appended.

        If `is_early`, it is not committed yet. `origin` is this node's.
        """
        moment = int(self.time * 1000) * _MS
        if moment <= self._moment:
            moment = self._moment + 1
        self._moment = moment
        page = self._newest.get(shard)
        if page is None or page.next != index or len(page.runs) > JOURNAL_PAGE_BYTES:
            page = self._turn_page(shard, index)
        page.next = index + 1
        self._page = page
        self._own_runs.clear()
        runs, count = page.runs, page.run_count
        page.entries.frombytes(_pack_entry(moment, -term if is_early else term, applied.time_ms, count))
        for batch in applied.results:
            runs += batch.appended.records()
            first, count = count, count + len(batch.appended)
            if batch.origin == origin:
                self._own_runs[batch.seq] = first, count
        has_effects = count > page.run_count and not applied.results[0].seq and len(applied.results) > 1
        if has_effects:
            self._share_effects(applied.results, page.run_count, origin)
        page.run_count = count

    def _share_effects(self, batches: Sequence[BatchResult], first_run: int, origin: int) -> None:
        """Finds the runs of this node's sequences among their entry's effects, which are its first batch."""
        self._own_messages = {}
        answered = [batch for batch in batches if set(map(type, batch.ops)) <= {ScriptAnswers, PartialAnswers}]
        if origin not in [batch.origin for batch in answered]:
            return
        counts = [[answers.messages for answers in batch.ops] for batch in answered]
        starts = [0, *accumulate([count for _, count in batches[0].appended.counts()])]
        if sum(map(sum, counts)) != starts[-1]:  # an XADD was a duplicate
            return
        end = 0
        for batch, messages in zip(answered, counts, strict=True):
            start, end = end, end + sum(messages)
            if batch.origin == origin:
                self._own_runs[batch.seq] = first_run + bisect_left(starts, start), first_run + bisect_left(starts, end)
                self._own_messages[batch.seq] = messages

    def add_fed(self, shard: int, runs: Sequence[FedRun]) -> None:
        """Records the runs that a gateway is fed now. It sees no entries, so its journal numbers them by itself."""
        records = [
            RUN.pack(hash(name), *first, len(some), sum(map(len, some)), kind) for name, kind, first, some in runs
        ]
        self._add_records(shard, records)

    def add_published(self, shard: int, seq: int, records: list[bytes]) -> None:
        """Records the runs that a gateway's own batch has appended, which it may not be fed. `add_sent` follows."""
        self._add_records(published_in(shard), records)
        self._own_runs = {seq: (self._page.run_count - len(records), self._page.run_count)}

    def _add_records(self, shard: int, records: list[bytes]) -> None:
        """Records packed runs as one entry of a gateway's journal."""
        moment = self._moment = max(int(self.time * 1000) * _MS, self._moment + 1)
        page = self._newest.get(shard)
        if page is None or not page.next or len(page.runs) > JOURNAL_PAGE_BYTES:
            page = self._turn_page(shard, 1)
        self._page = page
        page.entries.frombytes(_pack_entry(moment, 0, 0, page.run_count))
        page.runs += b"".join(records)
        page.run_count += len(records)

    def add_sent(self, seq: int, sent: SentBatch, writes: Sequence[Write], messages: list[int]) -> None:
        """Records who sent the messages of one of this node's batches in the present entry, and how long they waited.

        `messages` says how many each of its commands has appended.
        """
        first, end = self._own_runs.pop(seq, (0, 0))  # none if another entry was applied in between
        if first == end:
            return  # nothing was published
        page = self._page
        if type(writes[0].commands[0]) is ScriptCalls:
            messages = self._own_messages[seq]
        waited_ms = sent[0] // _MS - int(writes[0].submitted_at * 1000)
        if waited_ms < _LATE_MS:
            waited_ms = 0
        asked = list(chain.from_iterable(map(Write.senders, writes)))
        submitted = [write.submitted_at for write in writes for _ in write.commands] if waited_ms else ()
        packed = _encode((asked, () if messages.count(1) == len(messages) else messages, submitted))
        page.sent.frombytes(_pack_sent(first, *sent, waited_ms, len(page.parts), len(packed)))
        page.parts += packed
        if len(page.parts) > JOURNAL_PAGE_BYTES:
            page.next = 0  # the next entry begins another page

    def _turn_page(self, shard: int, index: int) -> EntryPage:
        """Begins and returns a shard's next page, and drops the oldest records if the journal is full."""
        pages = self.pages.setdefault(shard, deque())
        if pages:
            self._full_bytes += pages[-1].size
        page = self._newest[shard] = EntryPage(index)
        pages.append(page)
        if not self.begun:
            self.begun = self.noted_since = self.moment
        while self._full_bytes > self._size * 5 // 8:
            full = [each for each in self.pages.values() if len(each) > 1]
            oldest = min(full, key=lambda each: each[0].entries[-ENTRY]).popleft()
            self._full_bytes -= oldest.size
            self.begun, self.has_dropped = max(self.begun, oldest.entries[-ENTRY]), True
        if 64 * len(self._on_disk) > self._size:  # an eighth
            del self._on_disk[: len(self._on_disk) // 6 * 3]
        return page

    def on_disk(self, shard: int, index: int) -> None:
        """Records that a shard's log is now on disk up to this entry."""
        if self.is_on:
            self._on_disk.frombytes(_pack_mark(self.moment, shard, index))

    def disk_moment(self, shard: int, index: int, applied: int) -> int | None:
        """Returns the moment at which an entry reached this node's disk, or None if it has not yet.

        `applied` is the moment at which the entry was applied.
        """
        moments = self._on_disk[::3]
        first = bisect_left(moments, applied - _SLOW_MS * _MS)
        marks = self._on_disk[3 * first :]
        found = None
        for moment, flushed_shard, last_index in zip(moments[first:], marks[1::3], marks[2::3], strict=True):
            if flushed_shard == shard:
                if last_index < index:
                    found = None  # what it had at this index was of a leader that has lost it
                elif found is None:
                    found = moment
            is_final = found is not None and moment >= applied
            if is_final:
                break
        return found

    def runs(self, shard: int, channel: bytes, since: int = 0) -> Iterator[tuple[RunOf, EntryOf]]:
        """Yields a channel's runs of messages from a moment on, each with its entry, the oldest first."""
        name = hash(channel)
        for page in list(self.pages.get(shard, ())):
            if page.entries[-ENTRY] >= since:
                for run in page.runs_of(name):
                    entry = page.entry_of(run.at)
                    if entry.moment >= since:
                        yield run, entry

    # --- clients ----------------------------------------------------------------------------------------------------

    def note(self, note: Note) -> None:
        """Records an ended subscription or connection, or a subscriber's lag. Drops the oldest notes to make room."""
        if not self.is_on:
            return
        self.notes.append(note)
        self._notes_bytes += _bytes_of(note)
        if type(note) is Party and not note.is_web_client:
            self.parties[note.id] = note
        while self._notes_bytes > self._size // 4:
            oldest = self.notes.popleft()
            self._notes_bytes -= _bytes_of(oldest)
            if isinstance(oldest, Party):
                self.parties.pop(oldest.id, None)
            elif isinstance(oldest, CaughtUp):
                oldest.is_forgotten = True
            self.noted_since = max(self.noted_since, _moment_of(oldest))

    def refuse(self, by: int, command: str, names: Collection[bytes], error: str, count: int = 1) -> None:
        """Records that a client's command about these channels or patterns was refused."""
        if not self.is_on or not names:
            return
        now, last = self.moment, self.refusals[-1] if self.refusals else None
        if last is not None and (last.by, last.command, last.names, last.error) == (by, command, tuple(names), error):
            last.count += count
            last.until = now
        else:
            self.refusals.append(WasRefused(by, command, tuple(names), error, count, now, now))


def _bytes_of(note: Note) -> int:
    if type(note) is WasSubscribed:
        return _NOTE_BYTES + len(note.name)
    return _NOTE_BYTES * (1 + len(note.cursors)) if type(note) is GaveUp else _NOTE_BYTES


def _moment_of(note: Note) -> int:
    if isinstance(note, Party):
        return note.ended or 0
    return note.until if isinstance(note, WasSubscribed) else note.moment

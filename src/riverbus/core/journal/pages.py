"""A page of the journal: some hundred entries of a shard. It is packed, as a busy node applies thousands a second.

An entry's moment is when it was applied here. `runs` has the messages: those of one channel that have consecutive ids
are one run. A channel is known by the hash of its name, which is this process' own. For what this node's clients sent,
`sent` has the batch, and `parts` what each of them asked for. That is three lists in MessagePack: who it was; how many
messages, unless it is one each; and, if the batch was late, the time at which each was submitted.
"""

from __future__ import annotations

from array import array
from bisect import bisect_right
from collections.abc import Iterator
from struct import Struct
from typing import NamedTuple

import msgspec

from riverbus.messages import MessageId

RUN = Struct("<qQQIIB")  # the channel's hash, the first id, messages, bytes of their payloads, kind
_HASH = Struct("<q")
ENTRY = 4  # numbers of an entry in `entries`: moment, term (negative if applied early), time, runs before it
SENT = 8  # ... of a batch in `sent`: its first run, a `SentBatch`, its wait, and its offset and size in `parts`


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
    number: int  # its index in the log
    moment: int
    term: int
    time_ms: int
    is_early: bool = False  # it was applied before its commit


class SentBatch(NamedTuple):
    """A batch of this node's clients: when it left for which leader, and why not earlier (`WAITS` in journal.py)."""

    moment: int
    leader: int
    term: int
    why: int


class EntryPage:
    """`first` is the index of its first entry; the others follow it."""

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
        """The runs of the channel with this hash, the oldest first."""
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
        position = bisect_right(self.entries[ENTRY - 1 :: ENTRY], run) - 1
        moment, term, time_ms, _ = self.entries[position * ENTRY : (position + 1) * ENTRY]
        return EntryOf(self.first + position, moment, abs(term), time_ms, term < 0)

    def sent_of(self, run: RunOf, id_: MessageId) -> tuple[SentBatch, int, int] | None:
        """The batch with this message, who asked for it, and how many milliseconds it waited until it was sent.

        None: it came from another node.
        """
        position = bisect_right(self.sent[::SENT], run.at) - 1
        if position < 0:
            return None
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

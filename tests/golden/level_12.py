"""The entries that level 12 adds to `story.py`: the writers of streams, in memory and on disk.

Never change them: stored sets were made of them.
"""

from __future__ import annotations

from typing import NamedTuple

from riverbus import commands as c
from riverbus.messages import MessageId
from tests.golden.level_9 import FLUSH

PLACES = (b"memory", b"disk")
LEASE = b"lease"
RETRY_MS = 5000
# What each stream has in the end: its attempt, how that has ended, whether it is closed, and its number of entries.
ANSWERS = {
    b"open": (1, "", False, 1),
    b"complete": (1, "complete", True, 2),
    b"stopped": (1, "stopped", True, 1),
    b"failed": (1, "failed", True, 2),
    b"cancelled": (1, "cancelled", True, 2),
    b"abandoned": (1, "abandoned", True, 2),
    b"lost": (1, "failed", True, 2),
    b"waiting": (1, "failed", False, 1),
    b"unretried": (1, "failed", True, 2),
    b"retried": (2, "", False, 2),
    b"restarted": (2, "", False, 1),
    b"reopened": (2, "", False, 2),
    b"idle": (0, "abandoned", True, 2),
}


def key_of(place: bytes, name: bytes) -> bytes:
    return b"answers in %b:%b" % (place, name)


def _take(key: bytes, attempt: int, again: c.Again = "", retry_ms: int = 0) -> c.StreamTake:
    terms = c.WriterTerms(LEASE, 20_000, 86_400_000, retry_ms, b"worker 1")
    return c.StreamTake(key, b"w%d" % attempt, terms, again, b"1:hooked")


def _write(key: bytes, attempt: int, number: int, end: c.OwnEnd = "") -> c.StreamWrite:
    producer = c.StreamProducer(b"w%d" % attempt, attempt, number)
    return c.write_of_writer(key, producer, (c.stream_entry(b"%d" % number),), end)


def _answer(name: bytes, key: bytes, index: int) -> list[NamedTuple]:
    """Returns the entries of one stream. The first has this index."""
    begun = [_take(key, 1), _write(key, 1, 1)]
    failure = _write(key, 1, 2, "failed")
    waiting = [_take(key, 1, retry_ms=RETRY_MS), _write(key, 1, 1), failure]
    continued = [_take(key, 2, "continue"), _write(key, 2, 1)]
    tail = MessageId(2**50, 0)
    return {
        b"open": [*begun, _write(key, 1, 1), _take(key, 2), c.LeaseRenew(LEASE)],
        b"complete": [*begun, _write(key, 1, 2, "complete")],
        b"stopped": [*begun, c.BusClose(key)],
        b"failed": [*begun, failure],
        b"cancelled": [*begun, _write(key, 1, 2, "cancelled")],
        b"abandoned": [*begun, c.StreamLapse(key, b"w1", LEASE)],
        b"lost": [*begun, _write(key, 1, 3)],
        b"waiting": waiting,
        b"unretried": [*waiting, c.StreamLapse(key, b"w1", b"retry %d %d" % (index + 2, RETRY_MS))],
        b"retried": [*waiting, *continued],
        b"restarted": [*begun, _take(key, 2, "restart"), _write(key, 1, 2), _write(key, 2, 1)],
        b"reopened": [*begun, failure, FLUSH, *continued],
        b"idle": [c.XAdd(key, c.stream_entry(b"1"), tail), c.StreamIdle(key, index, tail, b"1:hooked")],
    }[name]


def entries_of_12(first_index: int) -> list[NamedTuple]:
    entries: list[NamedTuple] = [c.LevelSet(12)]
    for place in PLACES:
        entries.append(c.RuleSetStorage(c.RuleSet(key_of(place, b"*")), "", place.decode()))
        for name in ANSWERS:
            entries += _answer(name, key_of(place, name), first_index + len(entries))
    return entries

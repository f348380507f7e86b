"""The journal of entries: what was applied is found again, with who published it, until it is too old."""

from __future__ import annotations

from collections.abc import Sequence
from itertools import count

import pytest
from hypothesis import given
from hypothesis import strategies as st

from riverbus._native import Run, Runs
from riverbus.commands import PublishOnce, SetString
from riverbus.commands.fields import encode_fields
from riverbus.core.journal.journal import FOR_ROOM, RUN, Journal, Party, SentBatch, WasSubscribed, ms_of
from riverbus.core.model.rules import Rules
from riverbus.core.ports.results import AppliedEntry, BatchResult
from riverbus.core.state.entries import encode_entry
from riverbus.core.state.machine import StateMachine
from riverbus.limits import JOURNAL_PAGE_BYTES, KIB
from riverbus.messages import Kind, MessageId
from tests.core.state.batches import BatchBuilder, results_in
from tests.golden.record import entry_of

CHANNELS = (b"a", b"b", b"c")
ORIGIN, OTHER = 1, 2


class Item:
    """A write of one command, which has appended so many messages."""

    def __init__(self, by: int, messages: int, submitted_at: float) -> None:
        self.client, self.id, self.tickets, self.commands = self, by, None, [None]
        self.submitted_at = submitted_at
        self.messages = messages


def opened(size: int = 1024 * KIB) -> Journal:
    journal = Journal()
    journal.open(size, {})
    return journal


def entry(index: int, results: Sequence[tuple[Run, MessageId]], origin: int = ORIGIN) -> AppliedEntry:
    return AppliedEntry(index, [BatchResult(origin, index, [], [], Runs(results), {})])


RUNS = st.tuples(
    st.sampled_from(CHANNELS), st.lists(st.integers(1, 5), min_size=1), st.sampled_from(("plain", "refused", "write"))
)


@pytest.mark.full
@given(st.lists(st.tuples(st.lists(RUNS), st.integers(0, 400))), st.sampled_from((1, 2**31, 2**32 - 2, 2**50)))
def test_each_message_is_found_with_who_published_it(
    entries: list[tuple[list[tuple[bytes, list[int], str]], int]], first_session: int
) -> None:
    journal = opened()
    expected: dict[tuple[bytes, MessageId], tuple[int, int, int]] = {}  # index, who, how long it waited
    numbers = count(first_session)
    for index, (runs, waited_ms) in enumerate(entries, 7):
        journal.time = index
        results: list[tuple[Run, MessageId]] = []
        items: list[Item] = []
        for at, (channel, counts, kind) in enumerate(runs):
            first, place = MessageId(index, 1000 * at), 0
            for messages in counts if kind != "write" else [sum(counts)]:
                by, early_ms = next(numbers), max(0, waited_ms - len(items))
                submitted_at = index - early_ms / 1000 + 1e-6
                items.append(Item(by, 0 if kind == "refused" else messages, submitted_at))
                if kind != "refused":
                    known = (index, by, early_ms if waited_ms > 1 else 0)
                    expected |= {(channel, first.plus(place + each)): known for each in range(messages)}
                place += messages
            if kind != "refused":
                results.append((Run(channel, Kind.PUBLISH, [b"xyz"] * place), first))
        journal.add(3, index, 6, entry(index, results), ORIGIN)
        if items:
            journal.add_sent(index, SentBatch(journal.moment, 2, 6, FOR_ROOM), items, [each.messages for each in items])
        other = [(Run(b"other", Kind.PUBLISH, [b"x"]), MessageId(index, 0))]
        journal.add(4, index, 6, entry(index, other, OTHER), ORIGIN)
    found = {}
    for channel in CHANNELS:
        for page in journal.pages.get(3, ()):
            for run in page.runs_of(hash(channel)):
                assert run.bytes == 3 * run.length
                for place in range(run.length):
                    sent = page.sent_of(run, run.first.plus(place))
                    assert sent is not None
                    assert sent[0][1:] == (2, 6, FOR_ROOM)
                    found[channel, run.first.plus(place)] = (page.entry_of(run.at).number, *sent[1:])
    assert found == expected
    assert all(
        page.sent_of(run, run.first) is None
        for page in journal.pages.get(4, ())
        for run in page.runs_of(hash(b"other"))
    )


STRING = b"a string"  # XADD to it is refused
OPS = st.tuples(
    st.sampled_from((*CHANNELS, STRING, b"\xff" * 300)),
    st.sampled_from((*Kind, None)),
    st.lists(st.binary(max_size=40), min_size=1, max_size=3),
)


@pytest.mark.full
@given(st.lists(st.lists(st.tuples(st.sampled_from((ORIGIN, OTHER)), st.lists(OPS)))), st.integers(1, 2**60))
def test_the_records_are_those_of_all_appended_runs(
    entries: list[list[tuple[int, list[tuple[bytes, Kind | None, list[bytes]]]]]], time_ms: int
) -> None:
    machine, journal, expected = StateMachine(Rules()), opened(), b""
    machine.apply(1, entry_of(1, SetString(STRING, b"x")))
    for index, batches in enumerate(entries, 2):
        encoded = []
        for seq, (origin, ops) in enumerate(batches):
            builder = BatchBuilder(origin)
            for channel, kind, payloads in ops:
                if kind is None:
                    builder.add_write(PublishOnce(channel, Kind.PUBLISH, payloads[0], payloads[-1]))
                else:
                    builder.add_run(channel, kind, [encode_fields([b"f", each]) for each in payloads])
            encoded.append(builder.finish(seq))
        applied = machine.apply(index, encode_entry(time_ms + index // 2, encoded))
        journal.add(0, index, 1, applied, ORIGIN)
        for result in results_in(applied):
            for channel, kind, first, payloads in result.runs:
                expected += RUN.pack(hash(channel), *first, len(payloads), sum(map(len, payloads)), kind)
        assert b"".join(page.runs for page in journal.pages[0]) == expected


def test_the_oldest_goes_first_and_the_size_is_kept() -> None:
    journal = opened(size=16 * JOURNAL_PAGE_BYTES)
    for index in range(1, 60_000):
        journal.time = 100 + index / 1000
        run = (Run(b"a", Kind.PUBLISH, [b"x"]), MessageId(index, 0))
        journal.add(index % 2, index // 2, 6, entry(index, [run]), ORIGIN)
        journal.on_disk(0, index)
    held = sum(page.size for pages in journal.pages.values() for page in pages)
    assert 8 * JOURNAL_PAGE_BYTES < held < 13 * JOURNAL_PAGE_BYTES
    runs = [run.first.ms for shard in (0, 1) for run, _ in journal.runs(shard, b"a")]
    assert sorted(runs)[-1] == 59_999
    assert len(runs) > 5000
    assert ms_of(journal.begun) > 100_000


def test_what_a_new_leader_replaces_is_on_disk_when_it_was_written_again() -> None:
    journal = opened()

    for second, shard, index in ((1, 0, 9), (2, 0, 5), (3, 1, 99), (4, 0, 9)):
        journal.time = second
        journal.on_disk(shard, index)
    journal.time = 5
    moments = [journal.disk_moment(0, index, journal.moment) for index in (4, 5, 6, 9, 12)]
    assert [moment and ms_of(moment) // 1000 for moment in moments] == [1, 1, 4, 4, None]
    applied, journal.time = journal.moment, 7
    journal.on_disk(0, 12)
    moment = journal.disk_moment(0, 12, applied)
    assert moment is not None
    assert ms_of(moment) == 7000


def test_notes_are_bounded_and_a_client_that_is_refused_again_and_again_is_one_note() -> None:
    journal = opened(size=100 * KIB)
    for number in range(1000):
        party = Party(number, False, "", ended=journal.moment)
        journal.note(party)
        journal.note(WasSubscribed(party, "channel", b"a", 1, 2))
        journal.refuse(7, "publish", (b"a",), "NOPERM no")
    assert len(journal.notes) <= 100 * 4
    assert len(journal.parties) <= len(journal.notes)
    assert [(each.by, each.count) for each in journal.refusals] == [(7, 1000)]

"""Cursors of durable names in a shard's state: taken over, saved, given up, expired, bounded, and in snapshots."""

from __future__ import annotations

import pytest

from riverbus.commands import (
    DurableCursor,
    DurableOffset,
    DurableOpen,
    DurableSave,
    DurableTarget,
    LevelSet,
    earlier,
    further,
    whole_ms,
)
from riverbus.core.model.levels import LAPSED_CURSORS, LEVEL
from riverbus.core.state import cursors
from riverbus.core.state.entries import DamagedEntry
from riverbus.core.state.restore import Restore
from riverbus.limits import DURABLE_EXACT_MAX
from riverbus.messages import MessageId
from tests.core.state.batches import decode_command, encode_command
from tests.core.state.shard import FOREVER, START_MS, Shard, plain

KEEP_MS = 1000
C, P = DurableTarget("channel", b"c"), DurableTarget("pattern", b"*")


def opening(token: int, *targets: DurableTarget, name: bytes = b"n") -> DurableOpen:
    return DurableOpen(b"default", name, token, KEEP_MS, targets)


def save(token: int, target: DurableTarget, place: DurableOffset | None, name: bytes = b"n") -> DurableSave:
    return DurableSave((DurableCursor(b"default", name, token, KEEP_MS, target, place),))


def at(ms: int, seq: int = 0) -> DurableOffset:
    return DurableOffset(MessageId(ms, seq))


def test_a_new_cursor_is_where_its_shard_is(shard: Shard) -> None:
    first = shard.publish(b"c", b"1")
    shard.tick(5)
    assert shard.do(opening(1, C, P)) == plain([[[first, []], False], [[whole_ms(START_MS + 4), []], False]])
    assert shard.do(opening(2, C)) == plain([[[first, []], True]])


def test_who_opens_begins_at_the_earliest_place_and_the_others_are_forgotten() -> None:
    shard = Shard(level=1)  # with a place for each connection
    shard.do(opening(1, C))
    shard.do(save(1, C, at(50)))
    shard.do(save(2, C, at(70)))
    assert shard.do(opening(3, C)) == [[[[50, 0], []], True]]
    shard.do(save(3, C, at(60)))
    assert shard.do(opening(4, C)) == [[[[60, 0], []], True]]


def test_a_cursor_lasts_from_its_last_save_and_ends_with_the_subscription(shard: Shard) -> None:
    shard.do(opening(1, C, P))
    shard.tick(KEEP_MS - 1)
    shard.do(save(1, C, at(50)))
    shard.tick(KEEP_MS - 1)
    now = [[*whole_ms(shard.at_ms - 1)], []]
    lapsed = [[*whole_ms(START_MS - 1)]] if shard.machine.level >= LAPSED_CURSORS else []
    assert shard.do(opening(2, C, P)) == [[[[50, 0], []], True], [now, False, *lapsed]]
    shard.do(save(2, C, None))
    assert shard.do(opening(3, C)) == [[[[0, 0], []], False]]


def test_what_both_places_have_is_the_earlier_of_a_pattern() -> None:
    one = DurableOffset(whole_ms(10), ((b"a", MessageId(12, 0)), (b"b", MessageId(15, 0))))
    other = DurableOffset(whole_ms(11), ((b"b", MessageId(14, 0)),))
    assert earlier(one, other) == DurableOffset(whole_ms(10), ((b"a", whole_ms(11)), (b"b", MessageId(14, 0))))
    assert earlier(one, one).of(b"a") == MessageId(12, 0)
    assert earlier(one, other).of(b"unheard of") == whole_ms(10)


def test_the_further_of_two_places_has_what_one_or_the_other_has() -> None:
    one = DurableOffset(whole_ms(10), ((b"a", MessageId(12, 0)), (b"b", MessageId(15, 0))))
    other = DurableOffset(whole_ms(13), ((b"b", MessageId(14, 0)), (b"c", MessageId(16, 0))))
    both = further(one, other)
    assert both == further(other, one)._replace(exact=both.exact)
    places = {name: both.of(name) for name in (b"a", b"b", b"c", b"d")}
    assert places == {b"a": whole_ms(13), b"b": MessageId(15, 0), b"c": MessageId(16, 0), b"d": whole_ms(13)}
    many = DurableOffset(whole_ms(1), tuple([(b"%d" % number, MessageId(9, number)) for number in range(200)]))
    more = DurableOffset(whole_ms(1), tuple([(b"-%d" % number, MessageId(9, number)) for number in range(200)]))
    assert len(further(many, more).exact) == DURABLE_EXACT_MAX


def test_beyond_the_limits_the_longest_untouched_goes_and_is_counted(
    level: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(cursors, "DURABLE_NAMES_MAX", 3)
    monkeypatch.setattr(cursors, "DURABLE_CURSORS_PER_NAME_MAX", 2)
    monkeypatch.setattr(cursors, "DURABLE_CONNECTIONS_MAX", 2)
    shard = Shard(level=level)
    state = shard.machine.keyspace.tables.cursors
    for name in (b"1", b"2", b"3"):
        shard.do(opening(1, C, name=name))
    shard.do(save(1, C, at(9), name=b"1"))
    shard.do(opening(1, C, name=b"4"))
    assert [name for _, name in state.names] == [b"3", b"1", b"4"]
    shard.do(opening(1, *(DurableTarget("shard", b"%d" % number) for number in range(4)), name=b"1"))
    assert [target.name for target in state.names[b"default", b"1"]] == [b"2", b"3"]
    for token in range(5):
        shard.do(save(token, C, at(token), name=b"4"))
    places = state.names[b"default", b"4"][C].offsets
    if level == LEVEL:  # all connections share one place
        assert (len(places), state.dropped) == (1, 1 + 3)
    else:
        assert (list(places), state.dropped) == ([3, 4], 1 + 3 + 3)


def test_a_user_with_many_names_pushes_out_his_own_and_nobody_elses(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(cursors, "DURABLE_NAMES_MAX", 5)
    shard = Shard()
    state = shard.machine.keyspace.tables.cursors
    for user, name in ((b"ann", b"1"), (b"bob", b"1"), *((b"eve", b"%d" % number) for number in range(20))):
        shard.do(opening(1, C, name=name)._replace(user=user))
        shard.machine.invariants()
    assert list(state.names) == [(b"ann", b"1"), (b"bob", b"1"), (b"eve", b"17"), (b"eve", b"18"), (b"eve", b"19")]


def test_a_snapshot_has_the_cursors_in_their_order(shard: Shard) -> None:
    for number in range(40):
        shard.do(opening(number, C, P, name=b"%d" % (number % 7)))
        exact = DurableOffset(whole_ms(number), ((b"x", MessageId(number + 1, 3)),))
        shard.do(save(number + 100, P, exact, name=b"%d" % (number % 5)))
    writer = shard.machine.begin_snapshot()
    late = len(shard.entries)
    shard.do(save(1, C, at(7), name=b"2"))  # the snapshot must not have this
    restore = Restore(FOREVER)
    while (piece := writer.next_slice(300)) is not None:
        restore.feed(piece)
    other = restore.finish()
    other.invariants()
    for entry in shard.entries[late:]:
        other.apply(other.applied_index + 1, entry)
    assert other.running_hash == shard.machine.running_hash
    ours, theirs = shard.machine.keyspace.tables.cursors, other.keyspace.tables.cursors
    assert list(theirs.names.items()) == list(ours.names.items())
    assert [list(held.items()) for held in theirs.names.values()] == [
        list(held.items()) for held in ours.names.values()
    ]
    assert theirs.memory == ours.memory


@pytest.mark.parametrize(
    "command",
    [
        opening(1, DurableTarget("bus", b"c")),
        opening(1, DurableTarget("channel", b"c" * 20_000)),
        opening(-1, C),
        save(1, C, DurableOffset(MessageId(-1, 0))),
        save(1, P, DurableOffset(MessageId(1, 0), ((b"c", MessageId(1, -1)),))),
    ],
)
def test_what_is_malformed_never_reaches_the_state(command: DurableOpen | DurableSave) -> None:
    with pytest.raises(DamagedEntry):
        decode_command(*encode_command(command))


@pytest.fixture
def new_shard() -> Shard:
    """At the newest level."""
    return Shard()


def test_the_furthest_report_counts_whoever_makes_it_and_however_late(new_shard: Shard) -> None:
    new_shard.do(opening(1, C))
    new_shard.do(save(1, C, at(50)))
    new_shard.do(opening(2, C))
    new_shard.do(save(2, C, at(70)))
    new_shard.do(save(1, C, at(60)))
    assert new_shard.do(opening(1, C)) == [[[[70, 0], []], True]]
    new_shard.do(save(1, C, None))
    new_shard.do(save(2, C, at(60)))
    assert new_shard.do(opening(3, C)) == [[[[60, 0], []], True]]


def test_a_late_unsubscribe_does_not_end_a_newer_subscription(new_shard: Shard) -> None:
    new_shard.do(opening(1, C))
    new_shard.do(opening(2, C))
    new_shard.do(save(2, C, at(70)))
    new_shard.do(save(1, C, at(60)))
    new_shard.do(save(1, C, None))
    assert new_shard.do(opening(3, C)) == [[[[70, 0], []], True]]


def test_a_cursor_of_the_level_before_goes_on_with_one_place() -> None:
    shard = Shard(level=1)
    for token, ms in ((1, 50), (2, 70), (3, 60)):
        shard.do(save(token, C, at(ms)))
    shard.do(LevelSet(LEVEL))
    shard.do(save(1, C, at(55)))
    assert shard.machine.keyspace.tables.cursors.names[b"default", b"n"][C].offsets == {1: at(70)}


@pytest.mark.parametrize(("at_level", "remembered"), [(LAPSED_CURSORS - 1, 0), (LAPSED_CURSORS, 2)])
def test_the_newest_lapses_are_kept_and_are_in_a_snapshot(
    at_level: int, remembered: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(cursors, "DURABLE_CURSORS_PER_NAME_MAX", 1)
    monkeypatch.setattr(cursors, "DURABLE_LAPSED_MAX", 2)
    shard = Shard(level=at_level)
    for number in range(5):
        shard.do(save(1, DurableTarget("channel", b"%d" % number), at(number)))
    lapsed = shard.machine.keyspace.tables.cursors.lapsed
    assert [lapse.id.ms for lapse in lapsed.values()] == [2, 3][:remembered]
    assert shard.machine.keyspace.tables.cursors.forgotten == remembered
    writer, restore = shard.machine.begin_snapshot(), Restore(FOREVER)
    while (piece := writer.next_slice(300)) is not None:
        restore.feed(piece)
    assert restore.finish().keyspace.tables.cursors.lapsed == lapsed

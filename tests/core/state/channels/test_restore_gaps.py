"""A shard whose state came from a backup: its readers are told of the gap, and what it has does not vanish."""

from __future__ import annotations

import pytest

from riverbus.commands import DurableOpen, DurableTarget, MarkRestore
from riverbus.core.model.rules import ChannelRule, Rules
from riverbus.core.ports.interfaces import ReadResult
from riverbus.core.state.channels.windows import RestoreGap, RestoreGaps
from riverbus.core.state.machine import StateMachine
from riverbus.core.state.restore import Restore
from riverbus.limits import RESTORE_GAPS_MAX
from riverbus.messages import ID_MIN, MessageId
from tests.core.state.shard import START_MS, Shard

HOUR_MS = 3_600_000
DAY_MS = 24 * HOUR_MS


def torn(after_ms: int = DAY_MS, rules: Rules | None = None) -> Shard:
    """`a` has a message of each side of the restore gap, `old` one from before it."""
    shard = Shard(rules or Rules(default=ChannelRule(age_ms=HOUR_MS)))
    shard.publish(b"a", b"kept")
    shard.publish(b"old", b"kept")
    shard.machine.leave_cluster()
    shard.at_ms += after_ms
    assert shard.do(MarkRestore()) == 1
    assert shard.do(MarkRestore()) == 0, "a second leader proposed it again"
    shard.publish(b"a", b"new")
    return shard


def read_all(machine: StateMachine, name: bytes, after: MessageId, **bounds: int) -> list[object]:
    """What a subscriber gets: payloads, and the ends of gaps."""
    found: list[object] = []
    for _ in range(100):
        read = machine.read_after(name, after, **bounds)
        found += [] if read.gap_until is None else [read.gap_until]
        found += [payload for _, _, payloads in read.runs for payload in payloads]
        assert read.cursor >= after
        after = read.cursor
        if not read.more:
            return found
    raise AssertionError(f"a reader that never ends: {found[:10]}")


def test_who_reads_over_a_restore_gets_what_was_before_it_then_the_gap_then_the_rest() -> None:
    machine = torn().machine
    restore_gap = MessageId(START_MS + DAY_MS - 1, 0)
    assert read_all(machine, b"a", ID_MIN) == [b"kept", restore_gap, b"new"]
    assert read_all(machine, b"a", MessageId(START_MS, 0)) == [restore_gap, b"new"]
    lost = MessageId(START_MS + HOUR_MS, 7)
    assert read_all(machine, b"a", lost) == [restore_gap, b"new"]
    assert read_all(machine, b"a", restore_gap) == [b"new"]
    assert read_all(machine, b"old", lost) == [restore_gap], "its lost messages were the last ones"
    assert read_all(machine, b"never known", lost) == [restore_gap]


def test_who_begins_after_the_restore_gets_no_gap() -> None:
    shard = torn()
    for name in (b"old", b"never known"):
        assert read_all(shard.machine, name, shard.machine.end(name)) == []
    opened = shard.do(DurableOpen(b"u", b"d", 1, DAY_MS, (DurableTarget("channel", b"old"),)))
    assert isinstance(opened, list)
    [[place, _]] = opened
    assert read_all(shard.machine, b"old", MessageId(*place[0])) == []


def test_a_durable_subscriber_that_was_there_before_the_backup_is_known_after_it() -> None:
    shard = Shard(Rules(default=ChannelRule(age_ms=HOUR_MS)))
    command = DurableOpen(b"u", b"d", 1, HOUR_MS, (DurableTarget("channel", b"a"),))
    shard.do(command)
    shard.publish(b"a", b"missed")
    shard.machine.leave_cluster()
    shard.at_ms += DAY_MS
    shard.do(MarkRestore())
    shard.tick(HOUR_MS - 10)
    opened = shard.do(command)
    assert isinstance(opened, list)
    [[place, is_old]] = opened
    assert is_old
    assert read_all(shard.machine, b"a", MessageId(*place[0])) == [b"missed", shard.machine.end(b"a")]


def test_messages_do_not_grow_old_between_the_backup_and_the_restore() -> None:
    shard = torn()
    shard.tick(HOUR_MS - 10)
    assert shard.machine.length(b"old") == 1
    assert (shard.machine.next_expiry_ms or 0) > shard.at_ms, "there is nothing to do before"
    shard.tick(20)
    assert shard.machine.length(b"old") == 0
    assert shard.machine.length(b"a") == 0
    shard.tick(HOUR_MS)
    assert shard.machine.store.channels == 0


def test_a_second_backup_and_restore_adds_a_second_restore_gap() -> None:
    shard = torn()
    shard.machine.leave_cluster()
    shard.at_ms += DAY_MS
    assert shard.do(MarkRestore()) == 1
    first, second = (MessageId(START_MS + days * DAY_MS - 1, 0) for days in (1, 2))
    assert read_all(shard.machine, b"a", ID_MIN) == [b"kept", first, b"new", second]
    assert read_all(shard.machine, b"a", ID_MIN, kinds=0) == [first, second]
    shard.tick(HOUR_MS - 10)
    assert shard.machine.length(b"a") == 2, "neither pause made its messages older"


@pytest.mark.parametrize("is_due", [False, True])
def test_a_snapshot_keeps_restore_gaps(is_due: bool) -> None:
    machine = torn().machine
    if is_due:
        machine.leave_cluster()
    writer = machine.begin_snapshot()
    restore = Restore(Rules())
    while (framed := writer.next_slice(1000)) is not None:
        restore.feed(framed)
    restored = restore.finish()
    restored.invariants()
    assert restored.store.restore_gaps.is_due == is_due
    assert read_all(restored, b"a", ID_MIN) == read_all(machine, b"a", ID_MIN)
    assert restored.store.restore_gaps.gaps == machine.store.restore_gaps.gaps


def test_restore_gaps_are_bounded_and_in_order() -> None:
    restore_gaps = RestoreGaps()
    for day in range(1, RESTORE_GAPS_MAX + 10):
        restore_gaps = RestoreGaps(restore_gaps.gaps, (day - 1) * DAY_MS).with_next(day * DAY_MS)
    assert len(restore_gaps.gaps) == RESTORE_GAPS_MAX
    assert restore_gaps.last == MessageId((RESTORE_GAPS_MAX + 9) * DAY_MS, 0)
    for wrong in (
        [RestoreGap(2, 0), RestoreGap(1, 0)],
        [RestoreGap(1, 0), RestoreGap(1, 0)],
        [RestoreGap(ms, 0) for ms in range(RESTORE_GAPS_MAX + 1)],
    ):
        with pytest.raises(ValueError, match="not in order"):
            RestoreGaps(wrong)


def test_a_gap_that_is_larger_than_the_restore_gap_covers_it() -> None:
    restore_gaps = RestoreGaps([RestoreGap(50, 0)])
    dropped = ReadResult(MessageId(60, 0), [(0, MessageId(70, 0), [b"x"])], MessageId(70, 0), False)
    assert restore_gaps.split(dropped, MessageId(10, 0)) == ReadResult(MessageId(60, 0), [], MessageId(60, 0), True)

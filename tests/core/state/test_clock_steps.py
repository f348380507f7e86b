"""What a step of the clocks does to stored data: on disk, in snapshots, in dumps and in running scripts."""

from __future__ import annotations

import pytest

from riverbus import commands as c
from riverbus import limits
from riverbus.core.model.clock_steps import NO_STEPS, ClockSteps
from riverbus.core.model.levels import CLOCK_STEPS
from riverbus.core.model.receipts import Receipt
from riverbus.core.state.channels.windows import RestoreGaps
from tests.core.state.shard import Shard, body
from tests.core.state.streams.over_http import HttpShard
from tests.core.state.test_lasting_producers import restart
from tests.core.state.test_on_disk import make_cold

HOUR_MS = 3_600_000


def step(shard: Shard, step_ms: int) -> None:
    assert shard.do(c.StepClock(shard.machine.store.clock.taken, step_ms)) == 1
    shard.at_ms = shard.machine.time_ms


def time_of_day(shard: Shard) -> int:
    return shard.at_ms - shard.machine.store.clock.ahead_ms


def test_a_step_forward_first_makes_up_for_a_step_back() -> None:
    back = NO_STEPS.after(-HOUR_MS, 5)
    assert back == ClockSteps(1, 5, 0, HOUR_MS)
    assert back.after(3 * HOUR_MS, 9) == ClockSteps(2, 9 + 2 * HOUR_MS, 2 * HOUR_MS, 0)


def test_a_step_that_two_leaders_have_proposed_is_taken_once() -> None:
    shard = Shard()
    assert [shard.do(c.StepClock(0, HOUR_MS)) for _ in range(2)] == [1, 0]
    assert shard.machine.time_ms == shard.at_ms + HOUR_MS


@pytest.mark.parametrize("is_on_disk", [False, True])
@pytest.mark.parametrize("step_ms", [HOUR_MS, -60_000])
@pytest.mark.parametrize("is_dated", [False, True])
def test_each_type_of_key_keeps_its_kind_of_deadline(is_on_disk: bool, step_ms: int, is_dated: bool) -> None:
    shard = HttpShard(is_on_disk)
    names = (b"string", b"list", b"stream")
    shard.do(c.SetString(b"string", b"v"))
    shard.do(c.PutBack(b"list", (b"v",), (), "left"))
    shard.do(c.XAdd(b"stream", body(b"v")))
    ms = 2 * HOUR_MS + (shard.at_ms if is_dated else 0)
    for name in names:
        assert shard.do(c.Expire(name, ms, is_dated)) == 1
    for _ in range(2):
        restart(shard)
        if is_on_disk:
            make_cold(shard.machine)
        step(shard, step_ms // 2)
    restart(shard)
    assert [shard.ask(c.Ttl(name, False, is_dated)) for name in names] == [ms] * 3
    shard.tick((ms - time_of_day(shard) if is_dated else ms) - 1)
    assert shard.machine.key_count == 3
    shard.tick(1)
    assert shard.machine.key_count == 0


def test_a_key_that_has_expired_does_not_return_when_the_clocks_are_set_back() -> None:
    shard = Shard()
    shard.do(c.SetString(b"k", b"v", shard.at_ms + 5, is_absolute=True))
    shard.at_ms += 5
    step(shard, -60_000)
    assert shard.ask(c.GetString(b"k")) is None


def test_nothing_new_is_stored_below_the_format_version() -> None:
    shard = Shard(level=CLOCK_STEPS - 1)
    shard.do(c.SetString(b"k", b"v", shard.at_ms + 5, is_absolute=True))
    assert not shard.machine.keyspace.find(b"k").is_dated


def test_a_snapshot_keeps_the_jumps_that_messages_do_not_age_by() -> None:
    shard = Shard()
    published_ms = shard.at_ms
    step(shard, HOUR_MS)
    restart(shard)
    assert shard.machine.store.restore_gaps.due_ms(published_ms, 1000) == shard.at_ms + 1000


def test_many_small_jumps_do_not_displace_a_large_one() -> None:
    gaps = RestoreGaps().with_jump(2 * HOUR_MS, HOUR_MS)
    for number in range(1, 2 * limits.CLOCK_JUMPS_MAX):
        gaps = gaps.with_jump(2 * HOUR_MS + 10_000 * number, 3000)
    assert len(gaps.jumps) == limits.CLOCK_JUMPS_MAX
    assert gaps.due_ms(0, 0) > HOUR_MS


def test_a_step_forward_does_not_make_the_relay_of_an_outbox_look_silent() -> None:
    shard = Shard()
    receipts = shard.machine.keyspace.tables.receipts
    receipts[b"outbox"] = Receipt(None, shard.at_ms - 5, b"")
    step(shard, HOUR_MS)
    assert receipts[b"outbox"].reported_ms == shard.at_ms - 5

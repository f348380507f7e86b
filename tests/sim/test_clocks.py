"""A shard's time: states that have run ahead, clocks of few nodes, nodes of an older version, a suspended machine."""

from __future__ import annotations

from typing import TYPE_CHECKING

import pytest

from riverbus.core.consensus.clocks import Clocks, SteadyTime
from riverbus.core.state.channels.windows import RestoreGaps
from riverbus.limits import CLOCK_APART_MS
from riverbus.sim.scenario import Story

if TYPE_CHECKING:
    from riverbus.core.engine import Engine

HOUR_MS = 3_600_000


def engine_of(story: Story, node: int = 1) -> Engine:
    engine = story.world.nodes[node - 1].engine
    assert engine is not None
    return engine


def lead_ms(story: Story, node: int = 1) -> int:
    """How far the state's time of day is ahead of the node's clock."""
    story.carry_out("ann: PUBLISH now x")
    machine = engine_of(story, node).shards[0].replica.machine
    return machine.time_ms - machine.store.clock.ahead_ms - engine_of(story, node).wall_ms()


def ran_ahead(monkeypatch: pytest.MonkeyPatch, nodes: int) -> Story:
    """A state three hours ahead, as a leader of the first version with a wrong clock left it."""
    story = Story()
    story.carry_out(f"cluster nodes={nodes}")
    story.carry_out("ann @1")
    with monkeypatch.context() as patching:
        patching.setattr(Clocks, "stamp", lambda clocks, _: clocks._timers.wall_ms + 3 * HOUR_MS)
        story.carry_out("ann: PUBLISH news ahead")
    return story


@pytest.mark.sampled
@pytest.mark.parametrize("nodes", [1, 3])
@pytest.mark.parametrize("is_restarted", [False, True])
def test_a_state_whose_time_ran_ahead_shows_the_right_time_of_day(
    monkeypatch: pytest.MonkeyPatch, nodes: int, is_restarted: bool
) -> None:
    story = ran_ahead(monkeypatch, nodes)
    if is_restarted:
        for verb in ("crash", "start"):
            for node in range(1, nodes + 1):
                story.carry_out(f"{verb} {node}")
        story.carry_out("wait 5")
        story.carry_out("ann @1")
    assert story.carry_out("ann: SET k v PX 2000")[-1] == "OK"
    story.carry_out("wait 1.5")
    assert story.carry_out("ann: GET k") == ["v"]
    story.carry_out("wait 1")
    assert story.carry_out("ann: GET k") == ["(nil)"]
    assert abs(lead_ms(story)) < 1000
    assert "time" not in engine_of(story).warnings()


def test_a_restored_clusters_time_is_meant_to_be_ahead_and_nobody_is_warned() -> None:
    story = Story()
    story.carry_out("cluster nodes=1")
    story.carry_out("ann @1")
    engine = engine_of(story)
    for shard in engine.shards:  # as after a restore and a start
        machine = shard.replica.machine
        machine.store.restore_gaps = RestoreGaps(due_since=machine.time_ms)
        engine.clocks._times[shard.number] = None
    story.carry_out("wait 2")
    assert lead_ms(story) == pytest.approx(10_000, abs=500)
    for _ in range(20):
        assert "time" not in engine.warnings()
        story.carry_out("wait 5")
    assert lead_ms(story) < CLOCK_APART_MS
    story.carry_out("wait 10")
    assert not engine.clocks._is_restored(), "what comes later is told"


def test_a_restored_cluster_keeps_its_lead_over_a_backup_that_is_ahead_of_its_clock() -> None:
    """Otherwise XADD would reuse the IDs of lost entries."""
    story = Story()
    story.carry_out("cluster nodes=1")
    story.carry_out("ann @1")
    engine = engine_of(story)
    machine = engine.shards[0].replica.machine
    machine.time_ms = engine.wall_ms() + 9000
    machine.store.restore_gaps = RestoreGaps(due_since=machine.time_ms)
    engine.clocks._times[0] = None
    story.carry_out("wait 2")
    assert lead_ms(story) == pytest.approx(19_000, abs=500)


def test_one_nodes_clock_that_is_set_right_drops_nothing() -> None:
    """It was an hour behind when it started; NTP came later."""
    story = Story()
    story.carry_out("cluster nodes=1")
    story.carry_out("ann @1")
    story.carry_out("ann: SET k v PX 60000")
    story.carry_out("clock 1 3600")
    assert story.carry_out("ann: GET k") == ["v"]
    assert abs(lead_ms(story)) < 1000
    story.carry_out("wait 50")
    assert story.carry_out("ann: GET k") == ["v"]
    story.carry_out("wait 10")
    assert story.carry_out("ann: GET k") == ["(nil)"]


def test_after_a_restart_a_node_alone_has_the_time_of_its_clock() -> None:
    story = Story()
    story.carry_out("cluster nodes=1")
    story.carry_out("ann @1")
    story.carry_out("ann: SET k v PX 60000")
    story.carry_out("crash 1")
    story.carry_out("clock 1 3600")  # it was down for so long
    story.carry_out("start 1")
    story.carry_out("wait 1")
    story.carry_out("ben @1")
    assert story.carry_out("ben: GET k") == ["(nil)"]
    story.carry_out("ann @1")
    assert abs(lead_ms(story)) < 1000


def test_a_machine_that_was_suspended_has_not_stopped_time() -> None:
    story = Story()
    story.carry_out("cluster nodes=1")
    story.carry_out("ann @1")
    story.carry_out("ann: SET k v PX 60000")
    story.carry_out("clock 1 3600")
    engine_of(story).clocks.on_slept(3600)
    assert story.carry_out("ann: GET k") == ["(nil)"]
    assert abs(lead_ms(story)) < 1000


def test_a_monotonic_clock_that_jumps_moves_nobody() -> None:
    story = Story()
    story.carry_out("cluster nodes=3")
    story.carry_out("ann @1")
    assert abs(lead_ms(story)) < 1000
    engine = engine_of(story)
    begin_turn = engine.begin_turn
    engine.begin_turn = lambda now, wall_ms: begin_turn(now + 10_800, wall_ms)
    story.carry_out("wait 0.5")
    assert engine.shards[0].replica.is_leader
    assert abs(lead_ms(story)) < 1000


def test_a_pause_of_all_nodes_does_not_turn_a_correction_into_downtime() -> None:
    """As long as one of them runs it knows the time; here none does."""
    story = Story()
    story.carry_out("cluster nodes=3")
    story.carry_out("ann @1")
    story.carry_out("ann: SET k v PX 60000")
    for verb in ("clock {} 3600", "pause {}"):
        for node in (1, 2, 3):
            story.carry_out(verb.format(node))
    story.carry_out("wait 5")
    for node in (1, 2, 3):
        story.carry_out(f"resume {node}")
    story.carry_out("wait 5")
    assert abs(lead_ms(story)) < 1000
    assert story.carry_out("ann: GET k") == ["v"]


def test_nodes_that_tell_no_clock_stop_nobody(monkeypatch: pytest.MonkeyPatch) -> None:
    """A rolling restart from the first version: it does not know the question."""
    with monkeypatch.context() as patching:
        patching.setattr(Clocks, "answer", lambda *_: b"")
        story = Story()
        assert story.carry_out("cluster nodes=3") == ["shard 0: node 1 leads in term 6"]
        story.carry_out("ann @1")
        assert abs(lead_ms(story)) < 1000
    story.carry_out("clock 1 10800")
    story.carry_out("wait 2")
    assert lead_ms(story) == pytest.approx(-3 * HOUR_MS, abs=1000)


def test_a_time_is_drawn_by_a_tenth_of_its_speed_and_never_jumps() -> None:
    time = SteadyTime(0.0, 1_000_000.0)
    for goal_ms, after_10_s in ((0.0, 1_009_000.0), (2_000_000.0, 1_020_000.0)):
        now = 0.0 if goal_ms == 0 else 10.0
        for tick in range(100):
            time.draw(now + tick / 10, goal_ms, goal_ms)
        assert time.ms(now + 10) == pytest.approx(after_10_s)

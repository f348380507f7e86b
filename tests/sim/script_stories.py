"""A story for each rule by which scripts run. script_mutants.py breaks the rules."""

import shlex
from unittest.mock import patch

from riverbus import limits
from riverbus.core.consensus.damage_check import DamageCheck
from riverbus.sim.script_workload import ASKS_NODE
from riverbus.sim.scripts import lasting, script_calling
from tests.sim.sequence_stories import Piper
from tests.sim.stories import expect


def script(*commands, ending=b"", keys="k"):
    """Returns an EVAL of these commands, on one line."""
    text = script_calling([line.encode().split() for line in commands], ending).decode()
    if ending.startswith(b"--"):
        text = text.replace(ending.decode(), f"--[[ {ending.decode()} ]]")
    return shlex.join(["EVAL", " ".join(text.split()), str(len(keys.split())), *keys.split()])


COUNT = script("INCR k")


def a_script_waits_for_the_entry_under_way(stage):
    stage.begin()
    stage.slow_down_commits()
    expect(stage.play("bob< INCR k", "wait 0.1", f"ann: {COUNT}"), "2")
    expect(stage.runs, ["draft"])


def a_script_that_is_forwarded_twice_runs_once(stage):
    stage.begin()
    stage.play(f"ann< {script('INCR k', ending=lasting(0.1))}", "wait 0.05")
    stage.followers[0].on_peer_up(stage.leader.id)
    expect(stage.play("wait 0.5", "bob: GET k"), "1")


def a_deposed_leader_forgets_its_draft(stage):
    stage.begin()
    stage.play(f"isolate {stage.leader.id}", f"lea< {script('APPEND k old')}")
    expect(stage.play(f"ann: {script('APPEND k new')}"), "3")
    expect(stage.play("heal", "wait 2", f"cy @{stage.leader.id}", "cy: GET k"), "newold")


def another_entry_takes_the_index_of_a_draft(stage):
    """Raft adds such an entry when the members change."""
    stage.begin()
    replica = stage.leader.engine.shards[0].replica

    def overtaken(time_ms, *arguments):
        del replica.propose
        replica.propose(time_ms, 0)
        replica.propose(time_ms, *arguments)

    replica.propose = overtaken
    expect(stage.play(f"ann: {COUNT}"), "1")
    expect(stage.play("ann: GET k"), "1")


def a_lone_node_was_screening_an_empty_entry(stage):
    """The screen waits for the disk, and then passes the batches with which it began: none."""
    stage.begin("nodes=1 stored=1000000")
    stage.play("lea: XADD cold * f v")
    catalog = stage.leader.engine.machines[0].catalog

    def passed(screen, time_ms):
        return next(counts, len(screen._replica.submitted))

    with patch.object(catalog, "has_cold", True), patch.object(DamageCheck, "passed", passed):
        counts = iter([None] * 1000)
        stage.play(f"ann< {COUNT}", "wait 0.05", f"bob< {COUNT}", "wait 0.05")
        counts = iter([0])
        expect(stage.play("wait 0.5", "lea: GET k"), "2")


def nobody_reads_a_draft(stage):
    stage.begin()
    stage.play("ann: RPUSH k a", f"ann< {script('RPUSH k b', ending=lasting(0.15))}", "wait 0.02")
    expect(stage.play("lea: LRANGE k 0 -1"), "[a]")


def a_script_in_a_pipeline_is_sent_back(stage):
    stage.begin()
    pipeline = script("RPUSH k a"), script("RPUSH k b", ending=ASKS_NODE), script("RPUSH k c")
    expect(Piper(stage).ask(";".join(pipeline)), [1, 2, 3])
    expect(stage.play("ann: LRANGE k 0 -1"), "[a, b, c]")


def a_full_draft_leaves_scripts_to_the_next(stage):
    stage.begin()
    machine = stage.leader.engine.machines[0]
    stage.slow_down_commits()
    stage.play("bob< SET other 1", "wait 0.05")
    before = machine.applied_index
    with patch.object(limits, "DRAFT_WORK", 1):
        stage.play(f"ann< {COUNT}", f"lea< {COUNT}", "wait 2")
    expect(machine.applied_index - before, 3)
    expect(stage.runs, ["draft"] * 2)


def a_script_uses_a_key_of_another_shard(stage):
    stage.begin("nodes=3 shards=2")
    other = stage.key_beside("k")
    expect(stage.play(f"ann: {script('INCR k', f'INCR {other}')}; GET {other}"), "1 1")


def a_watched_key_comes_and_goes_in_a_draft(stage):
    stage.begin()
    stage.play("lea: WATCH k", f"ann: {script('SET k 1', 'DEL k')}")
    expect(stage.play("lea: MULTI; SET k 2; EXEC"), "OK QUEUED (nil)")


def a_script_lets_a_key_expire(stage):
    stage.begin()
    expect(stage.play("ann: SET k 1", f"ann: {script('PEXPIRE k 100')}", "wait 0.2", "lea: GET k"), "(nil)")


def a_script_wakes_a_pop_at_the_leader(stage):
    stage.begin()
    expect(stage.play("lea< BLPOP k 0", "wait 0.1", f"ann: {script('RPUSH k a')}", "lea?"), "[k, a]")


def a_slow_script_lets_other_writes_pass(stage):
    stage.begin()
    stage.play(f"ann< {script('INCR k', ending=lasting(2))}", "wait 0.05")
    expect(stage.play("bob< SET other 1", "wait 0.4", "bob?"), "OK")


def a_slow_script_ends_on_a_busy_key(stage):
    """It outlasts a reservation, and its rivals don't declare the key."""
    stage.begin()
    stage.play(f"ann< {script('INCR k', 'INCR done', ending=lasting(2))}")
    stage.play(*[f"bob< {script('INCR k', keys='')}", "wait 0.2"] * 16)
    expect(stage.play("lea: MGET done k"), "[1, 17]")


def a_reservation_holds_up_no_other_script_of_the_turn(stage):
    stage.begin()
    stage.play(f"ann< {script('INCR k', ending=lasting(2))}", "wait 0.4", "lea: INCR k", "wait 0.2")
    node = stage.followers[-1].id
    stage.play(f"cy @{node}", f"pause {node}", f"bob< {COUNT}", f"cy< {script('INCR other', keys='other')}")
    expect(stage.play("wait 0.01", f"resume {node}", "wait 0.2", "cy?"), "1")
    expect(stage.play("bob?"), "(nothing)")

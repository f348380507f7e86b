"""A story for each rule of measured work. work_mutants.py breaks the rules."""

from unittest.mock import patch

from riverbus import limits
from riverbus.core.loop.cold_reads import fetching
from tests.sim.stories import expect

FILL = "ann: RPUSH k x*400000" + " y" * 100  # the mean size says nothing about the first element
HEAVY = "MULTI; INCR n;" + "LMOVE k k LEFT LEFT;" * 3 + "EXEC"
small_steps = patch.multiple(limits, STEPPED_FROM_WORK=16, STEP_WORK=16)


def await_pause(stage, node):
    machine = node.engine.machines[0]
    expect(stage.world.clock.run_for(2, lambda: machine.paused is not None), True)


@small_steps
def a_few_commands_on_a_large_element_pause(stage):
    stage.begin()
    stage.play(FILL, f"ann< {HEAVY}")
    await_pause(stage, stage.leader)


@small_steps
def a_heavy_write_follows_a_change_of_users(stage):
    """No entry pauses after such a change, so they need an entry each."""
    stage.begin()
    stage.play(FILL)
    with patch.object(stage.leader.engine.clocks, "stamp", lambda _: None):  # without a time, it proposes nothing
        stage.play("bob< ACL SETUSER cy on", "wait 0.05", f"ann< {HEAVY}", "wait 0.05")
    await_pause(stage, stage.leader)


@small_steps
def a_reader_runs_between_two_heavy_entries(stage):
    stage.begin()
    node = stage.followers[-1]
    stage.play(FILL, f"pause {node.id}", *[f"ann: {HEAVY}"] * 3, f"resume {node.id}")
    await_pause(stage, node)
    machine = node.engine.machines[0]
    found = []

    def read():
        found.append((yield from fetching(machine.store.volume, lambda: machine.keyspace.find(b"n").value)))

    node.engine.registry.spawn(read())
    stage.play("wait 0.5")
    expect(found, [b"1"])


def a_transaction_does_too_much_work(stage):
    stage.begin()
    stage.play(FILL)
    with patch.object(limits, "TRANSACTION_WORK_MAX", 16):
        expect("EXECABORT" in stage.play(f"ann: {HEAVY}"), True)
    expect(stage.play("bob: GET n"), "(nil)")


def the_replies_to_pops_would_be_too_large(stage):
    stage.begin()
    stage.play(FILL, "ann: LPUSH k x*400000")
    with patch.object(limits, "OUTBOX_REPLIES_BYTES_MAX", 600_000):
        stage.play("ann: MULTI; LPOP k; LPOP k; EXEC")
    expect(stage.play("bob: LLEN k"), "102")

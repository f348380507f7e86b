"""A leader whose disk fills hands over, and writes wait for that. They are refused only if that can't help."""

import pytest

from riverbus import limits
from riverbus._native import Raft
from riverbus.messages.peer import RaftMessage
from tests.sim.stories import Stage

CLIENTS = ("lea", "ann", "bob")
MSG_TIMEOUT_NOW = 14


def begun(settings="nodes=3"):
    stage = Stage()
    stage.begin(settings)
    return stage


def fill(node):
    """Fills a disk between two ticks, as a large write does."""
    node.disk.is_full = True
    node.engine.disk.on_poll("the log's disk is full")


def count_up(stage, times):
    for _ in range(times):
        stage.play(*[f"{client}< INCR {client}" for client in CLIENTS], "wait 0.02")


def drop_handovers(stage):
    def is_handover(_, message):
        return type(message) is RaftMessage and Raft.peek(message.data)[0] == MSG_TIMEOUT_NOW

    stage.world.network.is_dropped = is_handover


@pytest.mark.parametrize("settings", ["nodes=3", "nodes=3 leases=1", "nodes=5 shards=3"])
def test_no_write_fails_and_each_is_applied_once_and_in_order(settings):
    stage = begun(settings)
    fill(stage.leader)
    count_up(stage, 12)
    for client in CLIENTS:
        assert stage.play(f"{client}?").split() == [str(count) for count in range(1, 13)]
    assert not any(shard.replica.is_leader for shard in stage.leader.engine.shards)


def test_disks_that_fill_together_refuse_writes_soon_and_keep_a_leader():
    stage = begun()
    stage.play("ann: SET old 1")
    first_term = stage.leader.engine.shards[0].replica.term
    for node in stage.world.nodes:
        fill(node)
    count_up(stage, 1)
    stage.play("wait 0.3")
    assert all("MISCONF" in stage.play(f"{client}?") for client in CLIENTS)
    assert stage.play("wait 10", "ann: DEL old") == "1"
    assert stage.leader.engine.shards[0].replica.term <= first_term + 2


def test_writes_are_refused_if_the_handover_fails():
    stage = begun()
    drop_handovers(stage)
    fill(stage.leader)
    count_up(stage, 1)
    stage.play(f"wait {limits.FULL_HANDOVER_S + 1.5}")
    assert all("MISCONF" in stage.play(f"{client}?") for client in CLIENTS)


def test_writes_that_have_waited_keep_their_order_if_room_comes_back():
    stage = begun()
    drop_handovers(stage)
    fill(stage.leader)
    count_up(stage, 10)
    stage.leader.disk.heal()
    count_up(stage, 10)
    stage.play("wait 2")
    for client in CLIENTS:
        assert stage.play(f"{client}?").split() == [str(count) for count in range(1, 21)]

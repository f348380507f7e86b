"""Writers in Redis' protocol, and their leases through outages of the cluster."""

from itertools import permutations

import pytest

from tests.sim.stories import Stage

EVERYONE = (1, 2, 3)


@pytest.fixture
def stage():
    stage = Stage()
    stage.begin()
    assert "attempt, (integer) 1" in stage.play("ann: BUS.TAKE s w1 lease LEASE 6000")
    assert "ok" in stage.play("ann: BUS.APPEND s w1 1 1 Hel")
    return stage


@pytest.mark.parametrize(
    ("fault", "cure"),
    [("crash {}", "start {}"), ("pause {}", "resume {}"), ("isolate {}", "heal"), ("disk {} stuck", "disk {} well")],
)
def test_an_outage_abandons_nobody_and_a_dead_writer_ends_after_it(stage, fault, cure):
    stage.play("bob< SET k v", *map(fault.format, EVERYONE), "wait 15", *map(cure.format, EVERYONE))
    assert "[w1]" in stage.play("leaders", "wait 1", "cy @1", "cy: BUS.LEASE s lease")
    assert "streamError, abandoned" in stage.play("wait 15", "cy: BUS.READ s")


def test_a_stop_at_another_node_ends_the_wait_for_news(stage):
    stage.play("ann: BUS.TAKE other w2 lease")
    index = stage.leader.engine.machines[0].applied_index
    assert "w2" not in stage.play(f"ann< BUS.LEASE s lease AFTER {index} WAIT 5000", "wait 1", "ann?")
    assert "[w2]" in stage.play("bob: BUS.CLOSE s", "wait 0.1", "ann?")
    assert "stopped" in stage.play("ann: BUS.APPEND s w1 1 2")
    assert "(integer)" not in stage.play("ann: SLOWLOG GET")


@pytest.mark.parametrize("command", ["BUS.TAKE t w l", "BUS.END s w1 1 2 complete", "BUS.LEASE s lease"])
def test_a_transaction_refuses_the_commands_of_writers(stage, command):
    assert "not allowed inside" in stage.play("ann: MULTI", "ann: SET k v", f"ann: {command}", "ann: EXEC")


def test_a_writer_stays_in_its_database(stage):
    stage.play("bob: SELECT 3", "bob: BUS.TAKE s w2 other", "bob: BUS.END s w2 1 1 complete a b")
    assert (stage.play("bob: XLEN s"), stage.play("ann: XLEN s")) == ("2", "1")


@pytest.mark.parametrize("request_", ["BUS.APPEND s w1 1 2", "BUS.APPEND s w1 1 1 Hel"])
def test_an_empty_or_repeated_append_renews_the_lease(stage, request_):
    stage.play(*["wait 3", f"ann: {request_}"] * 3)
    assert "[w1]" in stage.play("ann: BUS.LEASE s lease")


@pytest.mark.parametrize("client", ["lea", "ann"])
def test_full_disks_take_renewals_and_ends_among_writes_that_they_refuse(stage, client):
    node = stage.leader if client == "lea" else stage.followers[0]
    stage.play("ann: BUS.TAKE failing w2 lease LEASE 6000", "ann: BUS.TAKE dead w3 other LEASE 6000", f"cy @{node.id}")
    stage.play(*map("disk {} full".format, EVERYONE), "wait 1")
    assert "MISCONF" in stage.play(f"{client}: BUS.APPEND s w1 1 2 lo")
    for _ in range(8):
        assert "[w1, w2]" in stage.play("wait 1", "cy< SET k v", f"{client}: BUS.LEASE s lease")
    assert "ok" in stage.play(f"{client}: BUS.END s w1 1 2 complete")
    assert "ok" in stage.play(f"{client}: BUS.END failing w2 1 1 failed")
    assert "streamError, failed" in stage.play("bob: BUS.READ failing")
    assert "streamError, abandoned" in stage.play("bob: BUS.READ dead")


@pytest.mark.parametrize("outage_s", [0.8, 1.5, 5])
def test_a_leader_that_has_not_noticed_its_lost_majority_abandons_nobody(stage, outage_s):
    stage.play("ann: BUS.TAKE short w2 brief LEASE 1000", "wait 0.1")
    stage.play(*[f"pause {node.id}" for node in stage.followers], f"wait {outage_s}")
    stage.play("ann< BUS.LEASE short brief", *[f"resume {node.id}" for node in stage.followers], "leaders")
    assert "[w2]" in stage.play("wait 0.2", "ann?")


def test_a_group_that_has_read_a_failure_has_the_right_lag_once_the_answer_continues(stage):
    stage.play("ann: XGROUP CREATE s g 0", "ann: BUS.END s w1 1 2 failed", "ann: XREADGROUP GROUP g c STREAMS s >")
    stage.play("ann: BUS.TAKE s w2 lease AGAIN continue")
    assert "entries-read, (integer) 1, lag, (integer) 0" in stage.play("ann: XINFO GROUPS s")


def test_a_leader_that_is_elected_again_grants_a_whole_lease(stage):
    stage.play("ann: BUS.TAKE long w2 other LEASE 20000", "wait 15")
    first = stage.leader
    for old, new in permutations((first, stage.followers[0])):
        old.input().shards[0].replica.transfer(new.engine.topology().node)
        stage.reach(lambda new=new: new.engine.shards[0].is_in_charge)
    term = first.engine.shards[0].replica.term
    assert "abandoned" not in stage.play("wait 18", "bob: BUS.READ long")
    assert "abandoned" in stage.play("wait 2", "bob: BUS.READ long")
    assert first.engine.shards[0].replica.term == term

"""Blocked clients are served in the order of their waiting, whichever nodes they wait at."""

from itertools import permutations
from unittest.mock import patch

import pytest

from riverbus.core.delivery.waiter_order import WaiterOrder
from riverbus.limits import WAITER_PATIENCE_S
from riverbus.messages.peer import AskWaiters, Waiters
from riverbus.sim.network import SimLinks
from tests.sim.stories import Stage

# A blocking command, and a write of one job for it.
KINDS = {
    "blpop": ("BLPOP jobs 0", "RPUSH jobs {}"),
    "brpop": ("BRPOP other jobs 0", "RPUSH jobs {}"),
    "blmove": ("BLMOVE jobs {jobs}taken LEFT LEFT 0", "RPUSH jobs {}"),
    "blmpop": ("BLMPOP 0 1 jobs LEFT", "RPUSH jobs {}"),
    "bzpopmin": ("BZPOPMIN jobs 0", "ZADD jobs 1 {}"),
    "xreadgroup": ("XREADGROUP GROUP g c COUNT 1 BLOCK 0 STREAMS s >", "XADD s * f {}"),
}
each_kind = pytest.mark.parametrize(("take", "push"), KINDS.values(), ids=KINDS)
pops_and_groups = pytest.mark.parametrize(("take", "push"), [KINDS["blpop"], KINDS["xreadgroup"]], ids=["pop", "group"])


def staged(settings="nodes=3"):
    stage = Stage()
    stage.begin(settings)
    stage.play(f"pusher @{stage.leader.id}", "pusher: XGROUP CREATE s g $ MKSTREAM", "wait 0.5")
    return stage


@pytest.fixture
def stage():
    return staged()


def line_up(stage, names, take):
    for name in names:
        stage.play(f"{name}< {take}", "wait 0.1")


def served(stage, names, job="job"):
    return [name for name in names if job in stage.play(f"{name}?")]


def entries(stage):
    return stage.leader.engine.machines[0].applied_index


def crowd(stage, count):
    names = [f"w{number}" for number in range(count)]
    stage.play(*[f"{name} @{1 + number % 3}" for number, name in enumerate(names)])
    return names


@each_kind
@pytest.mark.parametrize("shards", [1, pytest.param(3, marks=pytest.mark.variation)])
def test_each_job_goes_to_the_client_that_has_waited_longest(take, push, shards):
    stage = staged(f"nodes=3 shards={shards}")
    stage.play(f"clock {stage.followers[0].id} 3600")
    for names in permutations(["ann", "bob", "lea"]):
        line_up(stage, names, take)
        for name in names:
            stage.play(f"pusher: {push.format('job')}", "wait 0.05")
            assert served(stage, names) == [name]


@pops_and_groups
def test_jobs_that_arrive_together_are_handed_out_in_order(stage, take, push):
    for names in permutations(["ann", "bob", "lea"]):
        line_up(stage, names, take)
        stage.play("pusher: MULTI", *[f"pusher: {push.format(f'for-{name}')}" for name in names], "pusher: EXEC")
        stage.play("wait 0.1")
        assert all(f"for-{name}" in stage.play(f"{name}?") for name in names)


@pops_and_groups
@pytest.mark.parametrize("is_pipelined", [False, True])
@pytest.mark.parametrize(("waiter", "newcomer"), [("lea", "ann"), ("ann", "lea")])
def test_a_newcomer_leaves_a_new_job_to_the_waiter(stage, take, push, is_pipelined, waiter, newcomer):
    line_up(stage, [waiter], take)
    stage.play(f"{newcomer if is_pipelined else 'pusher'}< {push.format('job')}", f"{newcomer}< {take}", "wait 0.05")
    assert served(stage, [waiter, newcomer]) == [waiter]
    stage.play(f"pusher: {push.format('job')}", "wait 0.05")
    assert served(stage, [waiter, newcomer]) == [newcomer]


@pytest.mark.parametrize("shards", [1, 3])
def test_a_consumer_that_lets_others_go_first_is_created_and_receives_errors_and_the_rest(shards):
    stage = staged(f"nodes=3 shards={shards}")
    other = stage.key_beside("s") if shards > 1 else "t"
    take = f"XREADGROUP GROUP g newcomer BLOCK 0 STREAMS s {other} > >"
    line_up(stage, ["ann"], KINDS["xreadgroup"][0])
    assert "NOGROUP" in stage.play(f"lea: {take}")
    stage.play(f"pusher: XGROUP CREATE {other} g 0 MKSTREAM", f"pusher: XADD {other} * f job")
    assert "job" in stage.play(f"lea: {take}")
    assert "newcomer" in stage.play("pusher: XINFO CONSUMERS s g")
    assert "NOGROUP" in stage.play(f"lea< {take}", "wait 0.1", "pusher: XGROUP DESTROY s g", "wait 0.1", "lea?")


def test_a_wrong_lag_strands_no_entry(stage):
    take, push = KINDS["xreadgroup"]
    stage.play("pusher: XGROUP SETID s g $ ENTRIESREAD 1000", f"leo @{stage.leader.id}")
    line_up(stage, ["lea"], take)
    stage.play(*[f"pusher< {push.format('job')}"] * 2, f"leo< {take}", "wait 0.2")
    assert served(stage, ["lea", "leo"]) == ["lea", "leo"]


def test_a_read_waits_for_a_held_pop_as_it_does_for_any_other(stage):
    line_up(stage, ["ann", "lea"], "BLPOP jobs 0")
    assert stage.play("pusher: RPUSH jobs job", "pusher: LLEN jobs") == "0"


@pops_and_groups
def test_a_burst_serves_the_oldest_waiters_without_a_commit_for_each(stage, take, push):
    names = crowd(stage, 150)
    line_up(stage, names, take)
    stage.play("pusher: MULTI", *[f"pusher: {push.format('job')}"] * 120, "pusher: EXEC", "wait 0.03")
    assert served(stage, names) == names[:120]


@pops_and_groups
@pytest.mark.parametrize("fault", ["crash", "pause", "isolate", "cut LEADER"])
def test_a_lost_node_delays_the_others_once_and_they_keep_their_order(stage, take, push, fault):
    lost = stage.followers[0].id
    stage.play(f"amy @{lost}")
    line_up(stage, ["ann", "amy", "lea", "bob"], take)
    stage.play(f"{fault.replace('LEADER', str(stage.leader.id))} {lost}")
    stage.play(f"pusher: {push.format('job')}", f"wait {WAITER_PATIENCE_S + 0.1}")
    assert served(stage, ["bob", "lea"]) == ["lea"]
    stage.play(f"pusher: {push.format('job')}", "wait 0.05")
    assert served(stage, ["bob", "lea"]) == ["bob"]


@pops_and_groups
def test_slow_commits_are_not_taken_for_a_lost_node(stage, take, push):
    stage.play(f"leo @{stage.leader.id}", f"amy @{stage.followers[0].id}")
    line_up(stage, names := ["lea", "leo", "ann", "amy", "bob"], take)
    stage.play("wait 1")
    stage.slow_down_commits()
    for name in names:
        stage.play(f"pusher: {push.format('job')}", "wait 2")
        assert served(stage, names) == [name]


@pytest.mark.parametrize("take", ["BLPOP jobs 0.05", "XREADGROUP GROUP g c BLOCK 50 STREAMS s >"])
def test_a_client_does_not_time_out_beside_a_job_that_a_frozen_node_leaves(stage, take):
    line_up(stage, ["ann"], take.replace("0.05", "0").replace("50", "0"))
    stage.play(f"pause {stage.followers[0].id}", "pusher: RPUSH jobs job", "pusher: XADD s * f job")
    assert "job" in stage.play(f"lea: {take}")


@pops_and_groups
def test_a_held_client_that_leaves_passes_its_job_on(stage, take, push):
    stage.play(f"leo @{stage.leader.id}")
    line_up(stage, ["ann", "lea", "leo"], take)
    stage.play(f"pause {stage.followers[0].id}", f"pusher: {push.format('job')}", "lea hangs up", "wait 0.5")
    assert served(stage, ["leo"]) == ["leo"]


def test_a_restarted_node_learns_of_the_waiters(stage):
    restarted = stage.followers[1].id
    line_up(stage, ["ann"], "BLPOP jobs 0")
    stage.play(f"crash {restarted}", f"start {restarted}", "wait 3", f"cy @{restarted}")
    assert stage.play("cy: RPUSH jobs job", "cy: BLPOP jobs 0.5") == "(nil)"
    assert served(stage, ["ann"]) == ["ann"]
    assert not any(node.engine.registry.blocked.order.remote for node in stage.world.nodes)


def test_idle_waiters_cause_no_entries_and_no_reports_and_busy_workers_are_never_held(stage):
    line_up(stage, ["ann", "bob", "lea"], "BLPOP idle 0")
    before = entries(stage)
    with patch.object(SimLinks, "send", autospec=True, side_effect=SimLinks.send) as send:
        stage.play("wait 5")
        assert entries(stage) == before
        names = crowd(stage, 6)
        with patch.object(WaiterOrder, "maybe_hold", side_effect=AssertionError):
            for _ in range(20):
                stage.play(*[f"{name}< BLPOP jobs 0" for name in names], f"pusher: RPUSH jobs{' job' * 6}", "wait 0.01")
                assert served(stage, names) == names
    assert send.called
    assert not [call for call in send.call_args_list if isinstance(call.args[2], Waiters | AskWaiters)]


def test_a_cluster_refuses_to_pause_and_a_single_node_pauses(stage):
    for mode in ("WRITE", "ALL", ""):
        assert "not supported in a cluster" in stage.play(f"ann: CLIENT PAUSE 5000 {mode}")
    assert [stage.play("ann: SET k v"), stage.play("ann: CLIENT UNPAUSE")] == ["OK", "OK"]
    single = staged("nodes=1")
    assert single.play("ann: CLIENT PAUSE 5000 WRITE") == "OK"
    assert "OK" not in single.play("bob< SET k v", "wait 1", "bob?")
    assert single.play("ann: CLIENT UNPAUSE", "wait 0.1", "bob?") == "OK"

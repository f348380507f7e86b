"""Stories of reads under a leader's lease. Most make a successor as fast as the rules allow, and L1 and L2 judge."""

from riverbus import limits
from riverbus.core.consensus.members import Electorate
from riverbus.messages.peer import Promised, RaftMessage
from tests.sim.stories import expect

ROUND_TRIP_S = 0.003


def shard_at(node):
    return node.input().shards[0]


def begin(stage, settings="nodes=3"):
    """Starts a cluster with leases and one key, and waits until its leader stays."""
    stage.begin(f"{settings} leases=1")
    world = stage.world
    stage.reach(lambda: world.leader_of(0, world.nodes) is world.nodes[0])
    stage.leader, *stage.followers = world.nodes
    stage.play("lea hangs up", "ann hangs up", "lea @1", "ann @2", "lea: SET k old", "wait 1")


def read(stage, node):
    stage.world.read_checker.read_at([node])


def take_lease(stage):
    read(stage, stage.leader)
    stage.play(f"wait {ROUND_TRIP_S}")
    assert shard_at(stage.leader).lease.is_held


def close_links(stage):
    """Cuts the leader off, so that its followers notice at once."""
    stage.play("isolate 1")
    for node in stage.followers:
        stage.world.network.reset((1, node.id))


def await_successor(stage):
    stage.reach(lambda: stage.world.is_led(stage.followers))
    stage.play("wait 0")


def ask(node, is_strict=False):
    """Asks for a read index, and returns the list that will get its outcome."""
    outcomes = []
    engine = node.input()
    await_index = engine.await_strict_read_index if is_strict else engine.await_read_index
    await_index([0], outcomes.append)
    return outcomes


def a_frozen_leader_wakes_after_its_successor_has_written(stage):
    begin(stage)
    take_lease(stage)
    stage.play("pause 1", "isolate 1")
    await_successor(stage)
    stage.play("ann: SET k new", "lea< GET k", "wait 0.01", "resume 1", "wait 0.01", "heal", "wait 1")
    expect(stage.play("lea?"), "new")


def a_leader_with_a_slow_clock_loses_its_links(stage):
    begin(stage)
    stage.leader.clock_rate = 1 - limits.CLOCK_DRIFT_MAX
    for node in stage.followers:
        node.clock_rate = 1 + limits.CLOCK_DRIFT_MAX
        node.disk.sync_s = (0.0001, 0.0001)
    take_lease(stage)
    close_links(stage)
    stage.play(f"wait {limits.PROMISE_S / (1 + limits.CLOCK_DRIFT_MAX) - ROUND_TRIP_S / 2}")
    shard_at(stage.followers[1]).campaign()  # the timers of simulated nodes do not drift
    await_successor(stage)


def promises_arrive_late(stage):
    begin(stage)
    late_s = limits.READ_LEASE_S - 2 * ROUND_TRIP_S
    stage.world.network.clog_s |= {(2, 1): late_s, (3, 1): late_s}
    read(stage, stage.leader)
    stage.reach(lambda: stage.leader.engine.shards[0].lease.is_held)
    close_links(stage)
    await_successor(stage)


def bind_only_node_2(stage):
    begin(stage)
    stage.play("cut 1 3")
    stage.world.network.reset((1, 3))
    take_lease(stage)


def a_free_node_asks_for_the_vote_of_a_bound_one(stage):
    bind_only_node_2(stage)
    close_links(stage)
    shard_at(stage.followers[1]).campaign()
    await_successor(stage)


def a_bound_node_could_win_the_vote_of_a_free_one(stage):
    bind_only_node_2(stage)
    close_links(stage)
    stage.followers[0].input().on_tick()
    await_successor(stage)


def the_election_timeout_of_a_bound_node_ends(stage):
    bind_only_node_2(stage)
    stage.play("isolate 1")
    for _ in range(2 * limits.ELECTION_TICKS):
        stage.followers[0].input().on_tick()
    await_successor(stage)


def a_bound_node_restarts_at_once(stage):
    bind_only_node_2(stage)
    network = stage.world.network
    bound, free = stage.followers
    close_links(stage)
    bound.crash()
    network.reset((2, 3))
    bound.start()
    network._greet(network._pairs[2, 3], bound, free)
    shard_at(free).campaign()
    await_successor(stage)


def a_deposed_leader_asks_for_promises(stage):
    begin(stage)
    stage.world.network.is_dropped = lambda way, message: 1 in way and type(message) is RaftMessage
    for node in stage.followers:
        shard_at(node).on_peer_down(1)
    await_successor(stage)
    for _ in range(2):
        read(stage, stage.leader)
        stage.play(f"wait {ROUND_TRIP_S}")


def a_leader_misses_the_end_of_its_handover(stage):
    """Only a promise from before the handover still reaches it."""
    begin(stage)
    stage.world.network.is_dropped = lambda way, message: way[1] == 1 and type(message) is not Promised
    read(stage, stage.leader)
    stage.play("wait 0.0005")
    shard_at(stage.leader).replica.transfer(2)
    await_successor(stage)


def a_handover_waits_for_no_promise(stage):
    begin(stage, "nodes=5")
    take_lease(stage)
    shard_at(stage.leader).replica.transfer(2)
    stage.play(f"wait {limits.PROMISE_S / 2}")
    expect(shard_at(stage.followers[0]).replica.is_leader, True)


def the_voters_change_during_a_lease(stage):
    """A real change takes longer than a lease here, so the story gives the leader its result."""
    bind_only_node_2(stage)
    shard = shard_at(stage.leader)
    before = shard.replica.electorate
    shard.replica.electorate = Electorate(((1, 3, 4), (1, 2, 3)))
    expect(shard.lease.is_held, False)
    shard.replica.electorate = before


def a_follower_commits_before_its_leader(stage):
    begin(stage)
    stage.world.network.is_dropped = lambda way, message: way[1] == 1 and type(message) is RaftMessage
    stage.play("ann: SET k new")
    take_lease(stage)
    read(stage, stage.leader)
    stage.play("wait 0.01")


def a_new_leader_does_not_know_the_last_commit(stage):
    begin(stage, "nodes=5")
    network = stage.world.network
    committed = stage.world.observer.last_applied(0)
    old = shard_at(stage.leader).replica
    network.is_dropped = lambda way, _: way[0] == 1 and old.raft.hard_state()[2] > committed
    stage.play("lea: SET k new")
    close_links(stage)
    successor = stage.followers[0]
    stage.reach(lambda: successor.engine.shards[0].replica.is_leader)
    for node in stage.followers[1:]:
        node.disk.is_stuck = True
    stage.play(f"wait {ROUND_TRIP_S}")
    for _ in range(2):
        read(stage, successor)
        stage.play(f"wait {ROUND_TRIP_S}")


def a_read_waits_for_entries_that_are_lost(stage):
    begin(stage)
    take_lease(stage)
    close_links(stage)
    shard = shard_at(stage.leader)
    for _ in range(20):
        shard.replica.raft.propose(b"")
    shard.replica.advance()
    stage.play("wait 0.02")
    outcomes = ask(stage.leader)
    await_successor(stage)
    stage.play("heal", "wait 3")
    expect(outcomes, [None])


def a_strict_read_meets_a_lease(stage):
    begin(stage)
    take_lease(stage)
    stage.play("isolate 1")
    plain = ask(stage.leader)
    stage.play("wait 0.001")
    strict = ask(stage.leader, is_strict=True)
    stage.play("wait 0.001")
    behind = ask(stage.leader)
    stage.play("wait 0.01")
    expect((plain, strict, behind), ([None], [], []))

"""Bugs that need a moment so rare that no seed keeps it: each is brought about by hand. The others are scenarios."""

from __future__ import annotations

import pytest

from riverbus.core.consensus.snapshot_keeper import SnapshotKeeper
from riverbus.messages.peer import Health, PeerMessage, RaftMessage
from riverbus.sim.campaign import run_seed
from riverbus.sim.scenario import Story
from riverbus.sim.world import Options
from tests.kit.plugin import variation
from tests.sim.mutants import NO_DISK

ALONE = {"has_operator": False, "browsers": 0, "has_twin": False}  # these seeds are older than these
KEYS_ONLY = {"has_numbers": False}


def problems_of(changes=(), **options) -> list[str]:
    return run_seed(Options(**options, changes=NO_DISK | dict(changes))).problems


def publish_until_a_second_snapshot_then_lose_power_in_its_turn(monkeypatch: pytest.MonkeyPatch) -> Story:
    """A tick comes in the turn that records the snapshot; then, before the log is flushed, the power is gone."""
    story = Story()
    story.carry_out("cluster nodes=1 snapshot_bytes=200")
    node = story.world.nodes[0]
    on_committed = SnapshotKeeper._on_committed
    recorded: list[int] = []

    def recording(keeper: SnapshotKeeper, failure: str | None) -> None:
        on_committed(keeper, failure)
        recorded.append(keeper.last_index)
        if len(recorded) == 2:
            assert node.engine is not None
            node.engine.on_tick()
            story.world.clock.at(story.world.clock.now, node.crash)

    with monkeypatch.context() as patching:
        patching.setattr(SnapshotKeeper, "_on_committed", recording)
        story.carry_out("ann @1")
        while node.is_alive:
            story.carry_out("ann< PUBLISH news x*100")
            story.carry_out("wait 0.5")
    assert len(recorded) == 2
    return story


def test_a_snapshots_file_outlives_the_record_that_names_it(monkeypatch: pytest.MonkeyPatch) -> None:
    story = publish_until_a_second_snapshot_then_lose_power_in_its_turn(monkeypatch)
    assert story.carry_out("start 1") == []
    assert story.carry_out("leaders") == ["shard 0: node 1 leads in term 7"]


def test_that_test_finds_the_bug(monkeypatch: pytest.MonkeyPatch) -> None:
    """As it was: the batch flushed last was taken for the one with the record."""
    delete = SnapshotKeeper._delete_obsolete

    def hasty(keeper: SnapshotKeeper, flushed: int, completed: int) -> None:
        delete(keeper, flushed - 1, completed)

    monkeypatch.setattr(SnapshotKeeper, "_delete_obsolete", hasty)
    story = publish_until_a_second_snapshot_then_lose_power_in_its_turn(monkeypatch)
    with pytest.raises(Exception, match="cannot be read"):
        story.carry_out("start 1")


def test_a_node_waits_for_its_first_write_by_the_right_number() -> None:
    """It counted from before the batch that its start writes, and might not have heard that its first write is done."""
    story = Story()
    story.carry_out("cluster nodes=1")
    engine = story.world.nodes[0].engine
    assert engine is not None
    awaited = [shard.replica.awaits_batch for shard in engine.shards]
    assert awaited == [engine.flushed_batch] * len(engine.shards)


def test_a_trickle_falls_behind_by_seconds_not_minutes() -> None:
    """It held back what was sent for half a minute after the network had healed (seed 2000012): C15, but no bug."""
    story = Story()
    story.carry_out("cluster nodes=2")
    network, began = story.world.network, story.world.clock.now
    arrived: list[float] = []
    node = story.world.nodes[1]
    on_messages = node.on_messages

    def noting(peer: int, messages: list[PeerMessage]) -> None:
        arrived.append(story.world.clock.now)
        on_messages(peer, messages)

    node.on_messages = noting
    network.trickle((1, 2))
    for _ in range(1000):
        network.send(1, 2, [Health(True)])
    network.heal()
    story.carry_out("wait 3")
    assert len(arrived) > 1000
    assert began + 1.9 < arrived[1000] < began + 2.2


def test_a_node_whose_disk_has_hung_gets_once_what_it_lacks() -> None:
    """A new leader sent it all again for each answer that had waited for the disk, until the link gave up."""
    story = Story()
    story.carry_out("cluster nodes=3")
    story.carry_out("ann @1")
    first, second, _ = story.world.nodes
    assert first.engine is not None
    sizes: list[int] = []
    on_messages = second.on_messages

    def weighing(peer: int, messages: list[PeerMessage]) -> None:
        sizes.extend(len(message.data) for message in messages if type(message) is RaftMessage)
        on_messages(peer, messages)

    second.on_messages = weighing
    story.carry_out("disk 2 stuck")
    first.engine.shards[0].replica.transfer(3)
    for _ in range(10):
        story.carry_out("ann: PUBLISH news x*20000")
        story.carry_out("wait 1")
    sizes.clear()
    story.carry_out("disk 2 well")
    story.carry_out("wait 2")
    assert 200_000 < sum(sizes) < 600_000
    story.end()


@pytest.mark.full
def test_a_publisher_that_was_stopped_publishes_no_more() -> None:
    """It connected anew and sent again what had been refused, after the final reads (seed 20122): C1, but no bug."""
    assert not problems_of(seed=20122, changes=ALONE)


@pytest.mark.parametrize(("seed", "fault"), [(1824, 1), variation(1804, 5)])
@pytest.mark.full
def test_messages_that_grew_too_old_while_a_snapshot_was_on_its_way_are_a_gap(seed: int, fault: int) -> None:
    """The channel had no state any more where its subscriber's node looked for what the snapshot had brought: C6."""
    assert not problems_of(seed=seed, only_faults=(fault,), changes=ALONE)


def test_a_name_is_forgotten_when_the_time_of_two_nodes_leaps() -> None:
    """Both clocks went three hours ahead, and power was lost: durable.keep had passed. C7, but no bug."""
    assert not problems_of(seed=1589, chaos_s=15.0, changes=ALONE)


@pytest.mark.full
def test_what_a_twin_got_while_the_backup_was_made_does_not_come_again() -> None:
    """It had connected after the backup began, and the checker of the restored cluster forgot its messages: C22."""
    assert not problems_of(seed=20132)


def test_a_voter_alone_takes_writes_though_a_learner_has_lost_its_disk() -> None:
    """It waited for the clocks of half the nodes, voters or not, before it knew the time: C15."""
    changes = {"nodes": 1, "has_operator": True, "browsers": 0, "fault_kinds": ("wipe", "crash"), "fault_pace_s": 1.0}
    assert not problems_of(seed=19, chaos_s=20.0, changes=changes)


@pytest.mark.full
def test_what_a_removed_node_leads_finds_another_leader() -> None:
    """It could no longer ask for the newest membership, whose shard did without it, and led on for ever: C15."""
    changes = {"nodes": 3, "has_operator": True, "browsers": 0, "fault_kinds": ("wipe",), "fault_pace_s": 1.0}
    assert not problems_of(seed=203, chaos_s=20.0, changes=changes)


@pytest.mark.full
def test_the_clients_of_a_removed_node_go_to_others() -> None:
    """A shard could not do without it for some seconds, the other shards did, and a publisher stayed with it: C15."""
    assert not problems_of(seed=41132, chaos_s=15.0, changes=KEYS_ONLY)


@pytest.mark.full
def test_a_pattern_whose_name_a_backup_has_in_some_shards_begins_in_all() -> None:
    """The others took its next subscription for its first one, and skipped what had come before: C7."""
    assert not problems_of(seed=700092, chaos_s=15.0, only_faults=(0,))


def test_a_removed_node_is_needed_until_its_removal_is_on_disk() -> None:
    """A node that dies before that has the old members again, and may find no leader without the one that has gone."""
    story = Story()
    story.carry_out("cluster nodes=3")
    clock, (one, _, three) = story.world.clock, story.world.nodes
    one.input().change_members(lambda membership: membership.remove(3), lambda _: None)
    engine = one.engine
    assert engine is not None
    replica = engine.shards[0].replica
    assert clock.run_until(clock.now + 60.0, lambda: three.id not in replica.electorate.peers)
    assert engine.regrouping.departing == {three.id}
    assert clock.run_until(clock.now + 1.0, lambda: not engine.regrouping.departing)


@pytest.mark.full
def test_a_restored_cluster_has_what_groups_left_of_a_stream() -> None:
    """The checker asked it for messages that BUS.ACK had taken out before the backup: C1, but no bug."""
    assert not problems_of(seed=391, chaos_s=15.0, only_faults=(2,), changes=KEYS_ONLY)


@pytest.mark.full
def test_openings_of_a_durable_name_at_nodes_that_were_cut_off_have_different_times() -> None:
    """The one that the client had given up left its place beside the living one: C21, all came again."""
    assert not problems_of(seed=847, chaos_s=15.0)


@pytest.mark.full
def test_the_pages_of_a_node_that_was_cut_off_and_then_restarted_may_be_gone() -> None:
    """The checker counted the links of the node's next life for the life that had the page: E3, but no bug."""
    assert not problems_of(seed=83, changes={"retries": True, "has_keys": True, "burst": 20})

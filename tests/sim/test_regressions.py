"""Old bugs whose tests look inside a node or the network. The others are scenarios, or in regression_stories.py."""

from __future__ import annotations

import pytest

from riverbus._native import Raft
from riverbus.core.consensus.snapshot_keeper import SnapshotKeeper
from riverbus.messages.peer import Health, PeerMessage, RaftMessage
from riverbus.sim.scenario import Story

MSG_TIMEOUT_NOW = 14  # eraftpb.MessageType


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
    assert awaited == [engine.batches.flushed] * len(engine.shards)


def test_a_trickle_falls_behind_by_seconds_not_minutes() -> None:
    """It held back what was sent for half a minute after the network had healed: C15, but no bug."""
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
    assert engine.membership.regrouping.departing == {three.id}
    assert clock.run_until(clock.now + 1.0, lambda: not engine.membership.regrouping.departing)


def test_a_transfer_of_leadership_survives_a_lost_call_to_campaign() -> None:
    story = Story()
    story.carry_out("cluster nodes=3")
    first, _, third = story.world.nodes
    lost = []

    def is_first_call(_, message):
        if lost or type(message) is not RaftMessage or Raft.peek(message.data)[0] != MSG_TIMEOUT_NOW:
            return False
        lost.append(message)
        return True

    story.world.network.is_dropped = is_first_call
    first.input().shards[0].replica.transfer(3)
    story.carry_out("wait 0.3")
    assert lost
    assert third.engine.shards[0].replica.is_leader
    story.end()

"""A replica with damaged history gets a copy of the state from a peer. The simulator's checkers compare the hashes."""

from unittest.mock import patch

import pytest

from riverbus import limits
from riverbus.core.storage.history.repair import Repair
from riverbus.messages import ID_MAX, ID_MIN
from tests.sim.test_budget import after
from tests.sim.test_history import leaders, three_nodes

NEEDS = {"layers": "XADD s * f new", "segments": "XADD s MAXLEN 5 * f new"}


def cold_cluster():
    story = after(three_nodes(), *[f"ann: XADD s * f {'x' * 300}"] * 10)
    assert leaders(story) == [1]
    return story


def rot(story, number, kind):
    """Returns the node, whose stream is no longer in memory."""
    node = story.world.nodes[number - 1]
    catalog = node.engine.machines[0].catalog
    catalog.evict(0, limits.GIB)
    for tree in getattr(catalog.archive, kind):
        node.disk.trees.rot(tree.id, 0)
        node.disk.rotten.add(tree.id)
    return node


def assert_whole(story, length):
    after(story).end()
    engines = [node.engine for node in story.world.nodes]
    assert [len(each.machines[0].range(b"s", ID_MIN, ID_MAX)) for each in engines] == [length] * 3
    assert not any("damaged history" in each.warnings() for each in engines)
    assert len({each.machines[0].running_hash for each in engines}) == 1


@pytest.mark.parametrize(("number", "kind"), [(1, "layers"), (2, "segments")])
def test_a_replica_that_cannot_apply_an_entry_is_repaired(number, kind):
    node = rot(story := cold_cluster(), number, kind)
    story.carry_out("bob @3")
    assert "rror" not in story.carry_out(f"bob: {NEEDS[kind]}")[0]
    assert_whole(story, 11 if kind == "layers" else 5)
    assert (node.boot, node.engine.shards[0].install.installed) == (1, 1)
    assert f"{min(node.disk.rotten):016x}"[:12] in node.engine.warnings()["repaired history"]
    for step in (f"crash {number}", f"start {number}"):
        story.carry_out(step)
    assert_whole(story, 11 if kind == "layers" else 5)


def test_a_halted_leader_names_the_file_hands_over_and_starts_again():
    node = rot(story := cold_cluster(), 1, "layers")
    with patch.object(Repair, "_maybe_ask"):
        for step in ("bob @3", "bob: XADD s * f new", "wait 2"):
            story.carry_out(step)
        assert leaders(story) in ([2], [3])
        for step in ("crash 1", "start 1", "bob: XADD s * f new", "wait 2"):
            story.carry_out(step)
        assert "is waiting for a repair: tree " in node.engine.unready()[-1]
        assert "copies the shard" in node.engine.warnings()["damaged history"]
    assert_whole(story, 12)


def test_an_entry_that_breaks_off_halfway_is_repaired():
    rot(story := cold_cluster(), 2, "segments")
    with (
        patch("riverbus.core.consensus.prefetch.probe", lambda *_: None),
        patch("riverbus.sim.history_checker._PLAIN", ()),
    ):
        after(story, f"ann: {NEEDS['segments']}")
    assert story.world.observer.rewinds == 1
    assert_whole(story, 5)


@pytest.mark.full
def test_a_replica_serves_while_it_repairs_what_a_read_has_found():
    node = rot(story := cold_cluster(), 2, "segments")
    story.carry_out("bob @2")
    assert "can't read its history" in story.carry_out("bob: XRANGE s - +")[0]
    for count in range(1, 60):
        assert str(count) in story.carry_out("bob: INCR n")[0]
        story.carry_out("wait 0.1")
        assert not node.engine.unready()
    assert_whole(story, 10)


@pytest.mark.full
def test_two_damaged_replicas_copy_from_the_third():
    story = cold_cluster()
    rot(story, 2, "layers"), rot(story, 3, "layers")
    assert_whole(after(story, "ann: XADD s * f new", "wait 6"), 11)


@pytest.mark.full
def test_a_tree_that_came_from_the_peer_is_fetched_again():
    story = cold_cluster()
    for length in (11, 12):
        rot(story, 1, "segments" if length == 12 else "layers")
        after(story, "bob @1", "bob: XRANGE s - +", "bob @3", "bob: XADD s * f new")
        assert_whole(story, length)

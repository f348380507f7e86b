"""Space comes back, trees stay few, and damage is reported."""

from __future__ import annotations

import pytest

from riverbus.limits import KIB, LAYERS_MAX, SCRUB_S, SEGMENTS_MAX
from tests.core.storage.history.disk_node import DiskNode, is_settled

SMALL = [f"small{at}" for at in range(200)]


@pytest.mark.sampled
@pytest.mark.parametrize("restarts", [False, True])
@pytest.mark.parametrize("command", ["DEL big", "XTRIM big MAXLEN 3", "PEXPIRE big 2000", "FLUSHALL"])
def test_an_idle_node_gives_space_back(command, restarts):
    node = DiskNode()
    node.add(SMALL, 10)
    for _ in range(5):
        node.add(["big"] * 20 + SMALL[:20], 10)
        node.add(["big"] * 20, 10 * KIB)
    node.snapshot()
    before = len(node.trees.contents())
    assert not node.send(command.split())
    if restarts:
        node.restart()
    node.until(lambda: len(node.trees.contents()) < before / 8)
    node.rest(30)
    assert is_settled(node.engine.maintenance.history)
    begun = node.storage.begun.copy()
    node.rest(30)
    assert node.storage.begun == begun
    node.restart()
    assert len(node.read(SMALL[0])) == (0 if command == "FLUSHALL" else 6)


def test_no_tree_remains_of_deleted_streams():
    node = DiskNode()
    node.add(SMALL)
    node.snapshot()
    node.send(("DEL", *SMALL))
    node.until(lambda: not node.trees.ids())


def test_trees_stay_few_and_every_restart_finds_those_of_its_snapshot():
    node = DiskNode()
    for count in range(1, 80):
        node.add(["a", "b"], 40 * KIB)
        assert len(node.archive.segments) <= SEGMENTS_MAX + 3
        assert len(node.archive.layers) <= LAYERS_MAX + 3
        if count % 7 == 0:
            node.rest(2)
            node.restart()
            assert len(node.read("a")) == count


def test_the_scrub_names_a_damaged_tree_within_a_day():
    node = DiskNode()
    node.add(SMALL)
    node.snapshot()
    node.rest(2)
    node.trees.rot(damaged := node.archive.segments[0].id, 1)
    node.tick(SCRUB_S)
    node.rest(20)
    assert f"{damaged:016x}" in node.engine.warnings()["damaged history"]
    assert node.storage.begun["scrub"] == len(node.trees.ids())


def test_compaction_goes_around_a_damaged_tree():
    node = DiskNode()
    for count in range(100):
        node.add(["a"], 80 * KIB)
        if count == 20:
            node.trees.rot(node.archive.segments[10].id, 0)
    node.rest(100)
    assert len(node.status.damage) == 1
    assert len(node.archive.segments) <= SEGMENTS_MAX
    assert node.storage.begun["segments"] < 12
    assert "compaction" not in node.engine.warnings()

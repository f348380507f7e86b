"""Writes that free space pass on a cluster whose disks are full, and no others do."""

from __future__ import annotations

import pytest

from riverbus.sim.scenario import Story
from tests.core.sessions.test_writing import say

FREEING = [
    "XACK s g 1-1",
    "XDEL s 1-1",
    "XDELEX s IDS 1 1-1",
    "XACKDEL s g IDS 1 1-1",
    "XTRIM s MAXLEN 0",
    "XGROUP DELCONSUMER s g nobody",
    "XGROUP DESTROY s g",
    "EXPIRE a 100",
    "GETDEL a",
    "DEL a b",
    "UNLINK a",
    "MULTI ; XLEN s ; XTRIM s MAXLEN 0 ; DEL s ; EXEC",
    "BUS.ERASE c",
    "BUS.RULE SET c COUNT 1",
    "BUS.RULE DEL c",
    "FLUSHDB",
    "MULTI ; FLUSHALL ; EXEC",
    "FLUSHALL",
]


def full_cluster(node, shards=1):
    story = Story()
    writes = "ann: SET a 1 ; SET b 1 ; XADD s 1-1 f v ; XGROUP CREATE s g 0 ; PUBLISH c x"
    for line in (f"cluster nodes=3 shards={shards}", f"ann @{node}", writes, *(f"disk {n} full" for n in (1, 2, 3))):
        say(story, line)
    return story


@pytest.mark.parametrize(("node", "shards"), [(1, 1), (2, 1), (3, 4)])
def test_what_frees_space_passes(node, shards):
    story = full_cluster(node, shards)
    for command in FREEING:
        said = say(story, f"ann: {command}")
        assert said, command
        assert "error" not in str(said), command
    assert say(story, "ann: DBSIZE") == ["(integer) 0"]


@pytest.mark.parametrize("write", ["SET c 1", "PUBLISH c x", "XADD s MAXLEN 1 * f v"])
@pytest.mark.parametrize("node", [1, 2])
def test_other_writes_neither_pass_with_it_nor_hold_it_back(node, write):
    story = full_cluster(node)
    before, deleted, after = say(story, f"ann: {write} ; DEL a ; {write}")
    assert ("MISCONF" in before, deleted, "MISCONF" in after) == (True, "(integer) 1", True)
    assert "MISCONF" in str(say(story, f"ann: MULTI ; DEL b ; {write} ; EXEC"))
    assert say(story, "ann: EXISTS b") == ["(integer) 1"]

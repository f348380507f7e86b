"""A node warns of replicas that differ, of a change that stalls and of a forgotten upgrade, and of nothing else."""

from __future__ import annotations

from types import SimpleNamespace
from typing import Any

import msgspec
import pytest

from riverbus.console.detectors import CHANGE, REPLICAS, UPGRADE
from riverbus.core.delivery.reports import NodeReport
from riverbus.core.model.levels import LEVEL
from riverbus.core.model.membership import OLDER, NodeFacts, founded, peer_of
from riverbus.runtime.admin.periodic_checks import PeriodicChecks, Replicas, differing

DAY_S = 86_400


def at(index: int, fetched_bytes: int = 0) -> Replicas:
    return Replicas([{index: b"same"}], fetched_bytes)


class Watched:
    """Three nodes, as the patrol of one of them sees them."""

    def __init__(self, level: int = LEVEL) -> None:
        self.now, self.is_as_wanted = 0.0, True
        self.facts = dict.fromkeys((1, 2, 3), NodeFacts())
        self.engine: Any = SimpleNamespace(
            members=SimpleNamespace(membership=founded(dict.fromkeys(self.facts, "a" * 32), {}, level)),
            shards=[SimpleNamespace(replica=SimpleNamespace(electorate=None))],
            membership=SimpleNamespace(regrouping=SimpleNamespace(is_as_wanted=lambda _: self.is_as_wanted)),
            maintenance=SimpleNamespace(agreement=SimpleNamespace(facts=self.facts)),
        )
        self.patrol = PeriodicChecks(lambda: self.now)

    def after(self, seconds: float, *answers: Replicas | None) -> dict[str, str]:
        """None is the answer of an older release."""
        self.now += seconds
        told = [NodeReport(node, msgspec.json.encode(each) if each else b"") for node, each in enumerate(answers, 1)]
        self.patrol.judge(self.engine, told)
        return dict(self.engine.noticed)


def test_the_odd_replica_is_named_though_no_two_nodes_are_at_the_same_entry() -> None:
    answers = {
        1: Replicas([{512: b"a", 600: b"b"}]),
        2: Replicas([{512: b"a", 610: b"c"}]),
        peer_of(3, 1): Replicas([{512: b"odd", 620: b"d"}]),
    }
    text = differing(answers)[REPLICAS]
    assert text.startswith("the replica of shard 0 on node 3.1 differs from those on node 1, 2, which agree: ")
    assert text.endswith("riverbus member replace 3")
    del answers[2]
    assert "on node 1 and node 3.1 differ: no majority shows which replica is correct" in differing(answers)[REPLICAS]


def test_nodes_that_are_behind_new_or_older_are_no_trouble() -> None:
    assert Watched().after(30 * DAY_S, Replicas([{512: b"same", 600: b"b"}]), at(512), at(1), Replicas(), None) == {}


def test_an_invited_node_that_never_comes_is_named_after_ten_minutes() -> None:
    watched = Watched()
    watched.engine.members.membership = watched.engine.members.membership.invite(4)
    assert [watched.after(seconds, at(9)) for seconds in (DAY_S, 30, 570)] == [{}, {}, {}]
    assert watched.after(30, at(9))[CHANGE].endswith("riverbus member remove 4")
    watched.engine.members.membership = watched.engine.members.membership.remove(4)
    assert watched.after(30, at(9)) == {}


@pytest.mark.parametrize("way", ["snapshot", "log", "older"])
def test_a_long_change_is_named_only_when_its_progress_ends(way: str) -> None:
    watched = Watched()
    watched.is_as_wanted = False
    for step in range(1, 20):
        newcomer = {"snapshot": at(1, fetched_bytes=step), "log": at(200 * step), "older": None}[way]
        assert watched.after(300, at(10_000 + 100 * step), newcomer) == {}
    assert watched.after(300, at(20_000), at(1, fetched_bytes=99)) == {}
    assert watched.after(600, at(30_000), at(1, fetched_bytes=99)).keys() == {CHANGE}


def test_an_upgrade_is_named_seven_days_after_its_last_node() -> None:
    watched = Watched(level=1)
    watched.facts[3] = OLDER
    assert watched.after(30 * DAY_S) == {}
    watched.facts[3] = NodeFacts()
    assert watched.after(6 * DAY_S) == {}
    assert watched.after(DAY_S)[UPGRADE].endswith("riverbus upgrade finalize")
    watched.engine.members.membership = watched.engine.members.membership.finalize(watched.facts)
    assert watched.after(30) == {}

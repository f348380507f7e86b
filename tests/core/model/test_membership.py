"""Who belongs to a cluster, and how that changes: one value after another."""

from __future__ import annotations

from typing import NamedTuple

import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st

from riverbus.commands import LevelSet, MembershipSet
from riverbus.core.model import levels
from riverbus.core.model.levels import LEVEL, Levels
from riverbus.core.model.membership import (
    NODE_BITS,
    Membership,
    NodeFacts,
    Refusal,
    disk_number_of,
    founded,
    from_bytes,
    name_of,
    node_of,
    peer_of,
    to_bytes,
)
from riverbus.core.model.rules import Rules
from riverbus.core.state.entries import UnknownEntry
from riverbus.core.state.machine import StateMachine
from riverbus.limits import NODES_MAX
from tests.golden.record import entry_of

THREE = founded({node: f"{node:032x}" for node in (1, 2, 3)}, {node: f"node-{node}:7100" for node in (1, 2, 3)})
FIRST_LIFE, SECOND_LIFE = peer_of(3, 1), peer_of(3, 2)


def entered(membership: Membership, node: int, incarnation: int = 99) -> Membership:
    return membership.enter(node, f"{incarnation:032x}", NodeFacts(f"node-{node}:7100", release="0.1.0"))


def test_a_node_is_invited_enters_and_votes() -> None:
    invited = THREE.invite(4)
    assert invited.version == THREE.version + 1
    assert invited.roles == THREE.roles, "no shard looks at an invitation"
    there = entered(invited, 4)
    assert there.roles == {1: "voter", 2: "voter", 3: "voter", 4: "voter"}
    assert entered(there, 4) is there, "it may ask again"
    with pytest.raises(Refusal, match="member replace 4"):
        entered(there, 4, incarnation=100)


def test_a_lost_disk_is_a_new_life_with_another_id() -> None:
    replaced = THREE.replace(3)
    assert replaced.roles == {1: "voter", 2: "voter"}
    assert replaced.replace(3) is replaced
    there = entered(replaced, 3)
    assert there.roles == {1: "voter", 2: "voter", FIRST_LIFE: "voter"}
    assert name_of(FIRST_LIFE) == "3.1"
    assert there.replace(3).member_of(3).peer == SECOND_LIFE


def test_who_was_removed_comes_back_as_another_life() -> None:
    again = THREE.remove(3).invite(3)
    assert [member.peer for member in again.listed] == [1, 2, 3, FIRST_LIFE]
    assert THREE.remove(3).remove(3).version == 1, "to repeat it changes nothing"


def test_an_invitation_is_taken_back_without_a_trace() -> None:
    assert THREE.invite(4).remove(4).listed == THREE.listed


@pytest.mark.parametrize(
    ("change", "reason"),
    [
        (lambda: THREE.remove(9), "there is no node 9: the cluster has 1, 2, 3"),
        (lambda: THREE.turn(9, "learner"), "there is no node 9"),
        (lambda: THREE.remove(3).replace(3), "the cluster has 1, 2. `riverbus member add 3` invites a new one"),
        (lambda: THREE.turn(3, "learner").pin(0, 3), "run `riverbus member promote 3` first"),
        (lambda: THREE.remove(1).remove(2).remove(3), "node 3 is the last voter"),
        (lambda: THREE.remove(1).remove(2).turn(3, "learner"), "node 3 is the last voter"),
        (lambda: entered(THREE, 4), "run `riverbus member add 4`"),
        (lambda: THREE.invite(3, "learner"), "`riverbus member demote 3` changes that"),
        (lambda: THREE.invite(0), "from 1 to 4294967295, got 0"),
        (
            lambda: THREE.drain(1, True).drain(2, True).drain(3, True),
            "node 3 is the last node that can be a leader: end the drain of another node first",
        ),
        (lambda: THREE.invite(4).pin(0, 4), "node 4 does not vote"),
        (lambda: THREE.drain(1, True).pin(0, 1), "run `riverbus drain 1 --end` first"),
        (lambda: THREE.leave(1).leave(2), "no majority while nodes 1 are down"),
    ],
)
def test_what_cannot_be_done_is_refused_with_the_reason(change: object, reason: str) -> None:
    with pytest.raises(Refusal) as refused:
        change()
    assert reason in str(refused.value)


def test_a_cluster_has_a_bounded_number_of_nodes() -> None:
    membership = THREE
    for node in range(4, NODES_MAX + 1):
        membership = membership.invite(node)
    with pytest.raises(Refusal, match="at most"):
        membership.invite(NODES_MAX + 1)


def test_a_node_alone_may_always_leave() -> None:
    assert founded({1: "0" * 32}, {}).leave(1).away == (1,)


def test_of_two_changes_of_one_membership_one_has_an_effect() -> None:
    machine = StateMachine(Rules())
    first, rival, later = THREE.invite(4), THREE.invite(5), THREE.invite(4).invite(5)
    for index, (proposed, in_force) in enumerate(((first, first), (rival, first), (later, later)), 1):
        machine.apply(index, entry_of(index, MembershipSet(to_bytes(proposed))))
        assert machine.keyspace.tables.membership == in_force
    assert machine.keyspace.tables.membership.version == 2


OLD, NEW = NodeFacts(levels=Levels(1, 1)), NodeFacts("moved:7100", "moved:6380", "0.1.0", Levels(1, 2))


def test_the_level_rises_once_all_members_can_work_at_it() -> None:
    invited = THREE.invite(4)  # who has not come yet does not count
    with pytest.raises(
        Refusal, match=r"^level 2 cannot be enabled yet: node 2 runs an older release; node 3 is unreachable\. "
    ):
        invited.finalize({1: NEW, 2: OLD})
    finished = invited.finalize({1: NEW, 2: NEW, 3: NEW})
    assert (finished.level, finished.version) == (2, invited.version + 1)
    assert (finished[2].address, finished[2].release, finished[2].levels) == ("moved:7100", "0.1.0", (1, 2))
    assert finished.finalize({1: NEW}) is finished, "there is nothing more to do"


def test_a_node_that_is_down_can_be_left_out_but_none_that_runs_an_old_release() -> None:
    assert THREE.finalize({1: NEW, 2: NEW}, without=[3]).level == 2
    with pytest.raises(Refusal, match="node 3 runs an older release"):
        THREE.finalize({1: NEW, 2: NEW, 3: OLD}, without=[3])
    with pytest.raises(Refusal, match="there is no node 9"):
        THREE.finalize({1: NEW, 2: NEW, 3: NEW}, without=[9])


def test_a_row_is_written_only_if_its_node_says_something_new() -> None:
    corrected = THREE.correct({1: NEW, 3: NEW})
    assert [member.release for member in corrected.listed] == ["0.1.0", "", "0.1.0"]
    assert corrected.correct({1: NEW, 3: NEW}) is corrected


@pytest.mark.parametrize(
    "command",
    [
        MembershipSet(
            to_bytes(
                msgspec.structs.replace(
                    THREE.correct({1: NodeFacts(release="0.9", levels=Levels(LEVEL, LEVEL + 1))}), level=LEVEL + 1
                )
            )
        ),
        LevelSet(LEVEL + 1),
    ],
)
def test_an_entry_of_a_level_that_is_not_known_changes_nothing_and_names_what_to_install(command: NamedTuple) -> None:
    machine = StateMachine(Rules())
    with pytest.raises(
        UnknownEntry, match=f"level {LEVEL + 1} is in force, and this release knows levels up to {LEVEL}: install"
    ) as caught:
        machine.apply(1, entry_of(1, command))
    assert isinstance(command, LevelSet) or "install Riverbus 0.9" in str(caught.value)
    assert (machine.applied_index, machine.keyspace.tables.membership, machine.level) == (0, None, 1)


_NODES = st.integers(1, 5)
_CHANGES = st.one_of(
    st.tuples(st.sampled_from(["invite", "remove", "replace", "entered"]), _NODES),
    st.tuples(st.just("turn"), _NODES, st.sampled_from(["voter", "learner"])),
    st.tuples(st.just("drain"), _NODES, st.booleans()),
    st.tuples(st.just("pin"), st.integers(0, 7), _NODES),
)


@given(st.lists(_CHANGES, max_size=40))
def test_after_any_changes_no_id_comes_twice_and_somebody_votes(changes: list[tuple[str, int]]) -> None:
    membership = THREE
    lives: dict[int, str] = {member.peer: member.incarnation for member in THREE.listed}
    for at, change in enumerate(changes):
        name, *arguments = change
        before = membership
        try:
            if name == "entered":
                membership = entered(membership, change[1], at + 100)
            else:
                membership = getattr(membership, name)(*arguments)
        except Refusal:
            continue
        assert membership.version == before.version + (membership is not before)
        assert from_bytes(to_bytes(membership)) == membership
        assert membership.voters
        for member in membership.listed:
            assert lives.setdefault(member.peer, member.incarnation) in ("", member.incarnation), "one id, one disk"
            lives[member.peer] = member.incarnation
            assert member.peer == disk_number_of(member.peer) << NODE_BITS | node_of(member.peer)
        present = [node_of(member.peer) for member in membership.listed if member.role != "gone"]
        assert len(present) == len(set(present))


_TWICE = Membership(listed=(*THREE.listed, THREE.listed[0]))


@pytest.mark.parametrize("table", [b"", b"\xc0", to_bytes(THREE)[:-1], to_bytes(Membership()), to_bytes(_TWICE)])
def test_what_is_no_membership_is_refused(table: bytes) -> None:
    with pytest.raises(ValueError):
        from_bytes(table)


def test_a_release_that_skipped_one_is_told_which() -> None:
    assert levels.fault_of(0) == (
        "level 0 is in force, and this release needs 1: install Riverbus 0.1.dev1, and finish that upgrade"
    )

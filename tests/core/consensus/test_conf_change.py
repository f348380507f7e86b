"""How a group comes to what is wanted: each case by itself, and real Raft groups under drawn wishes and faults."""

import random
from collections.abc import Iterable, Mapping

import pytest
from msgspec.structs import replace

from riverbus.core.consensus.conf_change import (
    CatchUpTracker,
    ConfChange,
    Progress,
    RaftGroup,
    Transfer,
    Want,
    next_step,
)
from tests.core.consensus.changing_group import PLACES, World

ROUNDS_TO_HEAL = 1000
THREE_AGAIN = 1 << 32 | 3


def group(
    voters: Iterable[int], learners: Iterable[int] = (), node: int = 1, outgoing: Iterable[int] = ()
) -> RaftGroup:
    """All have the whole log."""
    members = frozenset(voters), frozenset(learners), frozenset(outgoing)
    progress = {peer: Progress(100, "replicate") for peer in sorted(members[0] | members[1] | members[2])}
    return RaftGroup(node, 7, 100, *members, True, False, None, progress)


def voters(*peers: int) -> dict[int, Want]:
    return dict.fromkeys(peers, "voter")


def carried_out(before: RaftGroup, step: ConfChange | Transfer) -> RaftGroup:
    if isinstance(step, Transfer):
        return group(before.voters, before.learners, step.peer)
    sets = {"voter": set(before.voters), "learner": set(before.learners), "remove": set[int]()}
    for what, peer in step.changes:
        for kind, peers in sets.items():
            (peers.add if kind == what else peers.discard)(peer)
    return group(sets["voter"], sets["learner"], before.node)


def way(start: RaftGroup, wants: Mapping[int, Want], dead: Iterable[int] = ()) -> list[list[int]]:
    """The sets of voters on the way to where nothing is left to do. All who live are ripe at once."""
    seen = [sorted(start.voters)]
    for _ in range(50):
        step = next_step(start, wants, (start.voters | start.learners) - set(dead))
        if step is None:
            return seen
        start = carried_out(start, step)
        if sorted(start.voters) != seen[-1]:
            seen.append(sorted(start.voters))
    raise AssertionError(f"no end: {seen}")


def test_a_group_grows_and_shrinks_by_odd_numbers() -> None:
    assert way(group([1]), voters(1, 2, 3)) == [[1], [1, 2, 3]]
    assert way(group([1, 2, 3]), voters(1, 2, 3, 4, 5)) == [[1, 2, 3], [1, 2, 3, 4, 5]]
    assert way(group([1, 2, 3, 4, 5]), voters(3, 4, 5)) == [[1, 2, 3, 4, 5], [3, 4, 5]]
    assert way(group([3, 4, 5], node=3), voters(5)) == [[3, 4, 5], [5]]


def test_who_is_not_ripe_keeps_nobody_waiting() -> None:
    assert way(group([1]), voters(1, 2, 3, 4, 5), dead=[5]) == [[1], [1, 2, 3]]
    assert way(group([1]), voters(1, 2, 3), dead=[3]) == [[1]]
    assert way(group([1, 2, 3, 4, 5]), voters(1, 2, 3, 6), dead=[4, 5, 6]) == [[1, 2, 3, 4, 5], [1, 2, 3]]


def test_newcomers_are_learners_first_and_come_one_by_one() -> None:
    assert next_step(group([1]), voters(1, 2, 3), set()) == ConfChange([("learner", 2)])
    assert next_step(group([1], [2]), voters(1, 2, 3), {2}) == ConfChange([("learner", 3)])


def test_an_even_number_is_reached_only_where_it_is_wanted() -> None:
    assert way(group([1, 2, 3]), voters(1, 2, 3, 4)) == [[1, 2, 3], [1, 2, 3, 4]]
    assert way(group([1, 2, 3]), voters(1, 2), dead=[3]) == [[1, 2, 3], [1, 2]]


def test_a_dead_voter_stays_until_its_successor_is_ripe() -> None:
    wants = voters(1, 2, THREE_AGAIN)
    assert way(group([1, 2, 3]), wants, dead=[3, THREE_AGAIN]) == [[1, 2, 3]]
    both_change = ConfChange([("voter", THREE_AGAIN), ("remove", 3)])
    assert next_step(group([1, 2, 3], [THREE_AGAIN]), wants, {2, THREE_AGAIN}) == both_change
    wants = voters(1, 2, 3, 14, 15)
    assert way(group([1, 2, 3, 4, 5]), wants, dead=[4, 5, 15]) == [[1, 2, 3, 4, 5], [1, 2, 3, 4, 14]]


def test_a_leader_that_is_to_go_hands_over_to_the_longest_log() -> None:
    start = group([1, 2, 3])
    start.progress[2] = Progress(99, "replicate")
    assert next_step(start, voters(2, 3), {2, 3}) == Transfer(3)
    assert next_step(start, voters(2, 3), {2}) == Transfer(2)
    assert next_step(start, voters(2, 3) | {1: "learner"}, {2, 3}) == Transfer(3)


def test_all_voters_may_be_replaced() -> None:
    assert way(group([1, 2, 3]), voters(4, 5, 6)) == [[1, 2, 3], [1, 4, 5], [4, 5, 6]]
    assert way(group([1]), voters(2)) == [[1], [1, 2], [2]]


def test_a_voter_becomes_a_learner() -> None:
    wants = voters(1, 2, 3) | {4: "learner", 5: "learner"}
    assert next_step(group([1, 2, 3, 4, 5]), wants, {2, 3, 4, 5}) == ConfChange([("learner", 4), ("learner", 5)])


def test_a_wish_that_turns_back_leaves_no_learner_behind() -> None:
    assert next_step(group([1, 2, 3], [4, 5]), voters(1, 2, 3), {2, 3, 4, 5}) == ConfChange([("remove", 4)])


def test_votes_change_only_while_both_majorities_are_ripe() -> None:
    assert next_step(group([1, 2, 3], [4, 5]), voters(1, 2, 3, 4, 5), {4, 5}) is None
    assert next_step(group([1, 2, 3, 4, 5]), voters(1, 2, 3), {4, 5}) is None


def test_a_change_that_is_halfway_is_ended_first() -> None:
    assert next_step(group([1, 2, 4], outgoing=[1, 2, 3]), voters(1, 2, 3), {2, 3, 4}) == ConfChange([])


def test_nothing_happens_while_something_is_under_way_or_nobody_is_wanted() -> None:
    start = group([1, 2, 3])
    assert next_step(replace(start, has_pending_conf=True), voters(1), {2, 3}) is None
    assert next_step(replace(start, has_committed_in_term=False), voters(1), {2, 3}) is None
    assert next_step(replace(start, transferee=2), voters(1), {2, 3}) is None
    assert next_step(start, {}, {2, 3}) is None
    assert next_step(start, {2: "learner"}, {2, 3}) is None


def test_a_peer_is_ripe_when_three_looks_in_a_row_find_it_caught_up() -> None:
    ripeness, start = CatchUpTracker(), group([1, 2, 3], [4])
    start.progress[3] = Progress(0, "probe")
    start.progress[4] = Progress(60, "snapshot", 80)
    assert [ripeness.poll(start, {2, 3, 4}) for _ in range(3)] == [frozenset(), frozenset(), frozenset({2})]
    assert ripeness.poll(start, {3}) == frozenset()  # node 2 has lost its link
    assert ripeness.poll(start, {2}) == frozenset()


def test_who_is_far_behind_is_not_ripe_and_a_new_leader_looks_anew() -> None:
    ripeness, start = CatchUpTracker(), replace(group([1, 2, 3]), last=150)
    start.progress[2] = Progress(49, "replicate")
    assert [ripeness.poll(start, {2, 3}) for _ in range(3)][-1] == {3}
    assert ripeness.poll(replace(start, term=start.term + 1), {2, 3}) == frozenset()


def test_a_peer_that_has_all_is_ripe_though_an_idle_group_never_replicates_to_it() -> None:
    ripeness, start = CatchUpTracker(), group([1], [2])
    start.progress[2] = Progress(100, "probe")
    assert [ripeness.poll(start, {2}) for _ in range(3)][-1] == {2}


def test_any_group_comes_to_any_wish_by_safe_steps() -> None:
    """From any voters, with anybody dead whom the group can spare."""
    draw = random.Random(1)
    for _ in range(3000):
        now, then = draw.sample(PLACES, draw.choice([1, 3, 5])), draw.sample(PLACES, draw.choice([1, 3, 5]))
        dead = [peer for peer in now[1:] if peer not in then][: (len(now) - 1) // 2]
        seen = way(group(now, node=now[0]), voters(*then), dead)
        assert seen[-1] == sorted(then)
        for number in map(len, seen[1:-1]):
            assert number % 2 or (number == 2 and len(now) == len(then) == 1)


@pytest.mark.sampled
@pytest.mark.parametrize("part", range(4))
@pytest.mark.timeout(1800)
def test_real_groups_follow_their_wishes_and_lose_nothing(part: int, is_long: bool) -> None:
    for seed in range(part, 3000 if is_long else 60, 4):
        world = World(seed)
        try:
            for _ in range(300):
                world.round()
                if world.draw.random() < 0.15:
                    world.disturb()
            world.heal()
            for _ in range(ROUNDS_TO_HEAL):
                world.round()
                if world.is_as_wished():
                    break
            assert world.is_as_wished(), f"wanted {world.wants}, at last {world.sequence[max(world.sequence)]}"
        except Exception as error:
            error.add_note(f"seed {seed}")
            raise

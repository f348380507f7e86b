"""Writes linger for a group commit, for a bounded time, and none is forgotten."""

from __future__ import annotations

from itertools import count

import pytest
from hypothesis import given
from hypothesis import strategies as st

from benchmarks.micro_consensus import FOLLOWERS, LEADER, Trio
from riverbus.core.consensus.batch_numbers import UNCHECKED
from riverbus.core.consensus.group_commit import GroupCommit
from riverbus.core.loop.timers import Timers
from riverbus.limits import (
    COMMIT_BYTES,
    COMMIT_WAIT_S,
    LINGER_S,
    LONG_LINGER_BACKOFF_S,
    LONG_LINGER_S,
    LONG_LINGER_WRITES_MIN,
)
from riverbus.messages import PUBLISH
from riverbus.messages.peer import CheckedForward
from tests.core.state.batches import BatchBuilder

STEP_S = 0.0001


class Node:
    """Runs turns when there is something to do, as the engine does: an arrival, a touch, or a timer that is due."""

    def __init__(self, is_in_memory: bool = False) -> None:
        self.is_in_memory = is_in_memory
        self.now = 0.0
        self.timers = Timers()
        self.has_turn = False
        self.group_commit = GroupCommit(self.timers, self._touch)
        self.waiting: list[float] = []  # when each publish came that no commit has taken
        self.waits: list[float] = []
        self.sizes: list[int] = []
        self.settled_at = 0.0

    def _touch(self) -> None:
        self.has_turn = True

    def arrive(self, count: int) -> None:
        for _ in range(count):
            self.group_commit.on_arrival()
            self.waiting.append(self.now)
        self.has_turn = self.has_turn or count > 0

    def turn(self, commit_s: float = 0.0) -> bool:
        """The end of a turn; a commit that begins now is under way for `commit_s`. True if one began."""
        self.timers.now = self.now
        self.timers.fire()
        if not self.has_turn:
            return False
        self.has_turn = False
        if self.group_commit.is_waiting(self.now, self.now >= self.settled_at) or not self.waiting:
            return False
        self.group_commit.on_begun(self.now, self.is_in_memory)
        self.settled_at = self.now + commit_s
        self.waits += [self.now - at for at in self.waiting]
        self.sizes.append(len(self.waiting))
        self.waiting = []
        return True

    def run(self, commit_s: float = 0.0) -> float:
        """Lets time pass until a commit begins. Returns how long that took."""
        began = self.now
        while not self.turn(commit_s):
            self.now += 0 if self.has_turn else STEP_S
            assert self.now < began + 1
        return self.now - began


def test_clients_that_all_waited_for_a_commit_share_the_next_one_though_half_of_them_are_late() -> None:
    node = Node()
    node.arrive(LONG_LINGER_WRITES_MIN)
    for _ in range(5):
        node.run(commit_s=0.001)
        node.now = node.settled_at
        node.arrive(LONG_LINGER_WRITES_MIN // 2)
        assert not node.turn()
        node.now += 2 * LINGER_S
        assert not node.turn()
        node.arrive(LONG_LINGER_WRITES_MIN // 2)
    assert node.sizes == [LONG_LINGER_WRITES_MIN] * 5


@pytest.mark.parametrize(
    ("first", "during", "later_s"), [(LONG_LINGER_WRITES_MIN - 1, 0, 0), (50, 1, 0), (50, 0, 2 * COMMIT_WAIT_S)]
)
def test_others_are_not_waited_for_so_long(first: int, during: int, later_s: float) -> None:
    node = Node()
    node.arrive(first)
    node.run(commit_s=0.001)
    node.arrive(during)
    node.turn()
    node.now = node.settled_at + later_s
    node.arrive(1)
    assert node.run() <= LINGER_S + STEP_S


def test_a_client_whose_pipelines_vary_is_seldom_waited_for_in_vain() -> None:
    node, waits = Node(), []
    for size in [20, 1] * 100:
        node.arrive(size)
        waits.append(node.run(commit_s=0.001))
        node.now = node.settled_at
    assert max(waits) <= LONG_LINGER_S + STEP_S
    assert sum(wait > LINGER_S + STEP_S for wait in waits) <= 1 + node.now / LONG_LINGER_BACKOFF_S


def test_in_memory_a_steady_stream_gets_short_commits_again_after_a_long_one() -> None:
    node, commit_steps = Node(is_in_memory=True), 3
    node.arrive(12)
    for _ in range(100):
        node.arrive(1)
        while node.has_turn:
            node.turn(commit_steps * STEP_S)
        node.now += STEP_S
    assert max(node.sizes[3:]) <= commit_steps + 1


def test_in_memory_clients_that_all_wait_still_share_a_round() -> None:
    node = Node(is_in_memory=True)
    node.arrive(4)
    for _ in range(5):
        node.run(commit_s=0.001)
        node.now = node.settled_at
        for _ in range(3):
            node.arrive(1)
            assert not node.turn()
            assert not node.turn()
        node.arrive(1)
    assert node.sizes == [4] * 5


def test_a_lone_publish_waits_for_one_empty_turn() -> None:
    node = Node()
    node.arrive(1)
    assert not node.turn()
    assert node.has_turn
    assert node.turn()


@pytest.mark.parametrize("forwarded_bytes", [0, 1, COMMIT_BYTES - 1])
def test_a_full_commit_waits_for_nothing(forwarded_bytes: int) -> None:
    group_commit = Node().group_commit
    group_commit.on_begun(0.0)
    for _ in range(2):  # what the first commit took does not count for the second one
        group_commit.on_arrival(1, forwarded_bytes)
        assert group_commit.is_waiting(0.0, False, COMMIT_BYTES - forwarded_bytes - 1)
        assert not group_commit.is_waiting(0.0, False, COMMIT_BYTES - forwarded_bytes)


def test_what_comes_during_a_commit_goes_together_once_it_is_over() -> None:
    node = Node()
    node.arrive(1)
    node.turn()
    assert node.turn(commit_s=0.002)
    for _ in range(3):
        node.arrive(1)
        assert not node.turn()
    node.now = node.settled_at
    node.arrive(1)
    node.turn()
    assert node.turn()
    assert node.sizes == [1, 4]


def test_a_commit_that_takes_too_long_is_not_waited_for() -> None:
    node = Node()
    node.arrive(1)
    node.turn()
    node.turn(commit_s=10.0)
    node.arrive(1)
    assert not node.turn()
    node.now = COMMIT_WAIT_S
    while not node.turn():
        assert node.now < COMMIT_WAIT_S + LINGER_S + STEP_S
        node.now += STEP_S
    assert node.sizes == [1, 1]


def test_as_many_are_waited_for_as_came_last_time_but_not_for_long() -> None:
    node = Node()
    node.arrive(3)
    node.turn()
    assert node.turn()
    node.arrive(2)
    while not node.turn():
        assert node.now <= LINGER_S + STEP_S
        node.now += STEP_S
    assert node.now >= LINGER_S, "the third may still come"
    node.arrive(2)
    assert node.turn(), "the last time two came"
    node.arrive(3)
    assert not node.turn(), "the load is growing"
    node.arrive(1)
    assert not node.turn()
    assert node.turn()
    assert node.sizes == [3, 2, 2, 4]


def test_the_same_publishes_in_fewer_batches_are_not_waited_for() -> None:
    trio = Trio(1)
    leader, follower = trio.engines[LEADER], FOLLOWERS[0]
    replica, numbers = leader.shards[0].replica, count(1)
    for sizes in ([1, 1, 1], [3], [2, 1], [3]):
        before = replica.proposed_index
        for size in sizes:
            builder, seq = BatchBuilder(origin=99), next(numbers)
            builder.add_run(b"news", PUBLISH, [b"x"] * size)
            leader.inbox.on_messages(follower, [CheckedForward(0, replica.term, seq, UNCHECKED, builder.finish(seq))])
        leader.do_work()
        leader.do_work()
        assert replica.proposed_index == before + 1, "no time has passed"
        trio.settle()


def test_a_commit_that_has_begun_leaves_no_timer_behind() -> None:
    node = Node()
    for arrivals in (2, 0, 1, 1, 0):
        node.arrive(arrivals)
        node.turn()
    assert node.sizes == [2, 2]
    assert node.timers.next_at is None


@pytest.mark.parametrize("up_s", [10, 700, 90_000])
def test_a_wait_ends_with_its_timer_whatever_the_clock_says(up_s: int) -> None:
    """The loop's clock moves in milliseconds, and floats round sums and differences apart: 700.901 - 700.9 < 0.001."""
    for up_ms in range(up_s * 1000, up_s * 1000 + 1000):
        node = Node()
        node.now = up_ms / 1000
        node.group_commit.on_begun(node.now)
        for expected in (2, 1):
            node.arrive(expected)
            while not node.turn():
                if not node.has_turn:  # asleep
                    wake_at = node.timers.next_at
                    assert wake_at is not None, "publishes wait, and nothing will bring a turn"
                    node.now = max(wake_at, node.now)


@given(st.lists(st.tuples(st.integers(0, 3), st.sampled_from([0.0, 0.0004, 0.003, 0.1])), max_size=200))
def test_no_publish_waits_longer_than_a_commit_and_its_linger(steps: list[tuple[int, float]]) -> None:
    node = Node()
    for arrivals, commit_s in steps:
        node.arrive(arrivals)
        node.turn(commit_s)
        node.now += STEP_S
    for _ in range(round((COMMIT_WAIT_S + 2 * LINGER_S) / STEP_S)):
        node.turn()
        node.now += STEP_S
    assert not node.waiting
    assert all(wait <= COMMIT_WAIT_S + LINGER_S + 2 * STEP_S for wait in node.waits)

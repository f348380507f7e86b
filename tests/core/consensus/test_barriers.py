"""Barriers: a read waits for its index, is asked again when nobody answers, and gives up in time."""

from __future__ import annotations

from riverbus.core.consensus.barriers import Barriers, last_of
from riverbus.messages import BusError, NotAccepted


class Shard:
    def __init__(self, origin: int = 1) -> None:
        self.applied = 10
        self.asked: list[bytes] = []
        self.were_strict: list[bool] = []
        self.told: list[BusError | None] = []
        self.barriers = Barriers(self._ask, lambda: self.applied, origin)

    def _ask(self, context: bytes, is_strict: bool) -> None:
        self.asked.append(context)
        self.were_strict.append(is_strict)

    def read(self, now: float = 0.0) -> None:
        self.barriers.add(self.told.append, now)


def test_reads_of_a_turn_share_a_request_and_wait_until_its_index_is_applied() -> None:
    shard = Shard()
    shard.read()
    shard.read()
    shard.barriers.submit(0.0)
    assert len(shard.asked) == 1
    shard.barriers.on_ready(shard.asked[0], 12)
    assert shard.told == []
    shard.applied = 11
    shard.barriers.on_applied()
    assert shard.told == []
    shard.applied = 12
    shard.barriers.on_applied()
    assert shard.told == [None, None]


def test_an_answer_to_a_former_life_of_the_node_releases_nobody() -> None:
    former, shard = Shard(origin=2**64 - 1), Shard(origin=2**63)
    for each in (former, shard):
        each.read()
        each.barriers.submit(0.0)
    shard.barriers.on_ready(former.asked[0], 10)
    assert shard.told == []


def test_an_index_that_is_applied_already_releases_at_once() -> None:
    shard = Shard()
    shard.read()
    shard.barriers.submit(0.0)
    shard.barriers.on_ready(shard.asked[0], 10)
    assert shard.told == [None]


def test_a_new_leader_is_asked_at_once_for_what_the_old_one_has_not_answered() -> None:
    shard = Shard()
    shard.read()
    shard.barriers.submit(0.0)
    shard.barriers.ask_again(0.01)
    assert len(shard.asked) == 2
    shard.barriers.on_ready(shard.asked[1], 5)
    assert shard.told == [None]
    shard.barriers.ask_again(0.02)
    assert len(shard.asked) == 2


def test_a_request_without_answer_is_made_again_and_only_one_answer_counts() -> None:
    shard = Shard()
    shard.read()
    shard.barriers.submit(0.0)
    shard.barriers.on_tick(0.1, -9.9, None)
    assert len(shard.asked) == 1
    shard.barriers.on_tick(0.3, -9.7, None)
    assert len(shard.asked) == 2
    shard.barriers.on_ready(shard.asked[1], 5)
    shard.barriers.on_ready(shard.asked[0], 5)
    assert shard.told == [None]


def test_far_from_the_leader_each_answer_comes_after_the_next_request_and_the_first_one_counts() -> None:
    """Reads failed where the round trip to the leader and from there to the others took 0.3 s."""
    shard = Shard()
    shard.read()
    shard.barriers.submit(0.0)
    shard.barriers.on_tick(0.3, -9.7, None)
    shard.barriers.on_ready(shard.asked[0], 5)
    assert shard.told == [None]
    assert not shard.barriers.is_waiting


def test_out_of_time_the_read_fails_whether_asked_or_waiting_for_its_index() -> None:
    shard = Shard()
    shard.read()
    shard.barriers.submit(0.0)
    shard.read()
    shard.barriers.submit(0.0)
    shard.barriers.on_ready(shard.asked[0], 99)
    shard.barriers.on_tick(1.0, 0.0, None)
    assert [type(error) for error in shard.told] == [NotAccepted, NotAccepted]
    shard.applied = 99
    shard.barriers.on_applied()
    assert len(shard.told) == 2


def test_one_request_is_repeated_for_all_reads_and_none_gets_an_answer_from_before_it_began():
    shard = Shard()
    for _ in range(100):
        shard.read()
        shard.barriers.submit(0.0)
    shard.barriers.on_tick(0.3, -9.7, None)
    assert len(shard.asked) == 101
    shard.read(0.4)
    shard.barriers.submit(0.4)
    shard.barriers.on_ready(shard.asked[100], 5)
    assert shard.told == [None] * 100
    assert shard.barriers.is_waiting


def test_a_barrier_with_a_lower_index_does_not_overtake_an_older_one():
    shard = Shard()
    for index in (12, 10):
        shard.read()
        shard.barriers.submit(0.0)
        shard.barriers.on_ready(shard.asked[-1], index)
    assert shard.told == []
    shard.applied = 12
    shard.barriers.on_applied()
    assert shard.told == [None, None]


def test_requests_are_strict_for_as_long_as_a_strict_read_has_no_index():
    shard = Shard()
    for is_strict in (False, True, False):
        shard.barriers.add(shard.told.append, 0.0, is_strict)
        shard.barriers.submit(0.0)
    shard.barriers.on_ready(shard.asked[1], 12)
    shard.barriers.ask_again(0.0)
    assert shard.were_strict == [False, True, True, False]
    shard.barriers.forget_above(11)
    shard.barriers.on_ready(shard.asked[3], 10)
    shard.barriers.ask_again(0.0)
    assert shard.told == []
    assert shard.were_strict[-1]


def test_a_read_of_several_shards_waits_for_all_of_them():
    outcomes = []
    one_done = last_of(2, outcomes.append)
    one_done(None)
    assert outcomes == []
    one_done(None)
    assert outcomes == [None]


def test_a_read_of_several_shards_fails_if_any_of_them_fails():
    outcomes, error = [], NotAccepted("no leader")
    one_done = last_of(2, outcomes.append)
    one_done(error)
    one_done(None)
    assert outcomes == [error]

"""The counts that make limits hold for all workers together."""

from __future__ import annotations

from riverbus.core.pusher.shared_limits import CLIENTS, EVENTS, HOST_CLIENTS, Pool, Rates, Tally


class Worker:
    def __init__(self, pool: Pool) -> None:
        self.pool, self.account, self.tally = pool, pool.join(), Tally()
        self.tally.is_shared = True

    def report(self) -> None:
        self.pool.share(self.account, self.tally.news.take())

    def learn(self, now: float = 10.0) -> Tally:
        self.tally.learn(self.account.news.take(), now)
        return self.tally


def test_a_process_that_serves_alone_notes_nothing() -> None:
    tally = Tally()
    tally.note(CLIENTS, "", 1)
    assert not tally.news


def test_what_a_worker_holds_counts_at_the_others_until_it_ends() -> None:
    pool = Pool()
    first, second = Worker(pool), Worker(pool)
    first.tally.note(HOST_CLIENTS, "a", 2)
    first.report()
    late = Worker(pool)
    assert [each.learn().of_others(HOST_CLIENTS, "a") for each in (first, second, late)] == [0, 2, 2]
    pool.leave(first.account)
    assert [each.learn().of_others(HOST_CLIENTS, "a") for each in (second, late)] == [0, 0]


def test_nothing_piles_up_for_a_worker_that_does_not_listen() -> None:
    pool = Pool()
    busy, stalled = Worker(pool), Worker(pool)
    for host in map(str, range(100)):
        for what, more in ((HOST_CLIENTS, 1), (EVENTS, 1), (HOST_CLIENTS, -1)):
            busy.tally.note(what, host, more)
            busy.report()
    stalled.account.forget_spent()
    assert not stalled.account.news
    assert not busy.account.held


def test_a_rate_counts_what_other_workers_have_let_pass() -> None:
    pool = Pool()
    first, second = Worker(pool), Worker(pool)
    here, there = Rates(first.tally, EVENTS), Rates(second.tally, EVENTS)
    assert not here.is_over("app", 3, 10.0, 2)
    first.report()
    second.learn()
    assert [there.is_over("app", 3, now) for now in (10.1, 10.2, 11.0)] == [False, True, False]
    assert second.tally.news.take() == [(EVENTS, "app", 2)], "neither what it has refused, nor what it was told"


def test_a_worker_may_use_the_memory_that_the_others_leave_but_at_least_its_part() -> None:
    pool = Pool()
    first, second = Worker(pool), Worker(pool)
    for held, left in ((0, 100), (30, 70), (90, 50), (10, 90)):
        assert first.tally.share_memory(held, 100, 2) == 100
        first.report()
        assert second.learn().share_memory(0, 100, 2) == left

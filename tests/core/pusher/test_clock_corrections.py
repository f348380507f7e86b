"""Revocations follow a correction of the clocks, at a node and in the copies of its gateways."""

from __future__ import annotations

import pytest

from riverbus import commands as c
from riverbus.core.access.revocations import NEVER_S, Revocations, long_term
from riverbus.core.feeds.revocations import RevocationsCursor
from riverbus.core.model.levels import CORRECTED_TIMES
from riverbus.core.ports.writes import submit_one
from riverbus.messages.pusher import Join
from riverbus.messages.revocations import EVERYTHING, ONLY_TOKENS
from tests.core.pusher.test_grants import APP
from tests.core.pusher.test_withdrawals import TEAM, Site
from tests.core.state.shard import Shard
from tests.core.state.test_clock_steps import HOUR_MS, step, time_of_day
from tests.core.state.test_lasting_producers import restart

HOUR_S = HOUR_MS // 1000


def aged_shard(**settings) -> Shard:
    shard = Shard(**settings)
    shard.tick(100 * HOUR_MS)
    return shard


def seconds(shard: Shard) -> dict[str, int]:
    return {row[1]: row[2] for row in shard.machine.keyspace.tables.revocations.frozen()}


@pytest.mark.parametrize("kind", ["node", "edge"])
@pytest.mark.parametrize(("scope", "user"), [(ONLY_TOKENS, "ann"), (EVERYTHING, "ann"), (TEAM, "ann"), (TEAM, None)])
def test_new_tokens_are_valid_after_a_clock_that_was_ahead_is_corrected(kind, scope, user) -> None:
    site = Site(kind)
    old, engine, ahead_s = site.token(user), site.home.engine, site.now_s + 2 * HOUR_S
    row = c.WithdrawAccess(APP.id, "ann", ahead_s, scope) if scope else c.RevokeTokens(APP.id, "ann", ahead_s)
    for command in (c.StepClock(0, 2 * HOUR_MS), row, c.StepClock(1, -2 * HOUR_MS)):
        submit_one(engine, 0, command)
        site.home.settle()
    site.home.advance(2.0)
    new = site.token(user)
    assert [site.hears(site.page(Join(TEAM, token)), TEAM) for token in (old, new)] == [False, True]
    site.take(scope)
    assert not site.hears(site.page(Join(TEAM, new)), TEAM)


def test_a_correction_revives_no_token_that_was_revoked_while_the_clock_was_right() -> None:
    shard = aged_shard()
    now_s = time_of_day(shard) // 1000
    long_id, long_s = long_term("1", now_s)
    rows = {"right": now_s - 3 * HOUR_S, "wrong": now_s, "permanent": NEVER_S}
    for user, until_s in rows.items():
        shard.do(c.RevokeTokens("1", user, until_s))
    shard.do(c.RevokeTokens(long_id, "long right", long_s - 3 * HOUR_S))
    shard.do(c.RevokeTokens(long_id, "long wrong", long_s))
    step(shard, -2 * HOUR_MS)
    restart(shard)
    long_rows = {"long right": long_s - 3 * HOUR_S, "long wrong": long_s - 2 * HOUR_S}
    assert seconds(shard) == rows | {"wrong": now_s - 2 * HOUR_S} | long_rows


@pytest.mark.parametrize("hours", [2, -2, 48])
def test_a_revocation_outlasts_a_wrong_step_and_its_correction(hours) -> None:
    shard = aged_shard()
    now_s = time_of_day(shard) // 1000
    shard.do(c.RevokeTokens("1", "ann", now_s))
    step(shard, hours * HOUR_MS)
    shard.do(c.RevokeTokens("1", "bob", now_s + hours * HOUR_S))
    step(shard, -hours * HOUR_MS)
    assert seconds(shard) == {"ann": now_s, "bob": now_s}


def test_a_copy_that_has_missed_the_correction_catches_up_and_never_goes_back() -> None:
    shard, copy = aged_shard(), Revocations()
    table, now_s = shard.machine.keyspace.tables.revocations, time_of_day(shard) // 1000
    shard.do(c.RevokeTokens("1", "ann", now_s))
    shard.do(c.RevokeTokens("1", "bob", now_s - 3 * HOUR_S))
    copy.merge(before := table.since())
    step(shard, -2 * HOUR_MS)
    copy.merge(RevocationsCursor(copy.newest()).read(table, 10))
    copy.merge(before)
    assert copy.since() == table.since() != before


def test_an_older_log_moves_no_revocation() -> None:
    shard = aged_shard(level=CORRECTED_TIMES - 1)
    now_s = time_of_day(shard) // 1000
    shard.do(c.RevokeTokens("1", "ann", now_s))
    step(shard, -2 * HOUR_MS)
    assert seconds(shard) == {"ann": now_s}

"""Who sends too fast is read slower; who has too many connections is told so. Nothing is lost of what was sent."""

from __future__ import annotations

import asyncio

import pytest

from riverbus.core.access.logins import FailedLogins, host_of
from riverbus.limits import ADDRESSES_MAX, FAILED_LOGINS_S
from riverbus.runtime.clients.rates import Budget, Rate, Rates, rates_of
from riverbus.runtime.clients.server import ADDRESS_FULL
from riverbus.runtime.config.config import load
from tests.runtime.clients.serving import serving


def test_a_budget_holds_a_second_and_refills() -> None:
    budget = Budget(Rate(commands=10, bytes=1000), 0.0)
    assert budget.spend(10, 100, 0.0) == 0
    assert budget.spend(5, 0, 0.0) == 0.5
    assert budget.spend(0, 0, 0.5) == 0
    assert budget.spend(0, 3000, 0.5) == 2.0
    assert budget.spend(0, 0, 100.0) == 0
    assert budget.spend(11, 0, 100.0) == 0.1
    assert Budget(Rate(), 0.0).spend(10**9, 10**9, 0.0) == 0


def test_a_users_budget_is_shared_by_its_connections() -> None:
    rates = Rates(Rate(), Rate(commands=10))
    one, other = Budget(rates.connection, 0.0), Budget(rates.connection, 0.0)
    assert rates.spend(one, "a", 10, 0, 0.0) == 0
    assert rates.spend(other, "a", 10, 0, 0.0) == 1.0
    assert rates.spend(other, "b", 10, 0, 0.0) == 0
    for number in range(3000):
        rates.spend(one, f"u{number}", 1, 0, float(number))
    assert len(rates._users) < 2500


def test_the_configuration_sets_them() -> None:
    assert not rates_of(load(environ={})).are_limited
    flags = {"limits": {"commands_per_second": 5, "user_bytes_per_second": "1KiB"}}
    rates = rates_of(load(flags=flags, environ={}))
    assert (rates.connection, rates.user) == (Rate(5, 0), Rate(0, 1024))


@pytest.mark.virtual_time
async def test_a_fast_client_is_slowed_down_and_loses_nothing() -> None:
    async with serving(rates=Rates(Rate(commands=100), Rate())) as front:
        client, other = await front.connect(), await front.connect()
        loop = asyncio.get_running_loop()
        start = loop.time()
        for _ in range(4):
            assert await client.ask(b"PING") == b"+PONG"
        client.writer.write(b"PING\r\n" * 120)
        answers = [await client.line() for _ in range(120)]
        client.writer.write(b"PING\r\n")
        assert await other.ask(b"PING") == b"+PONG"
        quick = loop.time() - start
        assert await client.line() == b"+PONG"
        slow = loop.time() - start
        assert answers == [b"+PONG"] * 120
        assert slow >= 0.2 > quick


@pytest.mark.uvloop
async def test_an_address_has_so_many_connections_and_is_told() -> None:
    async with serving(per_host_max=2) as front:
        one, two = await front.connect(), await front.connect()
        assert await one.ask(b"PING") == await two.ask(b"PING") == b"+PONG"
        third = await front.connect()
        assert await third.rest() == b"-ERR max number of clients of this address reached\r\n"
        assert front.node.registry.counters.dropped[ADDRESS_FULL] == 1
        await one.close()
        await front.until(lambda: len(front.node.registry.by_id) == 1)
        assert await (await front.connect()).ask(b"PING") == b"+PONG"


def test_hosts_are_told_apart_and_an_ipv6_network_is_one() -> None:
    assert host_of("10.0.0.1:6380") == "10.0.0.1"
    assert host_of("[2001:db8:0:1::5]:1") == host_of("[2001:db8::1:a:b:c:d]:2") == "2001:db8:0:1::"
    assert host_of("[::1]:1") == "0:0:0:0::"
    assert host_of("[::ffff:10.0.0.1]:1") == "::ffff:10.0.0.1"
    assert host_of("embedded:0") == "embedded"


def test_failed_logins_are_forgotten_and_bounded() -> None:
    logins = FailedLogins(2)
    logins.on_failure("a:1", "u", b"1", 0.0)
    assert logins.held_s("a:2", "u", 0.0) == 0
    logins.on_failure("a:3", "u", b"2", 10.0)
    assert logins.held_s("a:4", "u", 20.0) == int(FAILED_LOGINS_S) - 20 + 1
    assert logins.held_s("b:1", "u", 20.0) == logins.held_s("a:1", "v", 20.0) == 0
    assert logins.held_s("a:1", "u", FAILED_LOGINS_S) == 0
    for number in range(ADDRESSES_MAX + 10):
        logins.on_failure(f"h{number}:1", "u", b"1", 100.0)
        logins.on_success(b"%d" % number)
        logins.check(f"h{number}:1", 100.0)
    tables = (logins._of_host, logins._of_user, logins._wrong, logins._right, logins._polls)
    assert {len(table) for table in tables} == {ADDRESSES_MAX}
    assert FailedLogins(0).held_s("a:1", "u", 0.0) == 0


def test_old_passwords_that_many_programs_repeat_are_no_guesses() -> None:
    logins = FailedLogins(3)
    for _ in range(100):
        for program in range(20):
            logins.on_failure("a:1", f"user{program}", b"old%d" % program, 0.0)
    assert logins.held_s("a:1", "user1", 0.0) == logins.held_s("a:1", "u", 0.0) == 0
    for guess in range(3):
        logins.on_failure("a:1", "u", b"%d" % guess, 0.0)
    assert logins.held_s("a:1", "u", 0.0) > 0


def test_a_right_password_is_known_until_it_is_changed() -> None:
    logins = FailedLogins(3)
    logins.on_success(b"right")
    assert logins.was_right(b"right")
    logins.on_failure("a:1", "u", b"right", 0.0)
    assert not logins.was_right(b"right")


def test_guessing_many_users_is_bounded_and_so_is_guessing_what_was_right_before() -> None:
    logins = FailedLogins(3)
    tries = 0
    while not logins.held_s("a:1", f"user{tries}", 0.0):
        logins.on_failure("a:1", f"user{tries}", b"%d" % tries, 0.0)
        tries += 1
    assert tries == 30
    looks = [0.0]
    while (at := logins.check("a:1", 100.0)) is not None:
        looks.append(at)
    assert looks[-1] == pytest.approx(105.0, abs=0.1)
    assert len(looks) < 6 * 10_000 / FAILED_LOGINS_S + 10
    assert logins.check("b:1", 100.0) == 100.0

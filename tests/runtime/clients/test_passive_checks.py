"""How a process recognizes a proxy, and how it shows the proxy that it is unfit."""

from __future__ import annotations

import asyncio
import socket
from contextlib import closing, nullcontext
from unittest.mock import Mock

import httpx2
import pytest

from riverbus.runtime.clients.passive_checks import POLLED_S_MAX, POLLED_S_MIN, Observation, PortSwitch, switch_ports
from riverbus.runtime.config.units import Address
from riverbus.runtime.listening import listen_at_first
from riverbus.runtime.pusher.drain import Period
from riverbus.runtime.workers.child import STALLED_TICKS, Child
from riverbus.runtime.workers.control import Report
from tests.kit.deadlines import within
from tests.kit.ports import free_ports
from tests.kit.proxies import is_listening
from tests.kit.virtual_time import advance
from tests.runtime.streams.streaming import APP, URL, WRITER, streaming

pytestmark = pytest.mark.usefixtures("no_loop_errors")

FORWARDED = {"x-forwarded-for": "203.0.113.7"}


@pytest.mark.linux
@pytest.mark.parametrize("is_chosen_by_system", [False, True])
async def test_a_port_that_refuses_connections_stays_reserved(is_chosen_by_system):
    listening = await listen_at_first(Address("127.0.0.1", 0 if is_chosen_by_system else free_ports(1)[0]))
    with listening, closing(PortSwitch(listening, 8)) as switch:
        address = listening.getsockname()
        for _ in range(2):
            with socket.create_connection(address) as client, listening.accept()[0] as accepted:
                switch.set_refusing(True)
                assert not is_listening(address[1])
                with pytest.raises(OSError, match="in use"):
                    socket.create_server(address).close()
                client.sendall(b"x")
                assert accepted.recv(1) == b"x"
                switch.set_refusing(False)


@pytest.mark.linux
async def test_a_port_reopens_only_when_every_worker_knows_of_the_recovery():
    fit, unfit = Observation(is_proxied=True), Observation(is_proxied=True, is_unfit=True)
    steps = [
        (False, [fit, unfit], True),  # a single worker's trouble does not close the node's port
        (True, [fit, unfit], False),
        (False, [unfit, unfit], False),
        (False, [fit, unfit], False),
        (False, [fit, fit], True),
    ]
    listening = await listen_at_first(Address("127.0.0.1", 0))
    with listening, closing(PortSwitch(listening, 8)) as switch:
        port = listening.getsockname()[1]
        for is_node_unfit, workers, is_open in steps:
            switch_ports(is_node_unfit, workers, [switch], [])
            assert is_listening(port) == is_open


async def test_a_stalled_worker_does_not_keep_the_ports_closed_to_the_other_workers(monkeypatch):
    monkeypatch.setattr("riverbus.runtime.workers.child._start", Mock())
    child = Child(1, Mock(), lambda: None)
    with child.feed_socket:
        child.report = Report(True, False, 0, 0, [], observation=Observation(is_proxied=True, is_unfit=True))
        assert child.observation.is_unfit
        for _ in range(STALLED_TICKS):
            child.on_tick()
        assert child.observation == Observation(is_proxied=True)
        child.end()


def make_unfit(front):
    """Sets the judgment that a lost quorum would cause, and lets the server act on it."""
    front.node.engine.fitness.on_tick = lambda: None
    front.node.engine.fitness.sends_away = front.server.pusher.registry.listeners.are_unwanted = True
    front.server.on_tick([])


@pytest.mark.parametrize(
    ("headers", "is_proxied"),
    [
        ({}, False),
        ({"host": "[::1]:{port}"}, False),
        ({"host": "bus.example:{port}"}, False),
        ({"host": "bus.example"}, True),
        ({"host": "[::1]"}, True),
        ({"host": "bus.example:1"}, True),
        (FORWARDED, True),
        ({"forwarded": "for=203.0.113.7"}, True),
        ({"x-real-ip": "203.0.113.7"}, True),
    ],
)
async def test_an_unfit_process_hangs_up_on_a_proxy_before_it_acts(headers, is_proxied):
    async with streaming() as front:
        headers = WRITER | {name: value.format(port=front.address.port) for name, value in headers.items()}
        await front.client.get("/ready")  # keeps the port open
        make_unfit(front)
        with pytest.raises(httpx2.TransportError) if is_proxied else nullcontext():
            await front.client.post(URL, headers=headers, content=b"1")
        assert (await front.client.get(URL, headers=WRITER)).json() == ([] if is_proxied else [1])
        assert front.server.pusher.registry.counters.dropped["node_unfit"] == is_proxied


@pytest.mark.linux
@pytest.mark.virtual_time
@pytest.mark.parametrize(("checks", "open_s"), [(1, POLLED_S_MIN), (3, POLLED_S_MAX)])
async def test_the_port_stays_open_until_health_checks_cease(checks, open_s):
    async with streaming() as front:
        front.server.on_tick([])
        await front.client.get(URL, headers=WRITER | FORWARDED)
        for _ in range(checks):
            await advance(30)
            await front.client.get("/up")
        await advance(open_s - 1)
        await front.client.get("/ready", headers=FORWARDED)  # of an uptime monitor
        make_unfit(front)
        assert is_listening(front.address.port)
        await advance(2)
        front.server.on_tick([])
        assert not is_listening(front.address.port)


async def test_the_port_stays_open_for_direct_clients():
    async with streaming() as front:
        for headers in (FORWARDED, {}):
            front.server.on_tick([])
            await front.client.get(URL, headers=WRITER | headers)
        make_unfit(front)
        async with front.stream(f"/sse/{APP.key}/news") as lines:
            assert [line.partition(":")[0] async for line in lines] == ["retry"]


async def test_a_draining_process_hangs_up_on_proxied_browsers_and_still_takes_writes():
    async with within(20), streaming() as front, front.page(path=f"/app/{APP.key}") as page:
        redis_drain = asyncio.get_running_loop().create_future()
        draining = asyncio.create_task(front.server.send_away(Period(0, 0), 0.01, redis_drain))
        await page.wait_closed()
        with pytest.raises(httpx2.TransportError):
            await front.client.get(f"/sse/{APP.key}/news", headers=FORWARDED)
        assert (await front.client.post(URL, headers=WRITER | FORWARDED, content=b"1")).status_code == 204
        redis_drain.set_result(None)
        await draining
        assert not is_listening(front.address.port)

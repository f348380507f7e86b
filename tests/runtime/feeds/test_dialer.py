"""The dialer, against homes that only log in."""

import asyncio
from contextlib import asynccontextmanager
from random import Random

import pytest

from riverbus.runtime.config.units import Address
from riverbus.runtime.feeds import dialer as dialing
from riverbus.runtime.feeds.dialer import Dialer
from riverbus.runtime.feeds.link import Link
from riverbus.runtime.feeds.login import HomeLogin, Load
from tests.kit.ports import free_ports
from tests.kit.waiting import until
from tests.runtime.feeds.test_login import DOORS, NEW

pytestmark = pytest.mark.uvloop


class Stalled(asyncio.Protocol):
    def __init__(self, on_made):
        self.on_made = on_made

    def connection_made(self, transport):
        self.transport = transport
        self.on_made(self)

    def drop(self, _):
        self.transport.abort()


@asynccontextmanager
async def homes(*kinds, loads=None):
    """A kind is "stalled", "dead", or the id of a cluster. Yields the addresses, and those that got a feed."""
    addresses = [Address("127.0.0.1", port) for port in free_ports(len(kinds))]
    fed, protocols, made, servers = [], [], [], []

    def accept(kind, address):
        def on_end(_, error):
            if error is None:
                fed.append(address)

        load = Load() if loads is None else loads[addresses.index(address)]
        link = Link(lambda send: HomeLogin(b"", [NEW], kind, lambda _: "", send, lambda: load), on_end, made.append)
        protocols.append(Stalled(made.append) if kind == "stalled" else link)
        return protocols[-1]

    for kind, at in zip(kinds, addresses, strict=True):
        if kind != "dead":
            servers.append(await asyncio.get_running_loop().create_server(lambda k=kind, a=at: accept(k, a), *at))
    try:
        yield addresses, fed
    finally:
        for server in servers:
            server.close()
        await until(lambda: len(made) == len(protocols), "all are connected")
        for protocol in protocols:
            protocol.drop("the test is over")
        await asyncio.sleep(0)


def dialer_of(addresses, seed=0):
    dialer = Dialer("edge:1", DOORS, lambda _: None, Random(seed))
    dialer.configure(addresses, NEW)
    return dialer


async def next_home(dialer):
    link = await dialer.find()
    home = dialer.home
    link.close("enough")
    dialer.on_lost("the test has closed it")
    return home


async def test_edges_spread_and_each_goes_round_its_homes(monkeypatch):
    monkeypatch.setattr(dialing, "STEADY_S", 0)
    monkeypatch.setattr(dialing, "HEAD_START_S", 60)
    async with homes("a", "a", "a") as (addresses, _):
        assert {await next_home(dialer_of(addresses, seed)) for seed in range(12)} == set(addresses)
        dialer = dialer_of(addresses)
        visited = [await next_home(dialer) for _ in range(6)]
        assert (set(visited), visited[:3]) == (set(addresses), visited[3:])


async def test_an_edge_takes_the_fit_home_with_the_fewest_edges_and_then_the_next_best(monkeypatch):
    monkeypatch.setattr(dialing, "HEAD_START_S", 60)
    monkeypatch.setattr(dialing, "FIRST_CHOICE_S", 0)
    loads = [Load(edges=3), Load(is_unfit=True), Load(edges=1), Load(edges=2)]
    async with homes("a", "a", "a", "a", loads=loads) as (addresses, _):
        for seed in range(6):
            dialer = dialer_of(addresses, seed)
            assert [await next_home(dialer) for _ in range(3)] == [addresses[at] for at in (2, 3, 0)]


async def test_a_new_edge_waits_for_a_node_that_is_starting(monkeypatch):
    monkeypatch.setattr(dialing, "FIRST_CHOICE_S", 60)
    loads = [Load(edges=1), Load(is_unfit=True)]
    async with homes("a", "a", loads=loads) as (addresses, _):
        asyncio.get_running_loop().call_later(0.3, loads.__setitem__, 1, Load())
        assert await next_home(dialer_of(addresses)) == addresses[1]


async def test_dead_and_stalled_homes_are_passed_without_waiting_for_their_deadline(monkeypatch):
    monkeypatch.setattr("riverbus.limits.HANDSHAKE_DEADLINE_S", 3600)
    async with homes("stalled", "dead", "a") as (addresses, _):
        dialer = dialer_of(addresses)
        assert [await next_home(dialer) for _ in range(2)] == [addresses[2]] * 2
        assert f"{addresses[1]}: Connection refused" in dialer.troubles()


async def test_of_homes_that_answer_together_only_one_opens_a_feed(monkeypatch):
    monkeypatch.setattr(dialing, "HEAD_START_S", 0)
    async with homes("a", "a", "a") as (addresses, fed):
        home = await next_home(dialer_of(addresses))
        await until(lambda: fed, "the home has read all")
    assert fed == [home]


async def test_an_edge_stays_with_its_first_cluster():
    async with homes("a", "b") as (addresses, _):
        dialer = dialer_of(addresses)
        first = await next_home(dialer)
        await until(lambda: _finds(dialer, first), "the other home has refused")


async def _finds(dialer, home):
    assert await next_home(dialer) == home
    return any("serves another cluster" in trouble for trouble in dialer.troubles())


async def test_a_home_whose_links_end_at_once_is_dialed_ever_more_slowly():
    async with homes("a") as (addresses, _):
        dialer, loop = dialer_of(addresses), asyncio.get_running_loop()
        began = loop.time()
        for _ in range(4):
            await next_home(dialer)
        assert loop.time() - began >= 3 * dialing.PAUSE_S_MIN

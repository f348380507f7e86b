"""Follows growing.md while a browser reads two apps: learners as homes, two clusters behind HAProxy, and a move.

Each cluster has one voter, which stands for the three that are printed.
"""

from __future__ import annotations

import asyncio
import os
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from typing import NamedTuple

import httpx2
import pytest
import redis.asyncio as redis

from riverbus.contrib.pusher import App
from tests.browser.chromium import CHROMIUM
from tests.deploy import web_clients
from tests.deploy.web_clients import AS_BACKEND, PATIENCE_S, READERS, SECRET, request, trigger
from tests.docs.guides import block, inline
from tests.kit.cluster import Cluster, make_cluster, operate, supervised
from tests.kit.deadlines import deadline
from tests.kit.edges import home_of, new_edge, take_edges
from tests.kit.proxies import HTTP_SAMPLES, running_proxy, upstreams
from tests.kit.waiting import until

pytestmark = [
    pytest.mark.full,
    pytest.mark.needs(CHROMIUM, web_clients.PUSHER_JS, web_clients.STREAMS_JS, "redis-cli"),
    pytest.mark.timeout(300),
]


class Site(NamedTuple):
    name: str  # also of its channel and its stream
    id: str
    key: str
    host: str  # one for each site, because a browser opens only six connections to a host


MOVES = Site("shop", "482915736", "5f0c2a9e41b7d3c86a10", "127.0.0.1")
STAYS = Site("blog", "1084", "8f2b6c1d", "localhost")


def drop_option(node, option):
    at = node.arguments.index(option)
    del node.arguments[at : at + 2]


async def run_at(node, line):
    return await operate(node, *line.split()[1:])


async def add_app(node, site):
    await run_at(node, f"riverbus app add id={site.id} key={site.key} --secret-variable APP_SECRET")


async def start_edge_behind_learners(stack, cluster, path):
    learners = [cluster.newcomer(number) for number in (4, 5)]
    config = block("growing", "homes =")
    for learner in learners:
        take_edges(learner)
        config = config.replace(f"10.0.0.{learner.id}:7480", home_of(learner))
        await learner.start()
    members = await run_at(cluster.node(1), inline("growing", "member add"))
    assert members.count("learner") >= len(learners)
    (path / "edge.toml").write_text(config)
    edge = new_edge(path, 101, [], "--config", str(path / "edge.toml"))
    drop_option(edge, "--homes")
    await stack.enter_async_context(supervised(Cluster([edge])))
    assert (await edge.status())["home"] in (4, 5)
    return edge


class Front:
    """The proxy, with the browser and the backend that use it."""

    def __init__(self, path, first, second, tab, backend):
        self.path = path
        self.addresses = upstreams("10.0.0.{}:6001", [first.http_port] * 3)
        self.addresses |= upstreams("10.0.1.{}:6001", [second.http_port] * 3)
        self.tab = tab
        self.backend = backend
        self.proxy = None
        self.written = {MOVES: 0, STAYS: 0}

    @asynccontextmanager
    async def routing(self, apps_map):
        """Runs HAProxy with this map, always at the same port."""
        (self.path / "apps.map").write_text(apps_map)
        inserted = block("growing", "use_backend").replace("/etc/haproxy", str(self.path))
        sample = HTTP_SAMPLES["haproxy"]
        backends = "backend listeners" + sample.text().partition("\nbackend listeners")[2]
        second = backends.replace("listeners", "second-listeners").replace("backend riverbus", "backend second")
        second = second.replace("backend newcomers", "backend second-newcomers")
        added = f"backend moving\n{second.replace('10.0.0.', '10.0.1.')}\n"
        sample = sample.edited(backends, f"{backends}\n{added}")
        sample = sample.edited("    use_backend newcomers", f"{inserted}    use_backend newcomers")
        async with running_proxy(sample, self.path / "proxy", self.addresses, self.proxy) as self.proxy:
            yield

    def stream_url(self, site):
        return f"{self.proxy.url}/streams/{site.key}/{site.name}"

    async def start_readers(self, site):
        (await request(self.backend, "PUT", self.stream_url(site), headers=AS_BACKEND)).raise_for_status()
        token = App(site.key, SECRET, prefix=f"{site.id}@riverbus:").token("ann", read=[site.name])
        url = self.proxy.url.replace("127.0.0.1", site.host)
        await self.tab.run(f"startReaders('{site.name}', '{url}', '{token}', '{site.key}')")

    async def append(self, site, number):
        headers = AS_BACKEND | {"producer-id": "one", "producer-epoch": "0", "producer-seq": str(number)}
        response = await request(self.backend, "POST", self.stream_url(site), json=[number], headers=headers)
        return response.raise_for_status().status_code

    async def write_and_read(self, *sites):
        """Sends each site's next number as an event and to its stream. Every reader must have all numbers, once."""
        for site in sites:
            await trigger(self.backend, self.proxy, site.name, self.written[site], app_id=site.id, key=site.key)
            await self.append(site, self.written[site])
            self.written[site] += 1
        expected = {site.name: list(range(count)) for site, count in self.written.items()}

        async def differing():
            received = await self.tab.run("received")
            assert len(received) == READERS * len(expected)
            return {name: numbers for name, numbers in received.items() if numbers != expected[name.split(":")[0]]}

        async def none_differs():
            return not await differing()

        with suppress(AssertionError):  # the next line names the readers
            await until(none_differs, "all have read", PATIENCE_S)
        assert await differing() == {}

    async def connect_by_name(self, site):
        """Connects pusher-js with the prefix by which it resumes without resume.js."""
        where = f"wsHost: '127.0.0.1', wsPort: {self.proxy.ports[80]}, wsPath: '/page/tab-1'"
        options = f"{{ {where}, forceTLS: false, cluster: '', enabledTransports: ['ws'] }}"
        await self.tab.run(f"void (window.named = new Pusher('{site.key}', {options}))")
        await self.tab.until("named.connection.state === 'connected'", PATIENCE_S)


async def free_the_space(old):
    url = f"redis://127.0.0.1:{old.resp_port}"
    streams = [f"{site.id}@riverbus:stream:{site.name}" for site in (MOVES, STAYS)]
    async with redis.from_url(url) as client:
        assert [await client.xlen(stream) > 0 for stream in streams] == [True, True]
        shell = await asyncio.create_subprocess_shell(block("growing", "--scan"), env=os.environ | {"OLD": url})
        assert await shell.wait() == 0
        assert [await client.exists(stream) for stream in streams] == [0, 1]


async def test_an_app_moves_to_a_second_cluster_and_its_readers_miss_nothing(tmp_path, monkeypatch):
    monkeypatch.delenv("TEST_EDGE", raising=False)  # the proxy connects to the processes themselves
    monkeypatch.delenv("TEST_TLS", raising=False)
    monkeypatch.setenv("APP_SECRET", SECRET)
    monkeypatch.chdir(tmp_path)
    (tmp_path / "second").mkdir()
    first, second = make_cluster(tmp_path, 1), make_cluster(tmp_path / "second", 1)
    old, new = first.node(1), second.node(1)
    new.put_data_at(tmp_path / "new")
    drop_option(new, "--cluster")
    apps_map = block("growing", "5f0c2a9e41b7d3c86a10")

    async with AsyncExitStack() as stack:
        await stack.enter_async_context(supervised(first))
        await asyncio.gather(add_app(old, MOVES), add_app(old, STAYS))
        edge = await start_edge_behind_learners(stack, first, tmp_path)
        tab = await stack.enter_async_context(web_clients.tab_with_clients(tmp_path / "profile", old))
        backend = await stack.enter_async_context(httpx2.AsyncClient(timeout=deadline(PATIENCE_S)))
        front = Front(tmp_path, edge, new, tab, backend)
        async with front.routing(""):
            await front.start_readers(MOVES)
            await front.start_readers(STAYS)
            await front.write_and_read(MOVES, STAYS)
            await tab.run("window.gaps = new Set()")
            await tab.run("sources.forEach((it) => it.addEventListener('gap', () => gaps.add(it.reader.slice(0, 4))))")

        async with front.routing(apps_map.replace("second", inline("growing", "moving"))):
            assert (await backend.post(f"{front.proxy.url}/apps/{MOVES.id}/events")).status_code == 503
            await run_at(old, inline("growing", "backup save"))
            await run_at(new, inline("growing", "riverbus restore"))
            await stack.enter_async_context(supervised(second))
            await run_at(old, inline("growing", "app set 482915736"))
            await run_at(new, inline("growing", "app set 1084"))
            await front.write_and_read(STAYS)

        async with front.routing(apps_map):
            assert await front.append(MOVES, 0) == 204, "the new cluster knows the producer's last batch"
            await free_the_space(old)
            await front.write_and_read(MOVES, STAYS)
            assert await tab.run("[...gaps]") == [MOVES.name]
            await front.connect_by_name(MOVES)

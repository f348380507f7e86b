"""An app that is added at one node is in force at the others, their workers and an edge, and outlives them all."""

from __future__ import annotations

import asyncio
import json

import httpx2
import pytest
from websockets.asyncio.client import connect

from tests.kit import processes
from tests.kit.cluster import Cluster, Node, make_cluster, operate, running, supervised
from tests.kit.deadlines import deadline, within
from tests.kit.edges import home_of, new_edge, take_edges
from tests.runtime.admin.test_apps import app_of, what
from tests.runtime.pusher.serving import Backend


async def answers(server: Node, fields) -> tuple[int | str, int]:
    """To a browser, and to a backend."""
    async with (
        connect(f"ws://127.0.0.1:{server.http_port}/app/{fields['key']}") as page,
        httpx2.AsyncClient(
            base_url=f"http://127.0.0.1:{server.http_port}", timeout=deadline(30), trust_env=False
        ) as client,
    ):
        published = await Backend(client, app_of(fields)).post("/events", {"name": "a", "channel": "b", "data": "c"})
        return what(await page.recv()), published.status_code


@pytest.mark.full
async def test_an_app_is_in_force_everywhere_at_once_and_after_a_restart_and_a_restore(tmp_path) -> None:
    async def change(*words: str, expected: tuple[int | str, int], of=None):
        answer = json.loads(await operate(first, "app", *words, "--json"))
        found = await asyncio.gather(*(answers(server, of or answer) for server in servers))
        assert found == [expected] * len(servers)
        return answer

    served, cluster = ("pusher:connection_established", 200), make_cluster(tmp_path, shards=2, config="", workers=0)
    first, with_workers, late = cluster.nodes
    with_workers.arguments[-1] = "2"
    for node in cluster.nodes:
        node.is_dev = False
    take_edges(late)
    take_edges(first)
    edge = new_edge(tmp_path, 101, [home_of(late), home_of(first)])
    servers = [*cluster.nodes, edge]
    async with within(240), supervised(Cluster(servers)):
        gone = await change("add", expected=served)
        await change("set", gone["id"], "enabled=false", expected=(4003, 403), of=gone)
        await late.kill()
        await operate(first, "app", "remove", gone["id"])
        kept = json.loads(await operate(first, "app", "add", "--json"))
        assert "3" in kept["unconfirmed"]
        await late.start()
        await Cluster(servers).wait_ready()
        assert [await answers(server, kept) for server in servers] == [served] * len(servers)
        assert [await answers(server, gone) for server in servers] == [(4001, 404)] * len(servers)
        await operate(first, "backup", "save", str(tmp_path / "backup"))
        assert not [server.id for server in servers if kept["secret"] in server.log_text()]
    (home := tmp_path / "restored").mkdir()
    await asyncio.to_thread(processes.riverbus, "restore", str(tmp_path / "backup"), "--data", str(home / "node1"))
    async with running(home, count=1, shards=2, config="", workers=0) as restored:
        assert await answers(restored.node(1), kept) == served
        assert "never used again" in await operate(restored.node(1), "app", "add", f"id={gone['id']}", code=1)

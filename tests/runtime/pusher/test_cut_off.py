"""A node that is cut off closes its HTTP connections, so that a TCP balancer can give their clients another node."""

from __future__ import annotations

import asyncio
import shutil
from asyncio.subprocess import PIPE
from contextlib import closing

import pytest

from tests.kit.deadlines import within
from tests.kit.haproxy import HAPROXY, running_haproxy
from tests.kit.js import ROOT, link_modules
from tests.kit.ports import free_ports
from tests.kit.virtual_time import advance
from tests.runtime.pusher.serving import serving
from tests.runtime.streams.streaming import APP, URL, WRITER

pytestmark = pytest.mark.usefixtures("no_loop_errors")

IMPATIENT = {"limits": {"failover_wait": "1s"}}
BALANCER = """
listen browsers
    mode tcp
    bind 127.0.0.1:{}
    timeout connect 1s
    timeout client 1h
    timeout server 1h
    option httpchk GET /ready
    timeout check 10s
    default-server check inter 200ms fall 1
    server first 127.0.0.1:{}
    server second 127.0.0.1:{} backup
"""


@pytest.mark.virtual_time
async def test_every_route_closes_the_connection_on_which_it_fails():
    async with within(60), serving(APP, nodes=3, settings=IMPATIENT) as served:
        backend, client = served.backends[0], served.backends[0].client
        assert "connection" not in (await client.get(URL, headers=WRITER)).headers, "a 404 is no reason"
        served.cluster.cut_off([1])
        answers = [await client.request(method, URL, headers=WRITER) for method in ("PUT", "GET", "HEAD", "DELETE")]
        answers.append(await client.get(f"{URL}?offset=-1&live=long-poll", headers=WRITER))
        answers.append(await client.post(URL, headers=WRITER, content=b"1"))
        path, event = "/apps/1/events", b'{"name": "n", "channel": "c", "data": "d"}'
        answers.append(await client.post(path, params=backend.signed("POST", path, {}, event), content=event))
        for answer in answers:
            assert answer.status_code in (503, 504), answer.request
            assert answer.headers.get("connection") == "close", answer.request


@pytest.mark.virtual_time
async def test_the_first_failure_closes_the_idle_connections_too():
    async with within(60), serving(APP, nodes=3, settings=IMPATIENT) as served:
        client = served.backends[0].client
        reader, writer = await asyncio.open_connection(client.base_url.host, client.base_url.port)
        with closing(writer):
            writer.write(b"GET /ready HTTP/1.1\r\nhost: bus\r\n\r\n")
            await reader.readuntil(b"\r\n\r\nOK")
            served.cluster.cut_off([1])
            await client.put(URL, headers=WRITER)
            await advance(1)
            assert reader.at_eof()


@pytest.mark.needs("node", HAPROXY)
async def test_javascript_writers_behind_a_tcp_balancer_finish_at_another_node(tmp_path):
    link_modules(tmp_path)
    script = shutil.copy(ROOT / "tests/js/writers_in_a_partition.mjs", tmp_path)
    [port] = free_ports(1)
    async with within(40), serving(APP, nodes=3, settings=IMPATIENT) as served:
        nodes = served.cluster.nodes
        followers = [number for number, node in nodes.items() if not node.engine.shards[0].replica.is_leader]
        ports = [served.backends[number - 1].client.base_url.port for number in followers]
        async with running_haproxy(tmp_path, BALANCER.format(port, *ports), port):
            arguments = f"http://127.0.0.1:{port}{URL}", APP.secret
            writers = await asyncio.create_subprocess_exec("node", script, *arguments, stdin=PIPE, stdout=PIPE)
            try:
                assert await writers.stdout.readline() == b"begun\n"
                served.cluster.cut_off(followers[:1])
                ends, _ = await writers.communicate(b"go on")
            finally:
                if writers.returncode is None:
                    writers.kill()
                await writers.wait()
    assert ends.split() == [b"complete"] * 10

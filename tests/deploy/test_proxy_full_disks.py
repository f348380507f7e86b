"""The samples of proxies in front of real nodes whose disks are full."""

from __future__ import annotations

import re
from contextlib import AsyncExitStack, ExitStack, asynccontextmanager

import httpx2
import pytest

from riverbus.limits import MIB
from tests.kit.cluster import make_cluster, supervised
from tests.kit.deadlines import deadline
from tests.kit.disks import fill, small_disk
from tests.kit.proxies import BALANCER, HTTP_SAMPLES, ROOT, TCP_SAMPLES, running_proxy, upstreams
from tests.kit.waiting import until

CHECK = "/ready?allow=full-disks"
SAMPLES = HTTP_SAMPLES | TCP_SAMPLES
SECRET = "the secret of this test's app"
CONFIG = f"""
limits.disk_reserve = "16MiB"
http.proxy_protocol = ["{BALANCER}"]
app = [{{id = "1", key = "key", secret = "{SECRET}"}}]
"""


@asynccontextmanager
async def on_small_disks(path, count, workers):
    cluster = make_cluster(path, count, config=CONFIG, workers=workers)
    headers = {"authorization": f"Bearer {SECRET}", "content-type": "text/plain", "connection": "close"}
    with ExitStack() as disks:
        for node in cluster.nodes:
            node.put_data_at(disks.enter_context(small_disk(path / f"disk{node.id}", 64 * MIB)) / "node")
        async with supervised(cluster), httpx2.AsyncClient(headers=headers, timeout=deadline(10)) as client:
            yield cluster.nodes, client


async def until_checks_say(client, nodes, path, codes):
    async def is_so():
        return [(await client.get(f"http://127.0.0.1:{it.http_port}{path}")).status_code for it in nodes] == codes

    await until(is_so, f"{path} says {codes}")


@pytest.mark.needs("mount", "umount")
@pytest.mark.parametrize(("count", "workers"), [(1, 1), (3, 0)])
async def test_reads_and_deletes_pass_every_proxy_while_all_disks_are_full(count, workers, tmp_path):
    async with on_small_disks(tmp_path, count, workers) as (nodes, client), AsyncExitStack() as stack:
        ports = [node.http_port for node in nodes] * (3 // count)
        for name in SAMPLES:
            created = await client.put(f"http://127.0.0.1:{ports[0]}/streams/key/{name}", content="kept")
            assert created.status_code == 201
        first, *others = nodes
        fill(first.data.with_name("ballast"), 12 * MIB)
        if others:
            await until_checks_say(client, nodes, CHECK, [503, 200, 200])
        for node in others:
            fill(node.data.with_name("ballast"), 12 * MIB)
        await until_checks_say(client, nodes, "/ready", [503] * count)
        await until_checks_say(client, nodes, CHECK, [200] * count)

        addresses = upstreams("10.0.0.{}:6001", ports) | upstreams("10.0.0.{}:6380", ports)  # the latter are unused
        proxies = {
            name: await stack.enter_async_context(running_proxy(sample, tmp_path / name, addresses))
            for name, sample in SAMPLES.items()
        }
        for name, proxy in proxies.items():
            stream = f"{proxy.url}/streams/key/{name}"
            assert (await client.post(stream, content="more")).status_code == 507, name
            assert (await client.get(f"{stream}?offset=-1")).text == "kept", name
            assert (await client.delete(stream)).status_code == 204, name

        if others:
            for node in others:
                await node.kill()
            await until_checks_say(client, [first], CHECK, [503])


def test_every_sample_has_the_check_that_allows_full_disks():
    files = [*ROOT.glob("docs/**/*.md"), *(it for it in ROOT.glob("deploy/**/*") if it.is_file())]
    check = re.compile(r"(?:httpchk GET|health_uri|check-http:) ([^\s`]+)")
    found = {(file, path) for file in files for path in check.findall(file.read_text())}
    assert {path for _, path in found} == {CHECK}, found

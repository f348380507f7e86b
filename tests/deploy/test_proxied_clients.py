"""Real clients of every protocol behind every sample of a proxy, at the limits of size and while nodes are down.

All proxies stand in front of one cluster, so they share its outages. A busy machine can fail a proxy's health checks,
so writers repeat what gets no answer, in the ways that the manual calls safe.
"""

from __future__ import annotations

import asyncio
import json
from contextlib import AsyncExitStack, suppress

import httpx2
import pytest
import pytest_asyncio
import redis.asyncio as redis
from redis.asyncio.retry import Retry
from redis.backoff import ConstantBackoff

from riverbus import limits
from riverbus.contrib.pusher import App
from tests.browser.chromium import CHROMIUM
from tests.deploy.web_clients import (
    AS_BACKEND,
    ATTEMPTS,
    PATIENCE_S,
    PAUSE_S,
    PUSHER_JS,
    READERS,
    SECRET,
    STREAMS_JS,
    request,
    tab_with_clients,
    trigger,
)
from tests.kit.cluster import KEEP_EVERYTHING, make_cluster, supervised
from tests.kit.deadlines import deadline, within
from tests.kit.proxies import BALANCER, REDIS_SAMPLE, TCP_SAMPLES, TLS_SAMPLES, running_proxy, upstreams
from tests.kit.waiting import until

FOR_WEB = TLS_SAMPLES | TCP_SAMPLES
FOR_REDIS = TCP_SAMPLES | {"haproxy-redis": REDIS_SAMPLE}
CONFIG = f'{KEEP_EVERYTHING}[[user]]\npassword = "secret"\n[[app]]\nid = "1"\nkey = "key"\nsecret = "{SECRET}"\n'

pytestmark = [
    pytest.mark.full,
    pytest.mark.needs(CHROMIUM, PUSHER_JS, STREAMS_JS),
    pytest.mark.asyncio(loop_scope="module"),
]
shared = pytest_asyncio.fixture(scope="module", loop_scope="module")


@shared
async def cluster(tmp_path_factory):
    with pytest.MonkeyPatch.context() as patch:  # the proxies connect to the nodes themselves
        patch.delenv("TEST_EDGE", raising=False)
        patch.delenv("TEST_TLS", raising=False)
        cluster = make_cluster(tmp_path_factory.mktemp("nodes"), config=CONFIG)
    for node in cluster.nodes:
        node.environment |= {f"RIVERBUS_{port}_PROXY_PROTOCOL": BALANCER for port in ("RESP", "HTTP")}
    async with supervised(cluster):
        yield cluster


@shared
async def proxies(cluster, tmp_path_factory):
    addresses = upstreams("10.0.0.{}:6001", [node.http_port for node in cluster.nodes])
    addresses |= upstreams("10.0.0.{}:6380", [node.resp_port for node in cluster.nodes])
    async with AsyncExitStack() as stack:
        yield {
            name: await stack.enter_async_context(running_proxy(sample, tmp_path_factory.mktemp(name), addresses))
            for name, sample in (FOR_WEB | FOR_REDIS).items()
        }


@shared
async def backend():
    async with httpx2.AsyncClient(verify=False, timeout=deadline(PATIENCE_S)) as client:
        yield client


@shared
async def tab(cluster, tmp_path_factory):
    async with tab_with_clients(tmp_path_factory.mktemp("profile"), cluster.nodes[0]) as tab:
        yield tab


def token(stream, *rights):
    return App("key", SECRET, prefix="1:").token("ann", **{right: [stream] for right in rights})


def producing(proxy, stream, producer, messages):
    """The JavaScript that writes these messages."""
    return f"produce('{proxy.url}/streams/key/{stream}', '{token(stream, 'write')}', '{producer}', {messages})"


def redis_client(proxy):
    retry = Retry(ConstantBackoff(PAUSE_S), ATTEMPTS)
    return redis.Redis(host="127.0.0.1", port=proxy.ports[6379], password="secret", retry=retry, protocol=2)


@pytest.mark.parametrize("name", FOR_WEB)
async def test_the_largest_bodies_pass(name, proxies, backend):
    await trigger(backend, proxies[name], f"large-{name}", 0, limits.API_BODY_BYTES_MAX)

    url = f"{proxies[name].url}/streams/key/large-{name}"
    messages = ["x" * 50_000] * 10
    body = json.dumps(messages).encode().rjust(limits.STREAM_BODY_BYTES_MAX)
    as_producer = AS_BACKEND | {"producer-id": "one", "producer-epoch": "0", "producer-seq": "0"}
    (await request(backend, "PUT", url, headers=AS_BACKEND)).raise_for_status()
    (await request(backend, "POST", url, content=body, headers=as_producer)).raise_for_status()
    assert (await request(backend, "GET", url, headers=AS_BACKEND)).json() == messages


@pytest.mark.parametrize("name", FOR_WEB)
async def test_the_longest_url_of_an_event_stream_passes(name, proxies, backend):
    path = "/sse/key/news?padding=".ljust(limits.HTTP_HEAD_BYTES_MAX - limits.SSE_HEADERS_BYTES, "x")
    cookie = "a=".ljust(limits.SSE_HEADERS_BYTES * 3 // 4, "x")
    response = await request(backend, "HEAD", proxies[name].url + path, headers={"cookie": cookie})
    assert response.status_code == 200


@pytest.mark.parametrize("name", FOR_WEB)
async def test_a_full_batch_of_the_official_producer_passes(name, proxies, tab):
    async with within(PATIENCE_S):
        outcome = await tab.run(producing(proxies[name], f"batch-{name}", "one", "Array(22).fill('x'.repeat(50000))"))
    assert outcome["errors"] == []
    assert outcome["largest"] > limits.MIB


async def test_clients_miss_nothing_when_one_node_is_down_and_when_all_are(cluster, proxies, backend, tab):
    by_redis = {name: [] for name in FOR_REDIS}
    last_number = 3

    async def read_by_redis(name):
        last_id = "0"
        async with redis_client(proxies[name]) as client:
            while last_number not in by_redis[name]:
                for _, entries in await client.xread({name: last_id}, block=1000):
                    by_redis[name] += [int(fields[b"number"]) for _, fields in entries]
                    last_id = entries[-1][0]

    async def write_by_redis(name, number):
        async with redis_client(proxies[name]) as client:
            await client.execute_command("XADD", name, "IDMP", "writer", number, "*", "number", number)

    async def begin_writes(number):
        for name in FOR_WEB:
            tasks.create_task(trigger(backend, proxies[name], name, number))
        for name in FOR_REDIS:
            tasks.create_task(write_by_redis(name, number))
        producers = ", ".join(producing(proxies[name], name, number, [number]) for name in FOR_WEB)
        await tab.run(f"void (window.written = Promise.all([{producers}]))")

    async def all_have_read_up_to(number):
        async def differing():
            received = await tab.run("received") | by_redis
            assert len(received) == READERS * len(FOR_WEB) + len(FOR_REDIS)
            return {reader: numbers for reader, numbers in received.items() if numbers != list(range(number + 1))}

        async def none_differs():
            return not await differing()

        with suppress(AssertionError):  # the next line names the readers
            await until(none_differs, "all have read", PATIENCE_S)
        assert await differing() == {}
        assert await tab.run("written.then((all) => all.flatMap(({ errors }) => errors))") == []

    async with within(4 * PATIENCE_S), asyncio.TaskGroup() as tasks:
        await begin_writes(0)
        await tab.run("written")
        for name in FOR_WEB:
            await tab.run(f"startReaders('{name}', '{proxies[name].url}', '{token(name, 'read')}')")
        for name in FOR_REDIS:
            tasks.create_task(read_by_redis(name))
        await all_have_read_up_to(0)

        await (await cluster.busiest_leader()).kill()
        await begin_writes(1)
        await all_have_read_up_to(1)

        await tab.run("sources.forEach((source) => { source.failures = 0 })")
        await cluster.close()
        await begin_writes(2)
        # The first failure is the lost connection, and the second is the proxy's own answer.
        await tab.until("sources.every((it) => it.failures >= 2 || it.readyState === it.CLOSED)", PATIENCE_S)
        given_up = await tab.run("sources.filter((it) => it.readyState === it.CLOSED).map((it) => it.reader)")
        assert not given_up, "\n".join(given_up)
        await cluster.start()
        await cluster.wait_ready(PATIENCE_S)
        await all_have_read_up_to(2)

        await begin_writes(last_number)
        await all_have_read_up_to(last_number)

"""Receivers that hang cannot use up the file descriptors of other receivers, of clients or of the log."""

import asyncio
import socket
from collections import Counter
from contextlib import AsyncExitStack

import pytest

from riverbus import limits, system
from riverbus.runtime import descriptors
from riverbus.runtime.descriptors import RequestQuota
from riverbus.runtime.pusher import request_slots
from riverbus.runtime.pusher.http_client import client_factory
from riverbus.runtime.pusher.request_slots import RequestSlots
from tests.kit.cluster import KEEP_EVERYTHING, make_cluster, supervised
from tests.kit.deadlines import deadline
from tests.kit.waiting import keep_up, until
from tests.runtime.pusher.test_webhooks import answering
from tests.runtime.workers.servers import app, clients_of, join

EMPTY = b"HTTP/1.1 204 No Content\r\n\r\n"


@pytest.fixture(autouse=True)
def _no_proxy(monkeypatch):
    monkeypatch.setenv("no_proxy", "*")


def post(client, url, timeout_s=None):
    request = client.request("POST", url, {}, b"body", timeout_s=timeout_s or deadline(60), bytes_max=100)
    return asyncio.create_task(request)


async def granted(slots, urls):
    """Requests a slot for each URL, and counts the slots that are granted within a second."""
    tasks = {asyncio.create_task(slots.acquire(url)): url for url in urls}
    done, waiting = await asyncio.wait(tasks, timeout=1)
    for task in waiting:
        task.cancel()
    await asyncio.gather(*waiting, return_exceptions=True)
    return Counter(tasks[task] for task in done)


def test_a_small_machine_has_fewer_slots(monkeypatch):
    monkeypatch.setattr(descriptors, "memory_bytes", lambda: 24 * limits.MIB)
    assert (RequestQuota.for_webhooks().most, RequestQuota.for_providers().most) == (24, 6)


@pytest.mark.virtual_time
async def test_any_number_of_failing_receivers_leaves_slots_for_others():
    slots = RequestSlots(RequestQuota(192, 32))
    slots.record("working", has_answered=True)
    for number in range(500):
        slots.record(f"silent {number}", has_answered=False)
    assert (await granted(slots, [f"silent {number}" for number in range(500)] * 4)).total() == 144
    assert (await granted(slots, [f"new {number}" for number in range(500)])).total() == 24
    assert await granted(slots, ["working"]) == {"working": 1}


@pytest.mark.virtual_time
async def test_a_working_receiver_keeps_its_concurrency_while_others_hang():
    slots = RequestSlots(RequestQuota(192, 32))
    slots.record("working", has_answered=True)
    for number in range(10):
        assert await granted(slots, [f"hung {number}"] * 256)
    assert await granted(slots, ["working"] * 16) == {"working": 16}


@pytest.mark.virtual_time
async def test_only_reserved_files_are_used_while_clients_have_all_others(monkeypatch):
    monkeypatch.setattr(request_slots, "are_short", lambda: True)
    slots = RequestSlots(RequestQuota(4096, 32))
    assert (await granted(slots, map(str, range(100)))).total() == 28


@pytest.mark.virtual_time
async def test_waiting_urls_take_turns_and_the_wait_is_limited():
    slots, served = RequestSlots(RequestQuota(2, 2)), []

    async def use(url):
        assert await slots.acquire(url)
        served.append(url)
        await keep_up("the request", 1)
        slots.release(url)

    await asyncio.gather(*map(use, "aaabbcc"))
    assert ("".join(served), slots.used) == ("aabcabc", 0)
    assert await slots.acquire("a")
    began_at = asyncio.get_running_loop().time()
    assert not await slots.acquire("a")
    assert asyncio.get_running_loop().time() - began_at == pytest.approx(limits.REQUEST_WAIT_S)


@pytest.mark.virtual_time
async def test_waiting_for_a_slot_does_not_count_toward_the_timeout():
    client, requests = client_factory()(RequestQuota(2, 2)), []
    async with answering(b"", requests) as hung, answering(EMPTY, []) as working:
        first, second = post(client, hung, 10), post(client, working, 1)
        assert (await second).status == 204
        assert first.done()
        await client.close()


@pytest.mark.uvloop
async def test_idle_connections_count_toward_the_quota():
    client, writers = client_factory()(RequestQuota(4, 4)), []
    async with AsyncExitStack() as servers:
        urls = [await servers.enter_async_context(answering(EMPTY, [], writers)) for _ in range(12)]
        before = system.open_files()
        for url in urls:
            assert (await post(client, url)).status == 204
        assert system.open_files() - before - len(writers) <= 4
        await client.close()


@pytest.mark.parametrize("scheme", ["http", "https"])
@pytest.mark.uvloop
async def test_a_timeout_frees_the_file_even_during_a_tls_handshake(scheme):
    client = client_factory()()
    with socket.create_server(("127.0.0.1", 0)) as never_accepts:
        before = system.open_files()
        url = f"{scheme}://127.0.0.1:{never_accepts.getsockname()[1]}/"
        [answer] = set(await asyncio.gather(*[post(client, url, 0.2) for _ in range(5)]))
        await client.close()
        assert answer.error == "it did not answer within 0.2 s"
        # libuv opens a spare descriptor with its first socket.
        await until(lambda: system.open_files() <= before + 1, "the sockets are closed")


async def test_an_abandoned_lookup_keeps_its_slot_until_it_ends(hanging_names):
    client = client_factory()(RequestQuota(2, 2))
    assert (await post(client, "http://a.hangs.test/", 0.05)).error
    waiting = post(client, "http://b.hangs.test/")
    await asyncio.wait([waiting], timeout=0.3)
    assert hanging_names.asked == ["a.hangs.test"]
    hanging_names.give_up.set()
    assert (await waiting).error == "Temporary failure in name resolution"
    await client.close()


@pytest.mark.full
async def test_a_node_with_few_files_serves_clients_and_webhooks_while_other_webhooks_hang(tmp_path):
    hung_requests, requests = [], []
    async with answering(b"", hung_requests) as hung, answering(b"HTTP/1.0 200 OK\r\n\r\n", requests) as working:
        hooks = ", ".join(f'{{url = "{hung}/{number}", concurrency = 256}}' for number in range(16))
        config = KEEP_EVERYTHING + app(1, f"webhooks = [{hooks}]") + app(2, f'webhooks = ["{working}"]')
        [node] = (cluster := make_cluster(tmp_path, 1, 1, config, workers=0)).nodes
        few = tmp_path / "few"
        few.write_text(f'#!/bin/sh\nulimit -n 600\nexec {node.python} "$@"\n')
        few.chmod(0o700)
        node.python = str(few)
        async with supervised(cluster), clients_of(node) as clients:
            page = await clients.page(1)
            for number in range(60):
                await join(page, f"room-{number}")
            await until(lambda: len(hung_requests) >= 16, "requests hang")
            for number in range(20):
                await join(await clients.page(2), f"room-{number}")
            await until(lambda: len(requests) >= 20, "the other app's webhook has its events")
            assert node.descriptors() < 300

"""Homes are killed, stopped and paused under load, and the ordinary clients of edges notice nothing.

Publishers number their messages, and never retry. In the end each subscriber must have exactly the channel's history,
and the history each acknowledged message once. The figures are printed.
"""

from __future__ import annotations

import asyncio
import json
from collections import Counter, deque
from contextlib import AsyncExitStack, asynccontextmanager

import hiredis
import pytest
import redis.asyncio

from tests.faults.test_presence import CONFIG, backend, joined, next_event
from tests.kit.cluster import READY_S
from tests.kit.deadlines import deadline, within
from tests.kit.edges import current_home, with_edges
from tests.kit.waiting import until
from tests.runtime.feeds.test_edge import page_of

pytestmark = pytest.mark.full

CHANNELS = ("news.a", "news.b", "news.c")
BURST, PAUSE_S = 6, 0.01  # of each publisher
UNANSWERED_MAX = 2000
MESSAGES_MAX = 500_000


class Publisher:
    def __init__(self, name):
        self.name = name
        self.acknowledged, self.errors = set(), {}
        self.longest_s = 0.0
        self.is_stopping = False
        self._unanswered = deque()

    async def run(self, edge):
        loop = asyncio.get_running_loop()
        reader, writer = await asyncio.open_connection("127.0.0.1", edge.resp_port)
        reading = asyncio.create_task(self._read(reader))
        try:
            for first in range(0, MESSAGES_MAX, BURST):
                if self.is_stopping or reading.done():
                    break
                for number in range(first, first + BURST) if len(self._unanswered) < UNANSWERED_MAX else ():
                    self._unanswered.append((f"{self.name}-{number}", loop.time()))
                    writer.write(f"PUBLISH {CHANNELS[number % len(CHANNELS)]} {self.name}-{number}\r\n".encode())
                await asyncio.wait([reading], timeout=PAUSE_S)
            await until(lambda: reading.done() or not self._unanswered, "all publishes are answered")
            assert not reading.done(), f"publisher {self.name} was disconnected: {reading.exception()!r}"
        finally:
            reading.cancel()
            writer.close()

    async def _read(self, reader):
        while True:
            reply = await reader.readuntil(b"\r\n")
            payload, sent_at = self._unanswered.popleft()
            self.longest_s = max(self.longest_s, asyncio.get_running_loop().time() - sent_at)
            if reply.startswith(b":"):
                self.acknowledged.add(payload)
            else:
                self.errors[payload] = reply.decode().strip()


async def hear_redis(edge, command, heard, subscribed):
    reader, writer = await asyncio.open_connection("127.0.0.1", edge.resp_port)
    parser = hiredis.Reader(encoding="utf-8")
    try:
        writer.write(f"{command}\r\nPING\r\n".encode())
        while data := await reader.read(1 << 16):
            parser.feed(data)
            while (push := parser.gets()) is not False:
                if push[0] in ("message", "pmessage"):
                    heard[push[-2]].append(push[-1])
                elif push[0] == "pong":
                    subscribed.set()
        raise AssertionError(f"{command}: disconnected")
    finally:
        writer.close()


async def hear_page(edge, _, heard, subscribed):
    async with page_of(edge) as page:
        await page.recv()
        for channel in CHANNELS:
            await page.send(json.dumps({"event": "pusher:subscribe", "data": {"channel": channel}}))
        for _ in CHANNELS:
            assert "subscription_succeeded" in await page.recv()
        subscribed.set()
        while True:
            event = json.loads(await page.recv())
            if event["event"] == "pusher:ping":
                await page.send('{"event": "pusher:pong", "data": {}}')
            else:
                assert event["event"] == "message", event
                heard[event["channel"]].append(event["data"])


@asynccontextmanager
async def under_load(cluster, edges, publishing_at=None):
    """Yields the publishers, and checks everything when the block ends."""
    kinds = ((hear_redis, f"SUBSCRIBE {' '.join(CHANNELS)}"), (hear_redis, "PSUBSCRIBE news.*"), (hear_page, "page"))
    heard, listening = {}, []
    async with asyncio.TaskGroup() as tasks:
        for edge in edges:
            for hear, command in kinds:
                found = heard[edge.id, command] = {channel: [] for channel in CHANNELS}
                listening.append(tasks.create_task(hear(edge, command, found, subscribed := asyncio.Event())))
                await asyncio.wait_for(subscribed.wait(), deadline(READY_S))
        publishers = {Publisher(f"p{edge.id}"): edge for edge in publishing_at or edges}
        running = [tasks.create_task(publisher.run(edge)) for publisher, edge in publishers.items()]
        await flowing(publishers)
        yield publishers
        for publisher in publishers:
            publisher.is_stopping = True
        await asyncio.wait(running)
        history = await history_of(cluster)
        lasts = [(channel, payloads[-1:]) for channel, payloads in history.items()]
        await until(lambda: all(each[name][-1:] == last for each in heard.values() for name, last in lasts), "all came")
        for task in listening:
            task.cancel()
    for subscriber, found in heard.items():
        assert found == history, subscriber
    check_effects(publishers, history)


async def flowing(publishers, count=100):
    wanted = {publisher: len(publisher.acknowledged) + count for publisher in publishers}
    await until(lambda: all(len(each.acknowledged) >= wanted[each] for each in wanted), "publishes are acknowledged")


async def history_of(cluster):
    """It ends with a mark, behind all that may still have been on its way."""
    async with redis.asyncio.Redis(host="127.0.0.1", port=cluster.nodes[0].resp_port) as client:
        for channel in CHANNELS:
            await client.publish(channel, f"end-{channel}")
        histories = {name: await client.execute_command("XRANGE", name, "-", "+", "CHANNEL") for name in CHANNELS}
        return {name: [fields[b"message"].decode() for _, fields in history] for name, history in histories.items()}


def check_effects(publishers, history):
    effects = Counter(payload for payloads in history.values() for payload in payloads[:-1])
    assert set(effects.values()) == {1}
    for publisher in publishers:
        assert publisher.acknowledged <= effects.keys()
        refused = {payload for payload, error in publisher.errors.items() if "retry is safe" in error}
        assert not refused & effects.keys()
        for payloads in history.values():
            numbers = [int(each.partition("-")[2]) for each in payloads if each.startswith(f"{publisher.name}-")]
            assert numbers == sorted(numbers)
        errors = dict(Counter(publisher.errors.values()))
        print(f"{len(publisher.acknowledged)} acknowledged, the slowest in {publisher.longest_s:.2f} s; {errors=}")


@pytest.mark.timeout(600)
async def test_clients_of_edges_notice_no_kill_of_a_home(is_long, tmp_path):
    kills, errors = 20 if is_long else 3, {"leaders": [], "followers": []}
    async with with_edges(tmp_path, edges=2, shards=2) as (cluster, edges), under_load(cluster, edges) as publishers:
        for kill in range(kills):
            home = await current_home(cluster, edges[kill % len(edges)])
            before = sum(len(each.errors) for each in publishers)
            leads = any(shard["leader"] == home.id for shard in (await home.status())["shards"])
            await home.kill()
            await flowing(publishers)
            errors["leaders" if leads else "followers"].append(sum(len(each.errors) for each in publishers) - before)
            await home.start()
            await cluster.wait_ready()
    print(f"errors at each kill of a home: {errors}")


async def test_edges_leave_a_home_that_stops_or_stalls_and_a_paused_edge_catches_up(is_long, tmp_path):
    async with with_edges(tmp_path, edges=2) as (cluster, edges), under_load(cluster, edges, edges[:1]) as publishers:
        edges[1].pause()
        await flowing(publishers, 10_000 if is_long else 300)  # so long that its home gives it up
        edges[1].resume()
        home = await current_home(cluster, edges[0])
        home.process.terminate()
        await home.wait_says("an edge disconnected", len(home.log_text()))
        assert not any(publisher.errors for publisher in publishers)
        assert await home.wait_exit() == 0
        await home.start()
        await cluster.wait_ready()
        if is_long:
            home = await current_home(cluster, edges[0])
            home.pause()
            await flowing(publishers)
            home.resume()
            await cluster.wait_ready()


@pytest.mark.long
@pytest.mark.timeout(120)
async def test_presence_outlives_a_home_and_ends_with_its_edge(tmp_path):
    told = []
    async with AsyncExitStack() as stack:
        url = await stack.enter_async_context(backend(told))
        cluster, edges = await stack.enter_async_context(with_edges(tmp_path, edges=2, config=CONFIG % url))
        ann, _ = await stack.enter_async_context(joined(edges[0], "ann"))
        await stack.enter_async_context(joined(edges[1], "bob"))
        assert (await next_event(ann))[1]["user_id"] == "bob"
        await (await current_home(cluster, edges[0])).kill()
        await edges[1].kill()
        async with within(2 * READY_S):
            assert await next_event(ann) == ("member_removed", {"user_id": "bob"})
        await edges[0].wait_ready()
        async with joined(edges[0], "cleo") as (_, seen):
            assert seen == ["ann", "cleo"]
            expected = [("member_added", "ann"), ("member_added", "bob"), ("member_removed", "bob")]
            await until(lambda: told == [*expected, ("member_added", "cleo")], "the webhook has all")

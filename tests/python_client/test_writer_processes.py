"""Writers in real processes that are killed, block their loop or fork, at a node, a worker and an edge."""

import asyncio
import json
import os
import re
import signal
import sys
from contextlib import AsyncExitStack, asynccontextmanager, closing, suppress

import pytest

import riverbus
from riverbus import StreamFailed, StreamTaken
from tests.kit.cluster import running
from tests.kit.deadlines import deadline, within
from tests.kit.edges import with_edges
from tests.kit.plugin import variation
from tests.kit.waiting import until
from tests.python_client.test_streams import payloads
from tests.python_client.test_writer import answer_with, fail_after, shown

pytestmark = [pytest.mark.full, pytest.mark.timeout(90)]

CONFIG = """
[[app]]
id = "1"
key = "app-key"
secret = "app-secret"
stream_prefix = "stream:"
webhooks = [{ url = "%s", events = ["stream_*"] }]
"""
BLOCKING = """
async def main():
    async with riverbus.connect(url, wait=True) as bus, contextlib.AsyncExitStack() as stack:
        for name in names:
            answer = await stack.enter_async_context(bus.stream(name).writer(lease=float(lease)))
            await answer.write("Hel")
        print("ready", flush=True)
        sys.stdin.read()

asyncio.run(main())
"""
FORKING = """
bus = riverbus.sync.connect(url, wait=True)
with bus.stream("parent").writer(lease=float(lease)):
    if os.fork() == 0:
        with bus.stream("child").writer(lease=float(lease)) as answer:
            print("ready", flush=True)
            sys.stdin.read()
            answer.append("alive")
    else:
        os.wait()
"""


@asynccontextmanager
async def job(text, url, lease, *names):
    """Runs a program that has taken its streams, and that completes them when its input ends."""
    text = f"import asyncio, contextlib, os, sys, riverbus\nurl, lease, *names = sys.argv[1:]\n{text}"
    pipes = dict.fromkeys(("stdin", "stdout"), asyncio.subprocess.PIPE)
    process = await asyncio.create_subprocess_exec(sys.executable, "-c", text, url, str(lease), *names, **pipes)
    try:
        assert await process.stdout.readline() == b"ready\n"
        yield process
    finally:
        process.stdin.close()
        await process.communicate()


@asynccontextmanager
async def webhook(events):
    async def serve(reader, writer):
        with closing(writer), suppress(asyncio.IncompleteReadError, ConnectionError):
            while head := await reader.readuntil(b"\r\n\r\n"):
                body = await reader.readexactly(int(re.search(rb"(?i)content-length: (\d+)", head)[1]))
                for event in json.loads(body)["events"]:
                    events[event["stream"]] = event["name"], event["attempt"], event["messages"]
                writer.write(b"HTTP/1.1 200 OK\r\ncontent-length: 0\r\n\r\n")

    async with await asyncio.start_server(serve, "127.0.0.1", 0) as server:
        yield f"http://127.0.0.1:{server.sockets[0].getsockname()[1]}/"


@asynccontextmanager
async def front_of(kind, path, config):
    if kind == "edge":
        async with with_edges(path, nodes=1, shards=3, config=config) as (_, [edge]):
            yield f"redis://127.0.0.1:{edge.resp_port}"
    else:
        async with running(path, count=1, shards=3, config=config, workers=int(kind == "worker")) as cluster:
            yield cluster.url


@pytest.mark.parametrize("kind", ["node", variation("worker"), "edge"])
async def test_dead_writers_are_abandoned_and_repeated_while_a_blocked_one_keeps_its_streams(tmp_path, kind):
    events, lease = {}, deadline(2)
    async with within(60), AsyncExitStack() as stack:
        config = CONFIG % await stack.enter_async_context(webhook(events))
        url = await stack.enter_async_context(front_of(kind, tmp_path, config))
        bus = await stack.enter_async_context(riverbus.connect(url, deadline=deadline(10), wait=True))
        async with job(BLOCKING, url, lease, *"abcdef") as blocked:
            async with job(BLOCKING, url, 600, "killed") as killed:
                page = asyncio.create_task(shown(bus.stream("killed")))
                killed.kill()
            with pytest.raises(StreamTaken):
                await answer_with(bus.stream("killed"), ["Hel", "lo"])
            await answer_with(bus.stream("killed"), ["Hel", "lo"], again="restart")
            assert await page == ["Hel", "lo"]

            async with job(BLOCKING, url, lease, "ended") as ended:
                ended.send_signal(signal.SIGTERM)
            with pytest.raises(StreamFailed, match="abandoned"):
                await payloads(bus.stream("ended"))
            assert (await answer_with(bus.stream("ended"), ["lo"], again="continue")).earlier == ["Hel"]
            assert await payloads(bus.stream("ended")) == ["Hel", "lo"]
        assert blocked.returncode == 0
        assert {await bus.stream(name).how_ended() for name in "abcdef"} == {"complete"}

        async with bus.stream("stopped").writer() as answer:
            await bus.stream("stopped").stop()
            assert await answer.wait_stopped()
        await until(lambda: len(events) >= 2, "the webhook has both ends")
        assert events == {"ended": ("stream_abandoned", 1, 1), "stopped": ("stream_stopped", 1, 0)}


async def test_only_a_webhook_that_names_them_gets_the_writers_own_ends(tmp_path):
    named, of_all = {}, {}
    async with within(60), webhook(named) as first, webhook(of_all) as second:
        events = f'["stream_complete", "stream_failed"] }}, {{ url = "{second}"'
        config = (CONFIG % first).replace('["stream_*"]', events)
        async with front_of("worker", tmp_path, config) as url, riverbus.connect(url, wait=True) as bus:
            with pytest.raises(TypeError):
                await answer_with(bus.stream("{a}retried"), [object()], retry_within=600)
            await answer_with(bus.stream("{a}whole"), [1, 2])
            await fail_after(bus.stream("{a}broken"), [1])
            await bus.stream("{a}retried").stop()
            await until(lambda: len(named) >= 2 and "{a}retried" in of_all, "both webhooks have their events")
    assert named == {"{a}whole": ("stream_complete", 1, 2), "{a}broken": ("stream_failed", 1, 1)}
    assert of_all == {"{a}retried": ("stream_stopped", 1, 0)}


async def test_a_forked_child_renews_its_own_lease_and_not_its_parents(tmp_path):
    async with within(60), running(tmp_path, count=1) as cluster, cluster.connect() as bus:
        async with job(FORKING, cluster.url, deadline(2)) as parent:
            child_input = os.dup(parent.stdin.get_extra_info("pipe").fileno())  # it outlives the parent
            with os.fdopen(child_input, "wb"):
                parent.kill()
                with pytest.raises(StreamFailed, match="abandoned"):
                    await payloads(bus.stream("parent"))
        assert await payloads(bus.stream("child")) == ["alive"]


@pytest.mark.variation
async def test_renewals_leave_a_node_that_hangs(tmp_path):
    async with within(80), with_edges(tmp_path, nodes=1, edges=2) as (cluster, edges), cluster.connect() as bus:
        url, lease = "redis://" + ",".join(f"127.0.0.1:{edge.resp_port}" for edge in edges), deadline(3)
        async with job(BLOCKING, url, lease, "a"):
            for edge in edges:
                edge.pause()
                clock = bus.stream(f"lapses/{edge.id}")
                await bus.execute("BUS.TAKE", clock.key, "writer", "unrenewed", "LEASE", int(1200 * lease))
                with pytest.raises(StreamFailed):
                    await payloads(clock)
                edge.resume()
                await edge.wait_ready()
        assert await payloads(bus.stream("a")) == ["Hel"]

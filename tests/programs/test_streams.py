"""The official clients of Durable Streams, unmodified, and writeStream, behind the manual's HAProxy, while nodes die.

First the node that serves them dies, with appends that the leader goes on to commit. Their answers are lost, so each
program sends them again. Then the leader dies. The scenarios also print `attempts`: how often each number was sent.
"""

import asyncio
from collections import Counter
from contextlib import AsyncExitStack, suppress

import httpx2
import pytest
import pytest_asyncio

from tests.kit.cluster import running
from tests.kit.deadlines import deadline
from tests.kit.haproxy import HAPROXY
from tests.kit.js import PACKAGE
from tests.kit.proxies import HTTP_SAMPLES, http_proxy
from tests.kit.waiting import keep_up, until
from tests.programs.scenario import CLIENTS, HERE, PATIENCE_S, node_script, started

NODE, PYTHON = CLIENTS / "node", CLIENTS / "bin/python"
SECRET = "the-secret-of-this-app-and-of-this-test-only"
APP = f'[[app]]\nid = "1"\nkey = "key"\nsecret = "{SECRET}"\n'
FROZEN_S = 0.4  # some of the programs' pauses between two writes

pytestmark = [
    pytest.mark.needs("node", NODE / "node_modules/@durable-streams", PYTHON, HAPROXY),
    pytest.mark.timeout(600),
]


async def is_ready(address):
    async with httpx2.AsyncClient() as client:
        with suppress(httpx2.TransportError):
            return (await client.get(f"http://{address}/ready")).is_success
    return False


async def progress(scenarios):
    await asyncio.gather(*(each.progress() for each in scenarios.values()))


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def scenarios(tmp_path_factory):
    path = tmp_path_factory.mktemp("streams")
    commands = {
        "javascript": node_script("durable_streams.mjs", NODE),
        "write-stream": node_script("write_stream.mjs", NODE),
        "python": (PYTHON, HERE / "streams_client.py"),
        "ai-sdk": node_script("ai_sdk.mjs", NODE),
    }
    async with running(path, config=APP) as cluster, AsyncExitStack() as stack:
        leader = await cluster.busiest_leader()
        serving, other = (node for node in cluster.nodes if node is not leader)
        ports = [node.http_port for node in (serving, other, leader)]
        sample = HTTP_SAMPLES["haproxy"].edited("balance leastconn", "balance first")
        address = (await stack.enter_async_context(http_proxy(sample, path, ports))).address
        await until(lambda: is_ready(address), "HAProxy answers")
        given = {"streams": f"http://{address}/streams/key", "secret": SECRET, "package": PACKAGE.as_uri()}
        by_name = {
            name: await stack.enter_async_context(started(command, name, given, path))
            for name, command in commands.items()
        }
        await progress(by_name)
        leader.pause()
        await keep_up("the freeze", FROZEN_S)
        await serving.kill()
        leader.resume()
        await serving.start()
        await progress(by_name)
        await cluster.wait_ready(PATIENCE_S)
        await (await cluster.busiest_leader()).kill()
        await progress(by_name)
        for each in by_name.values():
            each.process.stdin.close()
        await asyncio.wait(
            [asyncio.create_task(each.process.wait()) for each in by_name.values()], timeout=deadline(PATIENCE_S)
        )
    return by_name


def outcome(scenario):
    """What was acknowledged, what each reader got, and the attempts."""
    assert scenario.process.returncode == 0, scenario.output.read_text()[-6000:]
    acknowledged, [found], [attempts] = map(scenario.printed, ("acknowledged", "found", "attempts"))
    assert acknowledged == list(range(len(attempts))), "a write failed"
    return acknowledged, found, attempts


@pytest.mark.parametrize("name", ["javascript", "python", "write-stream"])
def test_every_message_arrives_once_and_in_order(scenarios, name):
    acknowledged, found, _ = outcome(scenarios[name])
    assert found == {"sse": acknowledged, "long-poll": acknowledged}


def test_an_answer_of_the_ai_sdk_is_whole_and_repeats_only_what_its_transport_sent_again(scenarios):
    acknowledged, found, attempts = outcome(scenarios["ai-sdk"])
    shown = Counter(found["live"])
    assert list(shown) == acknowledged
    assert [number for number, count in shown.items() if count > attempts[number]] == []

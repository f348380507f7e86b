"""Other people's programs, unmodified, lose nothing that was acknowledged while each of three nodes is killed in turn.

Their scenarios (scenario.py) share a cluster. Each must make progress while a node is down, however slowly.
"""

import asyncio
from contextlib import AsyncExitStack

import pytest
import pytest_asyncio

from benchmarks import peers
from benchmarks.harness import PEERS
from tests.docs.guides import block
from tests.kit.cluster import running
from tests.kit.deadlines import deadline
from tests.kit.haproxy import HAPROXY, haproxy
from tests.kit.programs import need
from tests.programs.scenario import CLIENTS, HERE, NODE, PATIENCE_S, node_script, started

SCRIPTS = {
    "channels_redis": "channel_layer.py",
    "colyseus": "colyseus.mjs",
    "moleculer": "moleculer.mjs",
    "assistant-stream": "assistant_stream.mjs",
    "bull": "bull.mjs",
    "bullmq": "bull.mjs",
}
ALL_SCRIPTS = SCRIPTS | {"centrifugo": "centrifugo.mjs"}  # only `make test-variations` spends minutes on its build
SETUPS = {
    "proxy": ("proxy", 1, SCRIPTS),
    "proxy-all": ("proxy", 1, ALL_SCRIPTS),
    "sentinel-all": ("sentinel", 1, ALL_SCRIPTS),
    "shards-all": ("sentinel", 4, ALL_SCRIPTS),
}
CASES = [
    pytest.param(setup, name, marks=() if scripts is SCRIPTS else pytest.mark.variation)
    for setup, (_, _, scripts) in SETUPS.items()
    for name in scripts
]
CHANNELS = {
    "without_namespace": {"history_size": 10_000, "history_ttl": "1h", "force_recovery": True, "presence": True}
}

pytestmark = [
    pytest.mark.needs("node", NODE / "node_modules", HAPROXY),
    pytest.mark.timeout(600),
]


def command_of(script):
    return (CLIENTS / "bin/python", HERE / script) if script.endswith(".py") else node_script(script)


async def kill_each(nodes, scenarios):
    for node in nodes:
        await asyncio.gather(*(each.progress() for each in scenarios))
        await node.kill()
        await asyncio.gather(*(each.progress() for each in scenarios))
        if node is not nodes[-1]:
            await node.start()
            await node.wait_ready(PATIENCE_S)
    for each in scenarios:
        assert each.process.returncode != 0, "its writes ran out before the last node was killed"
        each.process.stdin.close()
    await asyncio.wait([asyncio.create_task(each.process.wait()) for each in scenarios], timeout=deadline(PATIENCE_S))
    await nodes[-1].start()


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def scenarios(request, tmp_path_factory):
    """The proxy leads to a follower, whose clients see the leader die first, and then their own node."""
    (route, shards, scripts), path = SETUPS[request.param], tmp_path_factory.mktemp("programs")
    async with running(path, shards=shards, config="") as cluster, AsyncExitStack() as stack:
        leader = await cluster.busiest_leader()
        followers = [node for node in cluster.nodes if node is not leader]
        if route == "proxy":
            given = {"port": await stack.enter_async_context(haproxy(path, [*followers, leader], "first"))}
            address = f"redis://127.0.0.1:{given['port']}"
        else:
            given = {"sentinels": [node.resp_port for node in cluster.nodes]}
            nodes = "{}?addr={}&addr={}".format(*(f"127.0.0.1:{port}" for port in given["sentinels"]))
            address = f"redis+sentinel://{nodes}&sentinel_master_name=mymaster"
            if shards > 1:
                address = f"redis+cluster://{nodes}"  # only then has Centrifugo hash tags
        given["layer_sample"] = block("redis-clients", "CHANNEL_LAYERS")
        if "centrifugo" in scripts:
            need(PEERS / "centrifugo")
            given["centrifugo"] = [stack.enter_context(peers.centrifugo(address, CHANNELS)).pages for _ in range(2)]
        by_name = {
            name: await stack.enter_async_context(started(command_of(script), name, given, path))
            for name, script in scripts.items()
        }
        await kill_each([leader, *followers], by_name.values())
        await cluster.wait_ready(PATIENCE_S)
        await stack.aclose()
        await cluster.wait_converged(PATIENCE_S)
    return by_name


@pytest.mark.parametrize(("scenarios", "name"), CASES, indirect=["scenarios"], scope="module")
def test_nothing_acknowledged_is_lost(scenarios, name):
    scenario = scenarios[name]
    assert scenario.process.returncode == 0, scenario.output.read_text()[-6000:]
    acknowledged, [found] = set(scenario.printed("acknowledged")), scenario.printed("found")
    assert found
    for place, numbers in found.items():
        assert acknowledged - set(numbers) == set(), f"lost from {place}"

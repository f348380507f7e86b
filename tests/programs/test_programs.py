"""Other people's programs, unmodified, lose nothing that was acknowledged while each of three nodes is killed in turn.

A scenario drives one program, and gets the addresses as JSON. It writes numbers until its input ends, and prints
`acknowledged N` for each. Then it prints `found` and the numbers that it finds in each place, and makes its own checks.
All scenarios share a cluster. Each must make progress while a node is down; nothing depends on how fast.
"""

import asyncio
import json
import shutil
from contextlib import AsyncExitStack, asynccontextmanager
from pathlib import Path

import pytest
import pytest_asyncio

from benchmarks import peers
from benchmarks.harness import PEERS
from tests.kit.cluster import die_with_parent, running, until
from tests.kit.haproxy import HAPROXY, haproxy

HERE = Path(__file__).parent
CLIENTS = HERE.parents[1] / ".venv-clients"
NODE = CLIENTS / "programs"
PATIENCE_S = 150
WRITES = 8  # of each program, between two events
COMMANDS = {
    "channels_redis": (CLIENTS / "bin/python", HERE / "channel_layer.py"),
    "centrifugo": ("node", NODE / "centrifugo.mjs"),
    "colyseus": ("node", NODE / "colyseus.mjs"),
    "moleculer": ("node", NODE / "moleculer.mjs"),
    "assistant-stream": ("node", NODE / "assistant_stream.mjs"),
    "bull": ("node", NODE / "bull.mjs"),
    "bullmq": ("node", NODE / "bull.mjs"),
}
CHANNELS = {
    "without_namespace": {"history_size": 10_000, "history_ttl": "1h", "force_recovery": True, "presence": True}
}

pytestmark = [
    pytest.mark.needs("node", NODE / "node_modules", PEERS / "centrifugo", HAPROXY),
    pytest.mark.timeout(600),
]


class Scenario:
    def __init__(self, process, output):
        self.process, self.output = process, output

    def printed(self, word):
        lines = self.output.read_text().split("\n")[:-1]
        return [json.loads(line.removeprefix(word)) for line in lines if line.startswith(word)]

    async def progress(self):
        """Waits for more acknowledgements. One that has ended fails its own test only."""
        wanted = len(self.printed("acknowledged")) + WRITES
        await until(
            lambda: self.process.returncode is not None or len(self.printed("acknowledged")) >= wanted,
            f"progress in {self.output}",
            PATIENCE_S,
        )


@asynccontextmanager
async def started(name, given, path):
    with (path / f"{name}.log").open("ab") as output:
        process = await asyncio.create_subprocess_exec(
            *(*COMMANDS[name], json.dumps(given | {"name": name})),
            stdin=asyncio.subprocess.PIPE,
            stdout=output,
            stderr=output,
            preexec_fn=die_with_parent,
        )
    scenario = Scenario(process, Path(output.name))
    try:
        yield scenario
    finally:
        if process.returncode is None:
            process.kill()
            await process.wait()
            print(f"--- {name} did not end ---\n{scenario.output.read_text()[-2000:]}")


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
    await asyncio.wait([asyncio.create_task(each.process.wait()) for each in scenarios], timeout=PATIENCE_S)
    await nodes[-1].start()


@pytest_asyncio.fixture(
    scope="module",
    loop_scope="module",
    params=[("proxy", 1), ("sentinel", 1), ("sentinel", 4)],
    ids=["proxy", "sentinel", "shards"],
)
async def scenarios(request, tmp_path_factory):
    """The proxy leads to a follower, whose clients see the leader die first, and then their own node."""
    (route, shards), path = request.param, tmp_path_factory.mktemp("programs")
    for script in HERE.glob("node/*.mjs"):
        shutil.copy(script, NODE)  # Node.js looks for modules beside the file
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
        given["centrifugo"] = [stack.enter_context(peers.centrifugo(address, CHANNELS)).pages for _ in range(2)]
        by_name = {name: await stack.enter_async_context(started(name, given, path)) for name in COMMANDS}
        await kill_each([leader, *followers], by_name.values())
        await cluster.wait_ready(PATIENCE_S)
        await stack.aclose()
        await cluster.wait_converged(PATIENCE_S)
    return by_name


@pytest.mark.parametrize("name", COMMANDS)
def test_nothing_acknowledged_is_lost(scenarios, name):
    scenario = scenarios[name]
    assert scenario.process.returncode == 0, scenario.output.read_text()[-6000:]
    acknowledged, [found] = set(scenario.printed("acknowledged")), scenario.printed("found")
    assert found
    for place, numbers in found.items():
        assert acknowledged - set(numbers) == set(), f"lost from {place}"

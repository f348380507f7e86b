"""The manual's redis-py clients outlast a wait beyond redis-py's default timeout. Only addresses are changed."""

import asyncio

import pytest

from tests.docs.guides import block
from tests.docs.test_snippets import put_right
from tests.kit.cluster import running
from tests.programs.scenario import CLIENTS

# The layer and the subscriber are idle while the other clients wait for jobs.
PROGRAM = """
import asyncio, threading
from channels_redis.core import RedisChannelLayer

def work():
    bus.xgroup_create("jobs", "mailers", mkstream=True)
    for command in {commands!r}:
        assert not bus.execute_command(*command.split())
    exec({worker!r}, globals())
    assert not jobs

async def main():
    heard = []
    listener = threading.Thread(target=exec, args=({subscriber!r}, {{"print": heard.append}}), daemon=True)
    listener.start()
    layers = [RedisChannelLayer([host], prefix=str(number)) for number, host in enumerate((sentinels, proxy))]
    receiving = [asyncio.create_task(layer.receive("idle")) for layer in layers]
    await asyncio.to_thread(work)
    for layer in layers:
        await layer.send("idle", {{"type": "late"}})
    assert await asyncio.gather(*receiving) == [{{"type": "late"}}] * 2
    assert heard and listener.is_alive()

asyncio.run(main())
"""


@pytest.mark.needs(CLIENTS / "bin/python")
async def test_idle_clients_and_blocking_commands_do_not_time_out(tmp_path):
    lines = block("keys-and-streams", "XREADGROUP").splitlines() + block("collections", "BLMOVE").splitlines()
    client = block("redis-clients", "pubsub.get_message").partition("pubsub = ")[0]
    program = PROGRAM.format(
        commands=[line for line in lines if line.startswith(("XREADGROUP", "BLMOVE"))],
        worker=block("redis-clients", "xreadgroup"),
        subscriber=block("durable-subscriptions", "pubsub.listen").replace("billing", "other"),
    )
    async with running(tmp_path, count=1, config="") as cluster:
        text = put_right(client + block("redis-clients", "CHANNEL_LAYERS") + program, cluster.nodes[0].resp_port)
        process = await asyncio.create_subprocess_exec(
            CLIENTS / "bin/python", "-c", text, stderr=asyncio.subprocess.PIPE
        )
        _, errors = await process.communicate()
    assert process.returncode == 0, errors.decode()

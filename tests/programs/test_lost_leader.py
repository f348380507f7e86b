"""Some job queues take an error of Redis as fatal. At a follower, a lost leader must only be a pause for them all."""

import asyncio
from contextlib import AsyncExitStack

import pytest

from tests.kit.cluster import running
from tests.kit.plugin import variation
from tests.programs.scenario import ASYNQ, HERE, NODE, PATIENCE_S, QUEUES_PYTHON, node_script, started

AWAY_S = 2.5

pytestmark = pytest.mark.needs("node", NODE / "node_modules", QUEUES_PYTHON, ASYNQ)


@pytest.mark.parametrize("fault", ["frozen", variation("killed")])
async def test_job_queues_do_each_job_once_and_see_no_error(tmp_path, fault):
    commands = dict.fromkeys(("celery", "rq", "arq", "dramatiq"), (QUEUES_PYTHON, HERE / "job_queues.py"))
    commands |= dict.fromkeys(("bull", "bullmq"), node_script("bull.mjs")) | {"asynq": (ASYNQ,)}
    async with running(tmp_path, config="") as cluster, AsyncExitStack() as stack:
        leader = await cluster.busiest_leader()
        given = {"port": next(node for node in cluster.nodes if node is not leader).resp_port}
        queues = [
            await stack.enter_async_context(started(command, name, given, tmp_path))
            for name, command in commands.items()
        ]
        await asyncio.gather(*(each.progress() for each in queues))
        leader.pause() if fault == "frozen" else await leader.kill()
        await asyncio.gather(asyncio.sleep(AWAY_S), *(each.progress() for each in queues))
        leader.resume() if fault == "frozen" else await leader.start()
        await asyncio.gather(*(each.progress() for each in queues))
        for each in queues:
            each.process.stdin.close()
        await asyncio.wait([asyncio.create_task(each.process.wait()) for each in queues], timeout=PATIENCE_S)
    for each in queues:
        output = each.output.read_text()
        assert each.process.returncode == 0, output[-6000:]
        [[done]] = [found.values() for found in each.printed("found")]
        assert sorted(done) == each.printed("acknowledged")
        assert not any(word in output for word in ("CLUSTERDOWN", "UNKNOWN", "Traceback")), output[-6000:]

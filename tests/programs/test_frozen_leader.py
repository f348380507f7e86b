"""Celery, RQ and arq take an error of Redis as fatal. At a follower, a frozen leader must only be a pause for them."""

import asyncio
from contextlib import AsyncExitStack

import pytest

from tests.kit.cluster import running
from tests.programs.scenario import CLIENTS, HERE, PATIENCE_S, started

PYTHON = CLIENTS / "queues/bin/python"
FROZEN_S = 2.5

pytestmark = pytest.mark.needs(PYTHON)


async def test_job_queues_do_each_job_once_and_see_no_error(tmp_path):
    async with running(tmp_path, config="") as cluster, AsyncExitStack() as stack:
        leader = await cluster.busiest_leader()
        given = {"port": next(node for node in cluster.nodes if node is not leader).resp_port}
        queues = [
            await stack.enter_async_context(started((PYTHON, HERE / "job_queues.py"), name, given, tmp_path))
            for name in ("celery", "rq", "arq")
        ]
        await asyncio.gather(*(each.progress() for each in queues))
        leader.pause()
        await asyncio.gather(asyncio.sleep(FROZEN_S), *(each.progress() for each in queues))
        leader.resume()
        await asyncio.gather(*(each.progress() for each in queues))
        for each in queues:
            each.process.stdin.close()
        await asyncio.wait([asyncio.create_task(each.process.wait()) for each in queues], timeout=PATIENCE_S)
    for each in queues:
        output = each.output.read_text()
        assert each.process.returncode == 0, output[-6000:]
        assert each.printed("found") == [{"done": each.printed("acknowledged")}]
        assert not any(word in output for word in ("CLUSTERDOWN", "UNKNOWN", "Traceback")), output[-6000:]

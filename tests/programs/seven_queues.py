"""Runs seven job queues at one node while a test disturbs the cluster."""

import asyncio
from contextlib import AsyncExitStack, asynccontextmanager

import pytest

from tests.kit.deadlines import deadline
from tests.programs.scenario import ASYNQ, CLIENTS, HERE, NODE, PATIENCE_S, QUEUES_PYTHON, node_script, started

ARQ = CLIENTS / "arq"
needs_queues = pytest.mark.needs("node", NODE / "node_modules", QUEUES_PYTHON, ARQ, ASYNQ)


@asynccontextmanager
async def working_queues(node, path):
    """Yields a function that waits for progress of all. In the end each has done every job once, and seen no error."""
    commands = dict.fromkeys(("celery", "rq", "dramatiq"), (QUEUES_PYTHON, HERE / "job_queues.py"))
    commands["arq"] = ("env", f"PYTHONPATH={ARQ}", *commands["rq"])
    commands |= dict.fromkeys(("bull", "bullmq"), node_script("bull.mjs")) | {"asynq": (ASYNQ,)}
    path.mkdir(exist_ok=True)
    async with AsyncExitStack() as stack:
        queues = [
            await stack.enter_async_context(started(command, name, {"port": node.resp_port}, path))
            for name, command in commands.items()
        ]

        async def progress():
            await asyncio.gather(*(each.progress() for each in queues))

        await progress()
        yield progress
        await progress()
        for each in queues:
            each.process.stdin.close()
        await asyncio.wait([asyncio.create_task(each.process.wait()) for each in queues], timeout=deadline(PATIENCE_S))
    for each in queues:
        output = each.output.read_text()
        assert each.process.returncode == 0, output[-6000:]
        [[done]] = [found.values() for found in each.printed("found")]
        assert sorted(done) == each.printed("acknowledged")
        assert not any(word in output for word in ("CLUSTERDOWN", "UNKNOWN", "Traceback")), output[-6000:]

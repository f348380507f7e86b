"""The scenario of streaq, with its worker. scenario.py describes its input and output.

Nothing here retries or catches an error. Each number passes a task and one that depends on it. A cron job runs
beside them.
"""

import asyncio
import json
import signal
import sys

import anyio
from streaq import Worker

JOBS_MAX = 3000
PAUSE_S = 0.1
PATIENCE_S = 120
worker = Worker(redis_url=f"redis://127.0.0.1:{json.loads(sys.argv[1])['port']}")
done = []
has_ticked = asyncio.Event()


@worker.task
async def negate(number):
    return -number


@worker.task
async def record(negated):
    done.append(-negated)


@worker.cron("* * * * * * *")
async def tick():
    has_ticked.set()


async def main():
    ended = asyncio.create_task(asyncio.to_thread(sys.stdin.read))
    async with anyio.create_task_group() as tasks:
        await tasks.start(worker.run_async)
        for number in range(JOBS_MAX):
            task = await negate.enqueue(number).then(record)
            assert (await task.result(timeout=PATIENCE_S)).success
            print("acknowledged", number, flush=True)
            await asyncio.wait([ended], timeout=PAUSE_S)
            if ended.done():
                break
        has_ticked.clear()  # The cron job must still run under the new leader.
        await asyncio.wait_for(has_ticked.wait(), PATIENCE_S)
        # Cancelling the worker would close its connections while it stores the cron job's result.
        signal.raise_signal(signal.SIGTERM)
    print("found", json.dumps({"done": done}), flush=True)


asyncio.run(main())

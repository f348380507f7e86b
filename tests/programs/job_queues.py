"""The scenario of Celery, RQ, arq or Dramatiq, with its worker. scenario.py describes its input and output.

Nothing here retries or catches an error, and the worker must live to the end. A job adds its number to a list.
"""

import asyncio
import json
import os
import subprocess
import sys
from pathlib import Path

import celery
import dramatiq
import redis
import rq
from dramatiq.brokers.redis import RedisBroker
from redis.backoff import NoBackoff
from redis.retry import Retry

JOBS_MAX = 3000
PAUSE_S = 0.1
PATIENCE_S = 120
if __name__ == "__main__":
    os.environ["GIVEN"] = sys.argv[1]  # for the worker, which imports this module
GIVEN = json.loads(os.environ["GIVEN"])
NAME, URL = GIVEN["name"], f"redis://127.0.0.1:{GIVEN['port']}"
DONE = f"done by {NAME}"
client = redis.Redis.from_url(URL, retry=Retry(NoBackoff(), 0))
app = celery.Celery("job_queues", broker=URL, backend=URL)


def job(number):
    client.rpush(DONE, number)


celery_job = app.task(job, name="job")
dramatiq.set_broker(RedisBroker(url=URL))
dramatiq_job = dramatiq.actor(job)


async def arq_job(_, number):
    job(number)


if NAME == "arq":  # the other queues run without its folder (with_redis_5/requirements.txt)
    import arq

    class ArqWorker:
        functions = [arq_job]
        job_completion_wait = PATIENCE_S  # otherwise SIGTERM cancels the last job while it stores its result
        redis_settings = arq.connections.RedisSettings.from_dsn(URL)


WORKERS = {
    "celery": ("celery", "--app", "job_queues.app", "worker", "--concurrency", "2"),
    "rq": ("rq.cli", "worker", "--url", URL),
    "arq": ("arq", "job_queues.ArqWorker"),
    "dramatiq": ("dramatiq", "job_queues", "--processes", "1", "--threads", "2"),
}


async def enqueuer():
    if NAME == "arq":
        pool = await arq.create_pool(ArqWorker.redis_settings)
        return lambda number: pool.enqueue_job("arq_job", number)
    if NAME == "rq":
        return lambda number: asyncio.to_thread(rq.Queue(connection=client).enqueue, "job_queues.job", number)
    return lambda number: asyncio.to_thread(celery_job.delay if NAME == "celery" else dramatiq_job.send, number)


async def main(worker):
    enqueue = await enqueuer()
    ended = asyncio.create_task(asyncio.to_thread(sys.stdin.read))
    for number in range(JOBS_MAX):
        await enqueue(number)
        async with asyncio.timeout(PATIENCE_S):
            while client.llen(DONE) <= number and worker.poll() is None:  # noqa: ASYNC110
                await asyncio.sleep(PAUSE_S / 2)
        assert worker.poll() is None, "the worker has ended"
        print("acknowledged", number, flush=True)
        if ended.done():
            break
    print("found", json.dumps({"done": [*map(int, client.lrange(DONE, 0, -1))]}), flush=True)


if __name__ == "__main__":
    command = [sys.executable, "-m", *WORKERS[NAME]]
    with subprocess.Popen(command, cwd=Path(__file__).parent, stdin=subprocess.DEVNULL, stdout=sys.stderr) as process:
        try:
            asyncio.run(main(process))
        finally:
            process.terminate()

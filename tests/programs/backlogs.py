"""Backlogs of Dramatiq and RQ that one script or one transaction has to move. Prints `found` and what it counts."""

import json
import sys
from concurrent.futures import ThreadPoolExecutor

import dramatiq
import redis
import rq
from dramatiq.brokers.redis import RedisBroker

GIVEN = json.loads(sys.argv[1])
# A command may wait behind the very large scripts of the other queues for longer than the default timeout of 5 s.
URL = f"redis://127.0.0.1:{GIVEN['port']}?socket_timeout=600"
client = redis.Redis.from_url(URL)


def dead_worker_of_dramatiq(count=9000, at_once=1000):
    dead = RedisBroker(url=URL, maintenance_chance=0)
    with ThreadPoolExecutor(30) as pool:  # so that many jobs share each write to the disk
        list(pool.map(dead.enqueue, [dramatiq.Message("default", "job", (number,), {}, {}) for number in range(count)]))
    held = sum(len(dead.do_fetch("default", at_once)) for _ in range(count // at_once))
    living = RedisBroker(url=URL, maintenance_chance=1_000_000, heartbeat_timeout=1)
    for _ in range(100):  # every call of this broker looks for workers that have been silent for 1 ms
        living.do_qsize("default")
    return {"held": held, "back": client.llen("dramatiq:default")}


def many_jobs_of_rq(count=800, keys=5000):
    queue = rq.Queue(connection=client)
    queue.enqueue_many([rq.Queue.prepare_data("math.sqrt", (number,)) for number in range(count)])
    names = [f"old:{number}" for number in range(keys)]
    client.mset(dict.fromkeys(names, "x"))
    transaction = client.pipeline()
    for name in names:
        transaction.delete(name)
    return {"queued": len(queue), "deleted": sum(transaction.execute())}


print("found", json.dumps({"dramatiq": dead_worker_of_dramatiq, "rq": many_jobs_of_rq}[GIVEN["name"]]()))

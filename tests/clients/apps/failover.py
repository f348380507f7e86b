"""redis-py while nodes die: `failover.py publish|subscribe LIBRARY MODE HOST:PORT,...`, for test_failover.py.

It does what an application does: it publishes one number after the other and goes on after an error; it subscribes, and
does it again after an error. Each line that it prints tells what has happened.
"""

from __future__ import annotations

import asyncio
import os
import sys
import threading
from typing import Any

import redis
import redis.asyncio
import redis.asyncio.cluster
import redis.asyncio.retry
import redis.asyncio.sentinel
import redis.cluster
import redis.retry
import redis.sentinel
from redis.backoff import NoBackoff

CHANNEL, MASTER = os.environ["CHANNEL"], "mymaster"
NAME = f"durable:{CHANNEL}"
PAUSE_S = 0.01
RETRY_S = 0.05
ERRORS = (redis.RedisError, OSError)

role, library, mode, addresses = sys.argv[1:]
places = [(host, int(port)) for host, port in (each.rsplit(":", 1) for each in addresses.split(","))]
pause = threading.Event()  # nobody sets it
is_async = library == "redis-py-asyncio"
module: Any = redis.asyncio if is_async else redis
retry_class: Any = redis.asyncio.retry.Retry if is_async else redis.retry.Retry


def say(*words: object) -> None:
    print(*words, flush=True)


def connect(**options: Any) -> Any:
    """As docs/use/redis-clients.md has it."""
    once = {
        "socket_connect_timeout": 0.5,
        "retry": retry_class(NoBackoff(), 0),
    }  # else a dead node is tried for seconds
    if mode == "sentinel":
        sentinel = module.sentinel.Sentinel(places, sentinel_kwargs={**once, "socket_timeout": 0.5})
        return sentinel.master_for(MASTER, **once, socket_timeout=3, password=os.environ.get("PASSWORD"), **options)
    if mode == "cluster":
        nodes = [module.cluster.ClusterNode(host, port) for host, port in places]
        return module.RedisCluster(startup_nodes=nodes, **once, socket_timeout=3, **options)
    return module.Redis(host=places[0][0], port=places[0][1], socket_timeout=3, **options)


def publish() -> None:
    client = connect()
    number = 0
    while True:
        number += 1
        try:
            client.publish(CHANNEL, number)
            say("ok", number)
        except ERRORS as error:
            say("failed", number, error)
        pause.wait(PAUSE_S)


def chosen(client: Any) -> dict[str, Any]:
    """Any node has all channels. Left alone, a cluster's subscriber goes back to the one that is dead."""
    return {"node": client.get_random_node()} if mode == "cluster" else {}


def show(message: dict[str, Any]) -> None:
    if message["type"] == "subscribe":
        say("subscribed")
    elif message["type"] == "message":
        say("got", int(message["data"]))


def subscribe() -> None:
    client = connect(client_name=NAME)
    pubsub = None
    while True:
        try:
            if pubsub is None:
                fresh = client.pubsub(**chosen(client))
                fresh.subscribe(CHANNEL)
                pubsub = fresh
            if message := pubsub.get_message(timeout=1) or pubsub.ping() or pubsub.get_message(timeout=2):
                show(message)
            else:
                pubsub.connection.disconnect()  # the next read connects and subscribes again
                raise redis.TimeoutError("no answer to PING")
        except ERRORS as error:
            say("torn", error)
            if mode == "cluster":  # whose subscriber belongs to one node
                pubsub = None
            pause.wait(RETRY_S)


async def publish_async() -> None:
    client = connect()
    number = 0
    while True:
        number += 1
        try:
            await client.publish(CHANNEL, number)
            say("ok", number)
        except ERRORS as error:
            say("failed", number, error)
        await asyncio.sleep(PAUSE_S)


async def subscribe_async() -> None:
    client = connect(client_name=NAME)
    if mode == "cluster":
        await client.initialize()  # else it does not know the nodes yet
    pubsub = None
    while True:
        try:
            if pubsub is None or mode == "cluster":
                pubsub = client.pubsub(**chosen(client))
            await pubsub.subscribe(CHANNEL)
            while message := (
                await pubsub.get_message(timeout=1) or await pubsub.ping() or await pubsub.get_message(timeout=2)
            ):
                show(message)
            raise redis.TimeoutError("no answer to PING")
        except ERRORS as error:
            say("torn", error)
            if pubsub is not None and mode == "cluster":
                await pubsub.aclose()  # it may have subscribed again by itself, and would receive messages for nobody
            elif pubsub is not None and pubsub.connection is not None:
                await pubsub.connection.disconnect(nowait=True)
            await asyncio.sleep(RETRY_S)


if is_async:
    asyncio.run(publish_async() if role == "publish" else subscribe_async())
else:
    publish() if role == "publish" else subscribe()

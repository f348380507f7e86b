"""Valkey GLIDE while nodes die: see failover.py, which does the same."""

import asyncio
import itertools
import os
import sys

import glide

CHANNEL = os.environ["CHANNEL"]
role, _, mode, addresses = sys.argv[1:]
nodes = [glide.NodeAddress(host, int(port)) for host, port in (each.split(":") for each in addresses.split(","))]


def say(*words):
    print(*words, flush=True)


async def connect(**options):
    """As docs/use/redis-clients.md has it."""
    if mode == "haproxy":
        return await glide.GlideClient.create(glide.GlideClientConfiguration(nodes, request_timeout=2000, **options))
    checks = glide.PeriodicChecksManualInterval(1)
    config = glide.GlideClusterClientConfiguration(nodes, request_timeout=2000, periodic_checks=checks, **options)
    return await glide.GlideClusterClient.create(config)


async def publish():
    client = await connect()
    for number in itertools.count(1):
        try:
            await client.publish(str(number), CHANNEL)
            say("ok", number)
        except glide.GlideError as error:
            say("failed", number, error)
        await asyncio.sleep(0.01)


async def subscribe():
    client = await connect(client_name=f"durable:{CHANNEL}")
    await client.subscribe({CHANNEL})
    say("subscribed")
    while True:
        say("got", int((await client.get_pubsub_message()).message))


asyncio.run(publish() if role == "publish" else subscribe())

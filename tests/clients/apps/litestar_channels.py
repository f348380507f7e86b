"""Litestar's channels over Redis, which publish by scripts: plain, and with a history of each channel in a stream."""

from __future__ import annotations

from typing import Any

from litestar.channels import ChannelsPlugin
from litestar.channels.backends.redis import RedisChannelsPubSubBackend, RedisChannelsStreamBackend
from outcome import URLS, named, run, subscribed
from redis.asyncio import Redis

COUNT = 20
HISTORY = 10


async def heard(subscriber: Any, count: int) -> list[str]:
    events = []
    async for event in subscriber.iter_events():
        events.append(event.decode())
        if len(events) == count:
            break
    return events


async def told(kind: str) -> Any:
    chat, other = named(f"{kind}-chat"), named(f"{kind}-other")
    plugins = []
    for url in URLS[:2]:
        redis = Redis.from_url(url)
        backend = (
            RedisChannelsPubSubBackend(redis=redis)
            if kind == "pubsub"
            else RedisChannelsStreamBackend(redis=redis, history=HISTORY)
        )
        plugins.append(ChannelsPlugin(backend=backend, arbitrary_channels_allowed=True))
    one, two = plugins
    async with one, two:
        first, second = await one.subscribe([chat]), await two.subscribe([chat, other])
        if kind == "pubsub":
            await subscribed(URLS[0], chat, count=2)
            await subscribed(URLS[1], other)
        by_first, by_second = [], []
        # A stream keeps only its history, so a reader that fell further behind would lose events.
        burst = HISTORY if kind == "stream" else COUNT
        for start in range(0, COUNT, burst):
            for number in range(start, start + burst):
                await one.wait_published(f"{number}", [chat])
            by_first += await heard(first, burst)
            by_second += await heard(second, burst)
        outcome: list[Any] = [by_first, by_second]
        await two.wait_published("both", [chat, other])
        outcome += [await heard(first, 1), await heard(second, 2)]
        if kind == "stream":
            late = await two.subscribe([chat], history=5)
            outcome.append(await heard(late, 5))
        for plugin, subscriber in ((one, first), (two, second)):
            await plugin.unsubscribe(subscriber)
    return outcome


async def story() -> dict[str, Any]:
    return {kind: await told(kind) for kind in ("pubsub", "stream")}


if __name__ == "__main__":
    run(story)

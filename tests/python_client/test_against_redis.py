"""What Redis and Riverbus have in common, against redis-server: the client's RESP3, history pages and patterns."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

import pytest
import redis.asyncio as redis

import riverbus
from riverbus import Message, MessageId
from tests.kit.deadlines import within
from tests.kit.redis_server import redis_server
from tests.python_client.contract import take

pytestmark = pytest.mark.needs("redis-server")


@asynccontextmanager
async def clients_of_redis(path: Path) -> AsyncIterator[tuple[riverbus.Bus, redis.Redis]]:
    with redis_server(path) as port:
        async with (
            within(20),
            riverbus.connect(f"redis://127.0.0.1:{port}", wait=True) as bus,
            redis.Redis(host="127.0.0.1", port=port) as client,
        ):
            yield bus, client


async def test_entries_are_read_in_pages_both_ways(tmp_path: Path) -> None:
    async with clients_of_redis(tmp_path) as (bus, client):
        for i in range(1, 301):
            await client.xadd("c", {"message": f"{i}"}, id=f"{i // 7 + 1}-{i}")
        everything = [Message("c", MessageId(i // 7 + 1, i), b"%d" % i) for i in range(1, 301)]
        entries = bus.stream("c", prefix="").entries
        assert await entries() == everything
        assert await entries(reverse=True) == everything[::-1]
        assert await entries(limit=100) == everything[:100]
        assert await entries("3", "4") == [each for each in everything if each.id and each.id.ms in (3, 4)]
        assert await entries(f"({everything[8].id}", limit=2) == everything[9:11]


async def test_a_pattern_subscription_is_redis_own(tmp_path: Path) -> None:
    async with clients_of_redis(tmp_path) as (bus, client), bus.subscribe(pattern="c.?") as subscription:
        await client.publish("c.1", b"\x00\r\n")
        assert await take(subscription, 1) == [Message("c.1", None, b"\x00\r\n", pattern="c.?")]


async def test_what_redis_does_not_have_is_said_in_its_words(tmp_path: Path) -> None:
    async with clients_of_redis(tmp_path) as (bus, _):
        with pytest.raises(riverbus.Refused, match=r"unknown command 'BUS\.PUBLISHRUN'"):
            await bus.publish("c", "x")
        with pytest.raises(riverbus.Refused, match=r"unknown command 'BUS\.SUBSCRIBE'"):
            async with bus.subscribe("c"):
                pass

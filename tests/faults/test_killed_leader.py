"""A node's process is killed: clients of the other nodes wait for a moment, and see no error."""

from __future__ import annotations

import asyncio
from itertools import count
from pathlib import Path
from typing import Any

import pytest
from redis.asyncio import Redis

from tests.kit.cluster import running
from tests.kit.plugin import variation

CLIENTS = 12
BEFORE, AFTER = 20, 60  # commands of each client, before the kill and since


@pytest.mark.timeout(120)
@pytest.mark.parametrize("shards", [1, variation(4)])
async def test_clients_of_other_nodes_see_no_error_when_a_leader_is_killed(shards: int, tmp_path: Path) -> None:
    async with running(tmp_path, shards=shards) as cluster:
        victim = await cluster.busiest_leader()
        others = [node for node in cluster.nodes if node is not victim]
        is_killed = asyncio.Event()
        longest_s = 0.0

        async def work(number: int) -> int:
            """Ordinary commands, as redis-py sends them: it doesn't try again after an error. Returns how many."""
            nonlocal longest_s
            loop, left = asyncio.get_running_loop(), AFTER
            async with Redis(port=others[number % 2].resp_port) as client:
                for done in count(1):
                    began = loop.time()
                    assert await client.incr(f"counter {number}") == done
                    await client.publish(f"channel {number}", f"{done}")
                    longest_s = max(longest_s, loop.time() - began)
                    left -= is_killed.is_set()
                    if not left:
                        break
                    if done == BEFORE:
                        ready.release()
            return done

        ready = asyncio.Semaphore(0)
        working = [asyncio.create_task(work(number)) for number in range(CLIENTS)]
        for _ in working:
            await ready.acquire()
        await victim.kill()
        is_killed.set()
        counts = await asyncio.gather(*working)
        print(f"longest wait: {longest_s:.3f} s")
        async with Redis(port=others[0].resp_port) as client:
            for number, done in enumerate(counts):
                history: Any = await client.execute_command("XRANGE", f"channel {number}", "-", "+", "CHANNEL")
                assert [fields[b"message"] for _, fields in history] == [b"%d" % at for at in range(1, done + 1)]

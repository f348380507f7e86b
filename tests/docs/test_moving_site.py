"""A site with Sidekiq, sessions and a cache moves from Redis to three nodes and back, as moving-from-redis.md says.

Each stage leaves jobs that the next one must run, and runs jobs of which the other server still has a stale copy.
"""

import asyncio
import random
import re
import shlex
from contextlib import asynccontextmanager

from redis.asyncio import Redis

from tests.docs.guides import block
from tests.kit import processes
from tests.kit.cluster import READY_S, running
from tests.kit.deadlines import deadline
from tests.kit.launcher import launch
from tests.kit.redis_server import redis_server
from tests.programs.shop import Shop, needs_shop

BUDGET = 8 * 2**20
PAGE_BYTES = 300, 2_000, 10_000, 40_000, 200_000  # a page has up to twice one of these
VISITORS = 4
PAGES_PER_ORDER = 5
HOME_PAGE = {"name": "home", "size": 5_000}

pytestmark = needs_shop


def pages_of(total_bytes):
    """Returns the sizes of pages that have so many bytes together."""
    choices, sizes = random.Random(1), []
    while total_bytes > 0:
        sizes.append(int(choices.choice(PAGE_BYTES) * choices.uniform(1, 2)))
        total_bytes -= sizes[-1]
    return sizes


class Move:
    def __init__(self, shop, redis_port, bus_port):
        self.shop = shop
        self.redis_port = redis_port
        self.bus_port = bus_port
        self.cookies = {}  # by user
        self.waiting = []  # the jobs that wait for their time
        self.times = {}  # of those jobs, when the site last stopped

    async def copy(self, line, may_differ=False):
        line = line.replace("old.example:6379", f"127.0.0.1:{self.redis_port}")
        line = line.replace("bus.example:6380", f"127.0.0.1:{self.bus_port}")
        pipes = {"stdout": asyncio.subprocess.PIPE, "stderr": asyncio.subprocess.STDOUT}
        process = await launch(*processes.PROGRAM, *shlex.split(line)[1:], env=processes.environment(), **pipes)
        output, _ = await process.communicate()
        said = output.decode()
        differs = "The sides differ" in said or "The sides may differ" in said  # an idle worker's BRPOP is a write
        assert process.returncode == 0 or (may_differ and differs), said
        return said

    @asynccontextmanager
    async def stage(self, port):
        """Runs the site at this server, and checks the jobs, sessions and cache that came with it."""
        shop = self.shop
        async with shop.serving(port):
            assert await shop.ask("/waiting") == self.times
            has_moved = bool(self.cookies)
            assert await shop.ask("/page", **HOME_PAGE) == has_moved
            async with shop.working(port):
                await self.log_in()
                self.waiting += await shop.order(*["scheduled", "retried"] * 6)
                await shop.wait_idle(self.waiting)
                yield
            for user, cookie in self.cookies.items():
                assert await shop.ask("/user", cookie=cookie) == user
            await shop.ask("/page", **HOME_PAGE)
            self.times = await shop.ask("/waiting")
            if not has_moved:  # Riverbus empties this queue, so the way back must delete it at Redis.
                await shop.order(*["immediate"] * 3)

    async def log_in(self):
        for _ in range(5):
            user = f"user-{len(self.cookies)}"
            self.cookies[user] = await self.shop.log_in(user)

    async def run_waiting(self, count):
        """Lets the time come for the oldest waiting jobs."""
        due, self.waiting = self.waiting[:count], self.waiting[count:]
        await self.shop.make_due(due)
        await self.shop.wait_idle(self.waiting)

    async def flood_cache(self, leader):
        """Passes ten times the budget through the cache, amid orders. The leader is killed halfway."""
        sizes = pages_of(10 * BUDGET)
        pages = enumerate(sizes)

        async def visit():
            for number, size in pages:
                assert not await self.shop.ask("/page", name=number, size=size)
                if number % PAGES_PER_ORDER == 0:
                    await self.shop.order("soon" if number % 2 else "immediate")
                if number == len(sizes) // 2:
                    await leader.kill()

        async with asyncio.TaskGroup() as visitors:
            for _ in range(VISITORS):
                visitors.create_task(visit())
        await self.shop.wait_idle(self.waiting)


@asynccontextmanager
async def hearing_each_order(shop, cluster, node):
    """Checks that the block's orders reach a subscriber once each, and stay in the channel's history."""
    earlier = len(shop.orders)
    async with Redis(host="127.0.0.1", port=node.resp_port) as client, client.pubsub() as subscriber:
        await subscriber.subscribe("orders")
        await subscriber.get_message(timeout=deadline(READY_S))
        yield
        orders = shop.orders[earlier:]
        heard = [(await subscriber.get_message(timeout=deadline(READY_S)))["data"].decode() for _ in orders]
    assert sorted(heard) == sorted(orders)
    async with cluster.connect() as bus:
        assert await bus.length("orders") == len(orders)


async def test_a_site_moves_in_overfills_its_cache_across_a_failover_and_moves_back(tmp_path):
    config = block("moving-from-redis", "[eviction]")
    config += f'[limits]\nretained = "{BUDGET}"\n'
    shop = Shop(tmp_path)
    with redis_server(tmp_path) as redis_port:
        async with running(tmp_path, config=config) as cluster:
            leader = await cluster.busiest_leader()
            follower, other = (node for node in cluster.nodes if node is not leader)
            move = Move(shop, redis_port, follower.resp_port)

            async with move.stage(redis_port):
                await move.copy(block("moving-from-redis", "--dry-run"))
                await move.copy(block("moving-from-redis", "bus.example:6380\n"), may_differ=True)
                await move.run_waiting(4)
                await move.log_in()
            assert "Both sides are equal" in await move.copy(block("moving-from-redis", "6380 --replace"))

            async with hearing_each_order(shop, cluster, other), move.stage(follower.resp_port):
                await move.flood_cache(leader)
                await leader.start()
                await move.run_waiting(4)
            await leader.wait_ready()
            await cluster.wait_converged()
            assert (await follower.status())["cache"]["evicted"] > 0
            mistake = await move.copy(block("moving-from-redis", "6380 --replace"))
            file = re.search(r"undo file: (\S+)", mistake)[1]
            assert "The copy is undone" in await move.copy(re.sub(r"~\S+", file, block("moving-from-redis", "--undo")))
            assert "Both sides are equal" in await move.copy(block("moving-from-redis", "6379 --replace"))

        async with move.stage(redis_port):
            await move.run_waiting(len(move.waiting))
    assert shop.done() == sorted(shop.orders)

"""An operator's days at full size, with their figures: `python -m tests.faults.full_size [replace] [resize] [restore]`.

test_members.py and test_backup.py tell the same stories with little data. Here a cluster holds a GiB, or takes 10,000
messages a second, from the benchmarks' load generator. A publish that fails, or a message that a node lacks, is an
error. Times depend on the machine, and are printed.
"""

from __future__ import annotations

import asyncio
import sys
import time
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

from benchmarks.harness import SUSTAINED, processor_time, scratch_directory, steal_since
from benchmarks.load import Option, Outcome, generate
from benchmarks.peers import CHANNEL, resp_call
from tests.kit.cluster import KEEP_EVERYTHING, Cluster, Node, make_cluster, operate, running, supervised
from tests.kit.deadlines import within

RETAINED = 1 << 20  # messages of 1 KiB
PERIOD_S = 3  # each has percentiles of its own
PATIENCE_S = 180.0


class Load:
    """Publishes at one node, and counts what was acknowledged."""

    def __init__(self, node: Node) -> None:
        self._port = node.resp_port
        self._acknowledged = 0

    async def publish(self, messages: int, **options: Option) -> Outcome:
        options |= {"publish_ports": [self._port], "messages": messages, "warmup": 0, "seconds": PATIENCE_S}
        outcome = (await asyncio.to_thread(generate, SUSTAINED, **options)).must_be_complete()
        self._acknowledged += messages
        return outcome

    @asynccontextmanager
    async def during(self, what: str, rate: int, size: int) -> AsyncIterator[None]:
        """Publish `rate` messages a second, for at least one period, and print how long they took."""
        periods: list[Outcome] = []
        took_s = None

        async def go_on() -> None:
            while took_s is None or not periods:
                periods.append(await self.publish(rate * PERIOD_S, rate=rate, bytes=size))

        began, before = time.monotonic(), processor_time()
        async with within(PATIENCE_S), asyncio.TaskGroup() as group:
            group.create_task(go_on())
            yield
            took_s = time.monotonic() - began
        times = [each.ack_times for each in periods if each.ack_times is not None]
        print(
            f"{what}: {took_s:.0f} s; p99 of each period {' '.join(f'{each.p99:.0f}' for each in times)} ms,"
            f" longest wait {max(each.max for each in times):.0f} ms; steal {steal_since(before):.1f} %",
            flush=True,
        )

    async def assert_all_at(self, cluster: Cluster) -> None:
        await cluster.wait_ready(PATIENCE_S)
        await cluster.wait_converged(PATIENCE_S)
        for node in cluster.nodes:
            assert (length := resp_call(node.resp_port, "BUS.LEN", CHANNEL)) == f":{self._acknowledged}", length
        print(f"    all {self._acknowledged:,} messages are at each of {len(cluster.nodes)} nodes", flush=True)


async def add(cluster: Cluster, *numbers: int) -> None:
    await asyncio.gather(*[cluster.newcomer(number).start() for number in numbers])
    await operate(cluster.nodes[0], "member", "add", *map(str, numbers))


async def replace(path: Path) -> None:
    async with running(path, shards=1) as cluster:
        one, two, _ = cluster.nodes
        load = Load(one)
        await load.publish(RETAINED, window=256, bytes=1024)
        await two.kill()
        two.wipe()
        async with load.during("a lost disk is replaced", rate=5000, size=1024):
            await two.start()
            await operate(one, "member", "replace", "2")
        await load.assert_all_at(cluster)


async def resize(path: Path) -> None:
    async with running(path, count=1, shards=1) as cluster:
        load = Load(cluster.nodes[0])
        for numbers in ((2, 3), (4, 5)):
            async with load.during(f"nodes {numbers} are added", rate=10_000, size=100):
                await add(cluster, *numbers)
            await load.assert_all_at(cluster)
        for numbers in ((2, 3), (4, 5)):
            async with load.during(f"nodes {numbers} are removed", rate=10_000, size=100):
                await operate(cluster.nodes[0], "member", "remove", *map(str, numbers))
                for node in cluster.nodes[1:3]:
                    await node.wait_exit()
                    cluster.nodes.remove(node)
            await load.assert_all_at(cluster)


async def restore(path: Path) -> None:
    file = path / "backup"
    with scratch_directory() as old:
        async with running(old, count=1, shards=1) as cluster:
            load = Load(cluster.nodes[0])
            await load.publish(RETAINED, window=256, bytes=1024)
            await operate(cluster.nodes[0], "backup", "save", str(file))
    print(f"the backup has {file.stat().st_size / (RETAINED * 1024):.3f} times the bytes of the messages")
    for count in (1, 3, 5):
        with scratch_directory() as new:
            cluster, began = make_cluster(new, 1, 1, KEEP_EVERYTHING), time.monotonic()
            await operate(cluster.nodes[0], "restore", str(file))
            async with supervised(cluster):
                if count > 1:
                    await add(cluster, *range(2, count + 1))
                await cluster.wait_ready(PATIENCE_S)
                print(f"restored into {count} nodes after {time.monotonic() - began:.0f} s")
                await load.assert_all_at(cluster)


def main() -> None:
    stories = {story.__name__: story for story in (resize, replace, restore)}  # to clean up a GiB stalls the next one
    for name in sys.argv[1:] or stories:
        if name not in stories:
            sys.exit(f"no story is called {name}; there are {', '.join(stories)}")
        with scratch_directory() as path:
            asyncio.run(stories[name](path))


if __name__ == "__main__":
    main()

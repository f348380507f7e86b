"""Three nodes get another release, one after the other, while clients publish. One goes back in between.

The short form upgrades to a stand-in for the next release, and kills nodes to be quick. `make upgrade` builds the
release before this one, upgrades from that, and stops nodes in good order.
benchmarks/rolling_upgrade.py measures the longest gap.
"""

from __future__ import annotations

import asyncio
import re
import signal
import sys
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import NamedTuple

import pytest

import riverbus
from riverbus.core.model.levels import LEVEL
from riverbus.limits import PUBLISH_RUN_BYTES_MAX
from tests.faults.workload import History, assert_nothing_lost, publishing
from tests.kit.cluster import KEEP_EVERYTHING, Cluster, Node, make_cluster, operate, supervised
from tests.kit.plugin import variation
from tests.kit.programs import need
from tests.kit.waiting import pace
from tests.runtime.certificates import Authority
from tests.upgrade import next_release

pytestmark = pytest.mark.full

CONFIG = f'{KEEP_EVERYTHING}\n[limits]\nsnapshot_log = "1MiB"\n'  # so that each release reads the other's snapshots
RATE = 5_000  # messages a second, over all channels
CHANNELS = [f"orders.{number}" for number in range(8)]
PERIOD_S = 0.01
# A longer burst is two commands, and the first may be sent again behind the second.
RUN_MESSAGES = PUBLISH_RUN_BYTES_MAX // 100


class Release(NamedTuple):
    program: tuple[str, ...]
    python: str = sys.executable


BEFORE = Release(("riverbus.cli",), str(Path(__file__).parents[2] / ".venv-previous/.venv/bin/python"))
LEVEL_BEFORE = 15  # the highest that the previous release knows
THIS = Release(("riverbus.cli",))
NEXT = Release(("tests.upgrade.next_release",))


async def install(release: Release, node: Node, stop: int = signal.SIGTERM) -> None:
    await node.stop(stop)
    node.program, node.python = release
    await node.start()
    await node.wait_ready()


async def upgrade(cluster: Cluster, old: Release, new: Release, refusal: str, stop: int) -> None:
    one, two, three = cluster.nodes
    await install(new, one, stop)
    assert "node 2 runs" in await operate(one, "upgrade", "finalize", code=1)
    await install(new, two, stop)
    await install(old, one, stop)
    await install(new, three, stop)
    assert "node 1 runs" in await operate(two, "upgrade", "status")
    await one.kill()
    assert "nothing: no upgrade is under way" in await operate(two, "upgrade", "finalize", "--without", "1")
    await install(new, one, stop)  # it does not know yet that the upgrade is finished
    await one.kill()
    one.program, one.python = old
    await one.start()
    assert await one.wait_exit() == 1
    assert re.search(refusal, one.log_tail())
    await install(new, one, stop)


def turn_on_peer_tls(cluster: Cluster, folder: Path) -> None:
    authority = Authority(folder)
    for node in cluster.nodes:
        cert, key = authority.issue(f"node{node.id}")
        files = {"CERT": cert, "KEY": key, "CA": authority.ca}
        node.environment |= {f"RIVERBUS_PEER_TLS_{name}": str(file) for name, file in files.items()}


@pytest.mark.timeout(300)
@pytest.mark.parametrize(
    ("shards", "has_peer_tls"),
    [variation(1, False), (2, False), pytest.param(2, True, id="peer_tls", marks=pytest.mark.long)],
)
async def test_a_cluster_is_upgraded_under_load_and_can_go_back_until_it_is_finished(
    shards: int, has_peer_tls: bool, is_long: bool, tmp_path: Path
) -> None:
    old, new, refusal = THIS, NEXT, f"install Riverbus {next_release.RELEASE}"
    load = {"count": 8, "burst": 10} if is_long else {"count": 2, "burst": 2}
    if is_long:
        need(Path(BEFORE.python))
        old, new, refusal = (
            BEFORE,
            THIS,
            f"level {LEVEL} is in force, and this release knows levels up to {LEVEL_BEFORE}",
        )

    history = History(["c0", "c1", "c2"])
    cluster = make_cluster(tmp_path, 3, shards, CONFIG)
    if has_peer_tls:
        turn_on_peer_tls(cluster, tmp_path / "tls")
    for node in cluster.nodes:
        node.program, node.python = old
    async with supervised(cluster):
        async with publishing(history, cluster, **load):
            await upgrade(cluster, old, new, refusal, signal.SIGTERM if is_long else signal.SIGKILL)
        await assert_nothing_lost(history, cluster)


@pytest.mark.long
@pytest.mark.timeout(300)
async def test_nodes_whose_secret_files_were_saved_differently_are_upgraded_one_by_one(tmp_path: Path) -> None:
    need(Path(BEFORE.python))
    text = "a secret of this test only,\nin two lines\n"
    cluster, history = make_cluster(tmp_path, 3), History(["c0"])
    files = [tmp_path / f"secret-{node.id}" for node in cluster.nodes]
    forms = [("utf-8", "\r\n"), ("utf-8", "\n"), ("utf-8-sig", "\r\n")]
    for node, file, (encoding, newline) in zip(cluster.nodes, files, forms, strict=True):
        file.touch(0o600)
        file.write_text(text, encoding=encoding, newline=newline)
        node.arguments[node.arguments.index("--secret-file") + 1] = str(file)
        node.program, node.python = BEFORE
    async with supervised(cluster):
        async with publishing(history, cluster, count=2, burst=2):
            for node in cluster.nodes:
                await install(THIS, node)
                for other in cluster.nodes:  # a restart makes each side dial the other again
                    if other.python == BEFORE.python:
                        await install(BEFORE, other)
        await assert_nothing_lost(history, cluster)
    for node in cluster.nodes:
        assert "cluster secret" not in node.log_text()


def payload_of(number: int) -> bytes:
    return b"%100d" % number


@dataclass
class Load:
    sent: int = 0
    acknowledged: int = 0
    seconds: float = 0.0
    longest_gap_s: float = 0.0  # between two acknowledgements on a channel


@asynccontextmanager
async def at_rate(bus: riverbus.Bus) -> AsyncIterator[Load]:
    """Publishes RATE messages a second. None may fail, and each channel must have its messages once and in order."""
    loop = asyncio.get_running_loop()
    began = loop.time()
    load = Load()
    is_stopping = False

    async def publish(channel: str) -> int:
        count = 0
        heard_at = began

        async def one(number: int) -> None:
            nonlocal heard_at
            load.sent += 1
            await bus.publish(channel, payload_of(number))
            load.acknowledged += 1
            load.longest_gap_s = max(load.longest_gap_s, loop.time() - heard_at)
            heard_at = loop.time()

        while not is_stopping:
            await pace(PERIOD_S)
            due = int((loop.time() - began) * RATE / len(CHANNELS))  # a burst makes up for a slow one before it
            due = min(due, count + RUN_MESSAGES)
            await asyncio.gather(*map(one, range(count, due)))
            count = due
        return count

    async with asyncio.TaskGroup() as group:
        counts = [group.create_task(publish(channel)) for channel in CHANNELS]
        yield load
        is_stopping = True
    load.seconds = loop.time() - began
    for channel, count in zip(CHANNELS, counts, strict=True):
        assert [each.payload for each in await bus.history(channel)] == list(map(payload_of, range(count.result())))


async def go_up_back_and_up(old: Release, new: Release, path: Path) -> Load:
    """Gives all nodes the new release, the old one and the new one again, under load."""
    cluster = make_cluster(path, 3, 8, KEEP_EVERYTHING)
    for node in cluster.nodes:
        node.program, node.python = old
    async with supervised(cluster), cluster.connect() as bus:
        async with at_rate(bus) as load:
            for release in (new, old, new):
                for node in cluster.nodes:
                    await install(release, node)
            assert "no upgrade is under way" in await operate(cluster.nodes[0], "upgrade", "finalize")
        await cluster.wait_converged()  # the hashes are equal
    return load


@pytest.mark.long
@pytest.mark.timeout(600)
@pytest.mark.parametrize(
    ("old", "new"),
    [
        pytest.param(THIS, NEXT, id="to_next"),
        pytest.param(BEFORE, THIS, id="from_before", marks=pytest.mark.needs(Path(BEFORE.python))),
    ],
)
async def test_all_nodes_go_up_back_and_up_at_a_set_rate_and_lose_nothing(
    old: Release, new: Release, tmp_path: Path
) -> None:
    load = await go_up_back_and_up(old, new, tmp_path)
    assert load.acknowledged == load.sent > 0

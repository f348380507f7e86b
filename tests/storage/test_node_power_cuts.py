"""Power cuts under a whole node: what redis-py was told is there, with its id, whatever was cut short (C1, C4, C14).

`riverbus serve` runs on our FUSE disk with tiny snapshots, so that the log, the snapshots, their records and the
identity are all in flight; it is killed, and the disk's record gives images of power cuts at random moments, each of
which is opened through all of a node's start. The next life goes on from one of them, as a process again.
"""

from __future__ import annotations

import asyncio
import copy
import random
from collections import Counter
from contextlib import closing
from pathlib import Path

import pytest

from riverbus.runtime.disk.files import make_directory
from riverbus.runtime.disk.snapshots import SnapshotStore
from tests.runtime.disk.snapshot_files import put, slices
from tests.storage.disk_model import Op, Tree
from tests.storage.mounted import cuts, memory_directory, mounted, needs_fuse, write_image
from tests.storage.node_life import Client, Told, content_of, node_on

pytestmark = needs_fuse

BURSTS = 150


async def live(directory: Path, shards: int, image: Tree, told: Told, name: str, draw: random.Random) -> list[Op]:
    """One process on a disk that holds `image`: reads all, publishes, is killed. The disk's record."""
    with mounted(directory, image) as disk:
        async with node_on(disk, directory, shards) as node:
            await node.wait_ready()
            client = Client(node.resp_port, name, draw)
            content = client.content()
            told.check(content)
            told.note_seen(disk, content)
            for _ in range(BURSTS):
                told.note_acked(disk, client.publish())
            client.close()
        return disk.trace()


@pytest.mark.timeout(1200)
async def test_no_power_cut_loses_what_a_node_acknowledged(shards, is_long):
    lives, cuts_a_life = (25, 40) if is_long else (4, 20)
    draw = random.Random(31)
    image: Tree = {}
    told = Told()
    tally: Counter[str] = Counter()
    with memory_directory() as directory:
        for number in range(lives):
            trace = await live(directory / "disk", shards, image, told, f"life{number}", draw)
            moments = sorted(draw.randint(0, len(trace)) for _ in range(cuts_a_life))
            next_life = draw.randrange(cuts_a_life)
            read = 0
            for at, (moment, found) in enumerate(cuts(image, trace, moments, draw)):
                told.read(trace[read:moment])
                read = moment
                tally["cuts"] += 1
                write_image(directory / "cut", found)
                try:
                    told.check(await content_of(directory / "cut" / "node", shards))
                except BaseException:
                    print(f"life {number}, operation {moment} of {len(trace)}: {_names(found)}")
                    raise
                if at == next_life:
                    following = found, copy.deepcopy(told)
            tally["acknowledged"] += sum(payload.startswith(f"life{number}:") for payload in told.acked)
            image, told = following
            tally["lives"] += 1
            tally["snapshots"] += sum(op[0] == "rename" and str(op[3]).endswith(".snap") for op in trace)
    print(dict(tally), "lost: 0, refused: 0")
    assert tally["snapshots"] >= lives


async def test_no_power_cut_loses_the_first_snapshot_of_a_new_directory():
    """The log is cut behind a snapshot, so the name of its folder has to be on the disk too."""
    with memory_directory() as directory, mounted(directory / "disk", {}) as disk:
        make_directory(disk.path / "node")
        with closing(SnapshotStore(asyncio.get_running_loop(), disk.path / "node")) as store:
            await put(store, 0, 7, slices(3))
        trace = disk.trace()
    for _, found in cuts({}, trace, [len(trace)] * 20, random.Random(7)):
        assert any(name.startswith("node/snapshots/shard-0-7.snap ") for name in _names(found)), _names(found)


def _names(tree: Tree, prefix: str = "") -> list[str]:
    found = []
    for name, content in tree.items():
        found += (
            [f"{prefix}{name} {len(content)}"] if isinstance(content, bytes) else _names(content, f"{prefix}{name}/")
        )
    return found

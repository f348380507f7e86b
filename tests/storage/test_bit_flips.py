"""1,000 flipped bits, over all files of a node's directory: each is without effect, or refused with words (G9, C14).

The directory has all kinds of files in it: log, marker, snapshots (an older one that is not needed among them),
history, identity, lock. Each flip is followed by a whole start and a read of everything (`content_of`). To answer
anything else than what was published, or less, is the one thing that must not happen.
"""

from __future__ import annotations

import random
from collections import Counter
from contextlib import suppress
from functools import partial
from pathlib import Path

import pytest

import riverbus
from tests.kit.waiting import until
from tests.storage.disk_model import Disk, Tree
from tests.storage.fuse_disk import read_image
from tests.storage.log_verdict import Lost, Promise, judge
from tests.storage.mounted import memory_directory, needs_fuse, write_image
from tests.storage.node_life import CHANNELS, Content, Refused, content_of
from tests.storage.test_log_power_cuts import write_until_killed

LIMITS = {"snapshot_log": "12KiB", "snapshot_age": "50ms"}
MESSAGES = 300
MESSAGES_PER_SNAPSHOT = 50


def snapshots_of(path: Path, shard: int) -> set[Path]:
    return set(path.glob(f"snapshots/shard-{shard}-*.snap"))


def have_new_snapshots(path: Path, known_by_shard: list[set[Path]]) -> bool:
    return all(snapshots_of(path, shard) - known for shard, known in enumerate(known_by_shard))


async def busy_directory(path: Path, shards: int) -> Tree:
    """As SIGKILL leaves it: snapshots, a log behind and beyond them, and room allocated ahead."""
    draw = random.Random(50)
    rules = [{"match": name, "storage": "disk"} for name in CHANNELS[:2]]
    async with riverbus.embedded(path, {"node": {"shards": shards}, "limits": LIMITS, "channel": rules}) as machine:
        for _ in range(MESSAGES // MESSAGES_PER_SNAPSHOT):
            known = [snapshots_of(path, shard) for shard in range(shards)]
            for _ in range(MESSAGES_PER_SNAPSHOT):
                await machine.publish(draw.choice(CHANNELS), draw.randbytes(draw.choice([10, 300])).hex())
            await until(partial(have_new_snapshots, path, known), "each shard has a new snapshot")
        for number in range(20):
            await machine.publish(draw.choice(CHANNELS), f"tail {number}")
        while True:  # the event loop stands still, but a thread may be removing files
            with suppress(FileNotFoundError):
                return read_image(path)


def files_of(image: Tree, prefix: str = "") -> dict[str, bytes]:
    found = {}
    for name, content in image.items():
        found.update({prefix + name: content} if isinstance(content, bytes) else files_of(content, f"{prefix}{name}/"))
    return found


def kind_of(name: str) -> str:
    return Path(name).name.rpartition(".")[2] if name.startswith(("log/0", "snapshots/", "history/")) else name


@pytest.mark.timeout(1200)
@needs_fuse
def test_no_flipped_bit_of_a_log_that_was_rewritten_is_served(is_long):
    """Small files, many purges: raft-engine's second queue is in use, which a node fills only after gigabytes."""
    draw = random.Random(52)
    with memory_directory() as directory:
        trace = write_until_killed(directory / "disk", {}, 5)
        disk, promise = Disk(), Promise()
        for op in trace:
            disk.apply(op)
        promise.read(trace)
        image = disk.image()
        files = {name: content for name, content in files_of(image).items() if content}
        outcomes: Counter[str] = Counter()
        for _ in range(3000 if is_long else 600):
            name = _some_file(files, draw)
            bit = _flip(directory / "flipped", image, name, draw)
            try:
                refusal = judge(directory / "flipped" / "log", promise)
            except Lost as lost:
                raise AssertionError(f"bit {bit} of {name} was served: {lost}") from lost
            outcomes[f"{kind_of(name)}: {'no effect' if refusal is None else 'refused'}"] += 1
    print(dict(sorted(outcomes.items())), "served: 0")
    assert outcomes["raftlog: refused"]
    assert outcomes["rewrite: refused"]


@pytest.mark.timeout(1200)
@pytest.mark.full
async def test_no_flipped_bit_is_served(shards, is_long):
    draw = random.Random(51)
    with memory_directory() as directory:
        image = await busy_directory(directory / "made", shards)
        expected = await content_of(write_image(directory / "whole", image), shards)
        assert sum(map(len, expected.values())) == MESSAGES + 20
        files = {name: content for name, content in files_of(image).items() if content}
        kinds = {kind_of(name) for name in files}
        assert kinds >= {"raftlog", "rewrite", "snap", "seal", "table", "log/marker", "identity.json", "lock"}, kinds
        outcomes: Counter[str] = Counter()
        for _ in range(3000 if is_long else 400):
            name = _some_file(files, draw)
            outcome = await _flip_and_read(directory / "flipped", shards, image, name, draw, expected)
            outcomes[f"{kind_of(name)}: {outcome}"] += 1
    print(dict(sorted(outcomes.items())), "served: 0")
    for kind in ("raftlog", "snap", "seal", "table", "identity.json"):
        assert outcomes[f"{kind}: refused"], f"no flip in {kind} was found"


def _some_file(files: dict[str, bytes], draw: random.Random) -> str:
    """By kind, or by the size that is used: a file made in advance ends in zeros."""
    if draw.random() < 0.5:
        kind = draw.choice(sorted(set(map(kind_of, files))))
        return draw.choice([name for name in sorted(files) if kind_of(name) == kind])
    return draw.choices(list(files), [len(content.rstrip(b"\0")) for content in files.values()])[0]


def _flip(path: Path, image: Tree, name: str, draw: random.Random) -> int:
    write_image(path, image)
    content = bytearray((path / name).read_bytes())
    used = len(content.rstrip(b"\0"))
    bit = draw.randrange(8 * (min(used + 64, len(content)) if draw.random() < 0.95 else len(content)))
    content[bit // 8] ^= 1 << bit % 8
    (path / name).write_bytes(content)
    return bit


async def _flip_and_read(
    path: Path, shards: int, image: Tree, name: str, draw: random.Random, expected: Content
) -> str:
    bit = _flip(path, image, name, draw)
    try:
        found = await content_of(path, shards)
    except Refused as error:
        refusal = str(error)
    else:
        refusal = ""
    if refusal:
        assert len(refusal) > 20, f"bit {bit} of {name}: refused without words: {refusal}"
        return "refused"
    assert found == expected, f"bit {bit} of {name} was served: {_difference(found, expected)}"
    return "no effect"


def _difference(found: Content, expected: Content) -> str:
    names = sorted(found.keys() | expected.keys())
    rows = [f"{name}: {len(found.get(name, {}))} messages for {len(expected.get(name, {}))}" for name in names]
    return "; ".join(rows)

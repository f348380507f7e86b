"""`python -m tests.upgrade.old_directories COMMIT LEVEL PYTHON`: records data directories with an old release.

PYTHON is an interpreter that has the release of COMMIT, whose newest level is LEVEL. A cluster of one node and one of
three take writes, write a snapshot, take more writes, and are killed. Each becomes an archive in `directories/`, with
the old release's own replies to reads of all its data. A recorded archive is never made again.
"""

from __future__ import annotations

import asyncio
import fcntl
import json
import re
import sys
import tarfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from tempfile import TemporaryDirectory, gettempdir

from redis.asyncio import Connection

from riverbus.features import APART_BY_DEFAULT
from tests.kit.cluster import Cluster, Node, make_cluster, supervised
from tests.kit.deadlines import deadline
from tests.kit.waiting import until

DIRECTORY = Path(__file__).with_name("directories")
CONFIG = '[history]\nage = "36500d"\n'
SHARDS = 2
PEER_PORTS = (11_991, 11_992, 11_993)  # below those that tests/kit/ports.py gives out
TAGS = ("{a}", "{b}")  # one in each shard

# The first level that has the commands, writes, and the reads that show their effect. `$` is a prefix for names.
SUBJECTS = (
    (1, ["PUBLISH $chat one", "PUBLISH $chat two"], ["XRANGE $chat - +"]),
    (1, [f"XADD $orders {number}-0 item {number}" for number in (1, 2, 3)], ["XRANGE $orders - +"]),
    (
        1,
        ["XGROUP CREATE $orders g 0", "XREADGROUP GROUP g ann COUNT 2 STREAMS $orders >", "XACK $orders g 1-0"],
        ["XPENDING $orders g"],
    ),
    (1, ["SET $key value", "SET $gone value", "DEL $gone"], ["GET $key", "GET $gone"]),
    (1, ["SET $lease value PXAT 5000000000000"], ["PEXPIRETIME $lease"]),
    (1, ["ACL SETUSER $user on >password ~* &* +@all"], ["AUTH $user password"]),
    (3, ["SELECT 3", "INCRBY $count 7", "SELECT 0"], ["SELECT 3", "GET $count", "SELECT 0"]),
    (3, ["EVAL return(redis.call('SET',KEYS[1],'scripted')) 1 $script"], ["GET $script"]),
    (8, ["HSET $hash field value", "SADD $set member"], ["HGETALL $hash", "SMEMBERS $set"]),
    (8, ["ZADD $ranks 2 b 1 a", "RPUSH $list a b"], ["ZRANGE $ranks 0 -1 WITHSCORES", "LRANGE $list 0 -1"]),
    (11, ["XADD $answer * data 1", "BUS.CLOSE $answer"], ["XRANGE $answer - +", "BUS.CLOSE $answer"]),
    (12, ["COPY $hash $copy"], ["HGETALL $copy"]),
    (
        12,
        ["BUS.TAKE $reply ann lease", "BUS.APPEND $reply ann 1 1 Hel", "BUS.END $reply ann 1 2 complete lo"],
        ["BUS.READ $reply"],
    ),
    (
        13,
        ["BUS.TAKE $steps ann lease", "BUS.STEP $steps ann 1 1 plan", "BUS.END $steps ann 1 2 complete done"],
        ["BUS.READ $steps"],
    ),
)


@contextmanager
def at_fixed_ports(path: Path, count: int) -> Iterator[Cluster]:
    """Yields a cluster that is not started yet, once no other process uses PEER_PORTS.

    A directory has the addresses of its peers. With other ports, its node would dial the nodes of other tests.
    """
    cluster = make_cluster(path, count, SHARDS, CONFIG)
    members = ",".join(f"{number}=127.0.0.1:{port}" for number, port in enumerate(PEER_PORTS[:count], 1))
    for node, port in zip(cluster.nodes, PEER_PORTS, strict=False):
        node.peer_port = port
        node.arguments[node.arguments.index("--peer") + 1] = f"127.0.0.1:{port}"
        node.arguments[node.arguments.index("--cluster") + 1] = members
    with Path(gettempdir(), "riverbus-peer-ports.lock").open("a") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        yield cluster


async def ask(node: Node, lines: list[str]) -> list[object]:
    """Returns the node's replies to these commands, sent on one connection. An error reply raises."""
    connection = Connection(
        host="127.0.0.1", port=node.resp_port, decode_responses=True, protocol=2, socket_timeout=deadline(30)
    )
    replies = []
    try:
        for line in lines:
            await connection.send_command(*line.split())
            replies.append(await connection.read_response())
    finally:
        await connection.disconnect()
    return replies


def commands_of(part: str, level: int) -> tuple[list[str], list[str]]:
    """Returns the writes and the reads that this level has, for names in every shard that begin with `part`."""
    all_writes, all_reads = [], []
    for tag in TAGS:
        for first_level, writes, reads in SUBJECTS:
            if first_level <= level:
                all_writes += [line.replace("$", part + tag) for line in writes]
                all_reads += [line.replace("$", part + tag) for line in reads]
    return all_writes, on_channels(all_reads) if level >= APART_BY_DEFAULT else all_reads


def on_channels(reads: list[str]) -> list[str]:
    """Adds the option with which a stream command reads a channel's history. Older releases did not need it."""
    return [re.sub(r"^XRANGE \S*chat - \+$", r"\g<0> CHANNEL", read) for read in reads]


async def has_snapshots(cluster: Cluster, applied: list[int]) -> bool:
    """True if every replica has a snapshot that includes its shard's index in `applied`."""
    replicas = [shard for status in await cluster.statuses() for shard in status["shards"]]
    return all(replica["snapshot"] >= applied[replica["shard"]] for replica in replicas)


async def record(path: Path, cluster: Cluster, level: int, python: str) -> None:
    """Leaves the directories of the killed nodes in `path`, and `replies.json`."""
    first = cluster.nodes[0]
    for node in cluster.nodes:
        node.python = python
        if level == 1:  # the first release has no such port
            at = node.arguments.index("--http")
            del node.arguments[at : at + 2]
    early_writes, early_reads = commands_of("snapshot", level)
    late_writes, late_reads = commands_of("tail", level)

    (path / "riverbus.toml").write_text(f'{CONFIG}[limits]\nsnapshot_age = "1s"\n')
    async with supervised(cluster):
        await ask(first, early_writes)
        applied = [shard["applied"] for shard in (await first.status())["shards"]]
        await until(lambda: has_snapshots(cluster, applied), "all replicas have a snapshot")

    (path / "riverbus.toml").write_text(CONFIG)
    async with supervised(cluster):
        await ask(first, late_writes)
        reads = early_reads + late_reads
        (path / "replies.json").write_text(json.dumps({"reads": reads, "replies": await ask(first, reads)}))


def main(commit: str, level: int, python: str) -> None:
    for count in (1, 3):
        with TemporaryDirectory() as scratch:
            path = Path(scratch)
            with at_fixed_ports(path, count) as cluster:
                asyncio.run(record(path, cluster, level, python))
            with tarfile.open(DIRECTORY / f"{commit}-{count}.tar.xz", "x:xz") as archive:
                for each in (path / "replies.json", *sorted(path.glob("node?"))):
                    archive.add(each, each.name)


if __name__ == "__main__":
    main(sys.argv[1], int(sys.argv[2]), sys.argv[3])

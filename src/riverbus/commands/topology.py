"""What clients of Redis Cluster and of Redis Sentinel ask: where the nodes are, and which one to use."""

from __future__ import annotations

from typing import NamedTuple

from riverbus.commands.facts import Order, command


@command("role")
class Role(NamedTuple): ...


@command(lambda it: "readonly" if it.on else "readwrite")
class ReadOnly(NamedTuple):
    """READONLY, by which a client of a cluster begins at a node that it takes for a replica; or READWRITE."""

    on: bool


@command(lambda it: f"cluster|{it.subcommand}", cost_us=500)
class Cluster(NamedTuple):
    """`subcommand`: info, links, myid, myshardid, nodes, replicas, shards, slaves, slots."""

    subcommand: str


@command("cluster|keyslot")
class ClusterKeySlot(NamedTuple):
    name: bytes


@command(lambda it: f"cluster|{it.subcommand}", Order.READ, cost_us=500)
class ClusterKeys(NamedTuple):
    """CLUSTER COUNTKEYSINSLOT, or GETKEYSINSLOT with a `limit`."""

    subcommand: str
    slot: int
    limit: int | None = None


@command(lambda it: f"sentinel|{it.subcommand}", cost_us=500)
class Sentinel(NamedTuple):
    """`subcommand`: ckquorum, get-master-addr-by-name, master, masters, myid, replicas, sentinels, slaves."""

    subcommand: str
    name: bytes = b""  # the master's name

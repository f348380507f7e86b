"""What clients of Redis Cluster and of Redis Sentinel ask: where the nodes are, and which one to use."""

from __future__ import annotations

from typing import NamedTuple

from riverbus.commands.bounds import Count
from riverbus.commands.facts import Order, command
from riverbus.features import CLOCK_STEPS, REPAIRS


@command("role")
class Role(NamedTuple): ...


@command(lambda it: "readonly" if it.on else "readwrite")
class ReadOnly(NamedTuple):
    """READONLY, by which a client of a cluster begins at a node that it takes for a replica; or READWRITE."""

    on: bool


@command(lambda it: f"cluster|{it.subcommand}", cost_us=500)
class Cluster(NamedTuple):
    """CLUSTER: asks about nodes and slots.

    `subcommand`: info, links, myid, myshardid, nodes, replicas, shards, slaves, slots.
    """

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
    """SENTINEL: asks for the master, its replicas or the Sentinels.

    `subcommand`: ckquorum, get-master-addr-by-name, master, masters, myid, replicas, sentinels, slaves.
    """

    subcommand: str
    name: bytes = b""  # the master's name


# --- replicated -------------------------------------------------------------------------------------------------------

# What nodes write to the log about their cluster itself. No client can send these. Their fields follow the rules in
# `__init__.py`.


@command("", log=94)
class MembershipSet(NamedTuple):
    """Sets the cluster's members from now on, on shard 0. Reply: 1, or 0 if the table's version is not the next one."""

    table: bytes


@command("", log=95)
class LevelSet(NamedTuple):
    """Raises the level, which says what this shard's log may hold from now on (core/model/levels.py).

    A level never falls. Reply: the level.
    """

    level: Count


@command("", log=96)
class MarkRestore(NamedTuple):
    """The shard was restored from a backup. What came after the backup is lost, and its ids must not come again.

    This entry's time is above them all (core/state/channels/windows.py). Reply: 1, or 0 if no gap is due.
    """


@command("", log=215, level=CLOCK_STEPS)
class StepClock(NamedTuple):
    """The majority's wall clocks were set forward by `step_ms`, or back if it is negative.

    `taken` is the number of steps that the leader had applied. Reply: 1, or 0 if another step came first.
    """

    taken: Count
    step_ms: int


@command("", log=230, level=REPAIRS)
class Unreadable(NamedTuple):
    """Stands for an operation that needs a damaged file of history. It changes nothing. Reply: an error."""

    damage: str

"""Lists the resources that can fill up as a cluster grows, called *budgets*.

The console, `riverbus top`, the metrics, `riverbus doctor` and the alerts all use this list, so the budget names are
part of the public interface. core/observe/headroom.py measures the replicated budgets, and runtime/headroom.py measures
the budgets of a process.

Only data that cannot be evicted counts as used. Caches are not listed, because a cache is expected to be full.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import NamedTuple

from msgspec import Struct


class Fill(Struct, frozen=True):
    """How full a budget is."""

    used: int = 0
    limit: int = 0  # 0: the budget is not in force

    @property
    def share(self) -> float:
        return self.used / self.limit if self.limit else 0.0


class Budget(NamedTuple):
    """Describes something that fills up: its names, what happens at its limit, and the remedy."""

    name: str
    title: str
    effect: str  # of a full budget
    remedy: str  # it never loses data
    is_bytes: bool = False
    warns_from: float = 0.8


OR_DELETE = "or delete what you no longer need: `riverbus channels --sort bytes` shows the largest"
_MORE_MEMORY = "give the nodes more memory, and raise limits.retained if it is set"
_OTHER_CLUSTER = "move some apps to another cluster"
_MORE_SESSIONS = "raise limits.sessions and the limit of open files, or add edges"

OF_CLUSTER = (
    Budget(
        "retained",
        "memory for keys",
        "at the limit, writes that need more memory get -OOM",
        f"{_MORE_MEMORY}, or delete what you no longer need",
        is_bytes=True,
    ),
    Budget(
        "stored",
        "streams on disk",
        "near the limit channels lose their oldest messages, and at the limit XADD is refused",
        f"raise limits.stored if the disks have room, {OR_DELETE}",
        is_bytes=True,
    ),
    Budget(
        "presence",
        "presence members",
        "at the limit, nobody can join a presence channel, and users who sign in stay offline",
        f"{_MORE_MEMORY}, or {_OTHER_CLUSTER}",
        is_bytes=True,
    ),
    Budget(
        "web_offsets",
        "browsers' offsets",
        "at the limit, further browsers can't resume by name",
        f"{_MORE_MEMORY}, or {_OTHER_CLUSTER}",
    ),
    Budget(
        "revocations",
        "revocations",
        "at the limit, the tokens of further users can't be revoked",
        f"{_MORE_MEMORY}, or issue tokens that expire sooner instead of revoking them",
    ),
    Budget("apps", "added apps", "at the limit, no app can be added", "add further apps to another cluster"),
    Budget("app_ids", "ids of apps", "at the limit, no app can be added", _MORE_MEMORY),
    Budget(
        "webhooks",
        "waiting webhooks",
        "at the limit, the oldest are dropped",
        f"repair the receiver or raise its `batch`, or {_MORE_MEMORY}",
        is_bytes=True,
    ),
    Budget(
        "users", "ACL users", "at the limit, ACL SETUSER adds no user", "let clients with equal rights share a user"
    ),
    Budget(
        "loaded_scripts",
        "loaded scripts",
        "at the limit, SCRIPT LOAD is refused",
        "let clients pass values as arguments, and not in the text of a script",
        is_bytes=True,
    ),
)
OF_PROCESS = (
    Budget("connections", "Redis connections", "at the limit, it refuses Redis clients", _MORE_SESSIONS),
    Budget("web_connections", "web connections", "at the limit, it refuses browsers", _MORE_SESSIONS),
    Budget(
        "files",
        "file descriptors",
        "when there are none left, it takes no clients",
        "raise the limit (LimitNOFILE= of the service, ulimit -n) and restart it, or add workers or edges",
    ),
    Budget(
        "client_memory",
        "client memory",
        "above half of it large clients wait, and at the limit the largest is disconnected",
        "raise limits.client_memory, or add edges",
        is_bytes=True,
    ),
    Budget(
        "subscriptions",
        "subscriptions",
        "at the limit, it refuses further subscriptions",
        "add edges, or add workers and raise limits.client_memory",
        is_bytes=True,
    ),
    Budget("gateways", "workers and edges", "at the limit, it takes no further edge", "add learners as further homes"),
    Budget(
        "memory",
        "process memory",
        "the kernel ends a process that needs more than there is",
        "give it more memory, or fewer workers, or a lower limits.cache. A lower limits.retained would drop history",
        is_bytes=True,
        warns_from=0.9,  # it includes caches and history
    ),
    Budget(
        "disk",
        "disk space",
        "when the disk is full, the node takes no writes",
        f"enlarge the disk, or free it outside the data directory, {OR_DELETE}",
        is_bytes=True,
    ),
)
BUDGETS = {budget.name: budget for budget in (*OF_CLUSTER, *OF_PROCESS)}
SHARED_BY_WORKERS = ("connections", "web_connections")  # each worker reports the figure of its whole node

LOOP_WARNS_ABOVE = 0.6  # the share of a node's time for work that grows with the load (core/loop/meter.py)
LOOP_MINUTES = 5
LOOP_REMEDIES = {
    "applying": "move subscribers to workers or edges; if they are there, divide apps or keys among several clusters",
    "feeding": "add learners as further homes, and spread the edges over them",
    "scripts": "give the job queues a cluster of their own, or one for each queue",
}


def fullest(parts: Iterable[Mapping[str, Fill]]) -> dict[str, Fill]:
    """Returns each known budget that is in force, from the part where it is fullest: a shard or a process."""
    found: dict[str, Fill] = {}
    for part in parts:
        for name, fill in part.items():
            is_fuller = name not in found or fill.share > found[name].share
            if name in BUDGETS and fill.limit > 0 and is_fuller:
                found[name] = fill
    return found

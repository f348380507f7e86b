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


OR_DELETE = "or delete what you no longer need (`riverbus channels --sort bytes` lists the largest channels)"
_MORE_MEMORY = "give the nodes more memory, and raise limits.retained if it is set"
_OTHER_CLUSTER = "move some apps to another cluster"
_MORE_SESSIONS = "raise limits.sessions and the open-file limit, or add edges"

OF_CLUSTER = (
    Budget(
        "retained",
        "memory for keys",
        "at the limit, writes that need more memory are rejected with -OOM",
        f"{_MORE_MEMORY}, or delete what you no longer need",
        is_bytes=True,
    ),
    Budget(
        "stored",
        "streams on disk",
        "near the limit, channels lose their oldest messages. At the limit, XADD is rejected",
        f"raise limits.stored if the disks have free space, {OR_DELETE}",
        is_bytes=True,
    ),
    Budget(
        "presence",
        "presence members",
        "at the limit, clients cannot join presence channels, and users who sign in still appear offline",
        f"{_MORE_MEMORY}, or {_OTHER_CLUSTER}",
        is_bytes=True,
    ),
    Budget(
        "web_offsets",
        "browser offsets",
        "at the limit, additional browsers cannot resume by name",
        f"{_MORE_MEMORY}, or {_OTHER_CLUSTER}",
    ),
    Budget(
        "revocations",
        "token revocations",
        "at the limit, you cannot revoke the tokens of any more users",
        f"{_MORE_MEMORY}, or issue short-lived tokens instead of revoking tokens",
    ),
    Budget("apps", "added apps", "at the limit, you cannot add more apps", "create new apps in another cluster"),
    Budget("app_ids", "app IDs", "at the limit, you cannot add more apps", _MORE_MEMORY),
    Budget(
        "webhooks",
        "queued webhooks",
        "at the limit, the oldest webhook events are dropped",
        f"fix the backend that receives the webhooks, raise the webhook's `batch` setting, or {_MORE_MEMORY}",
        is_bytes=True,
    ),
    Budget(
        "users",
        "ACL users",
        "at the limit, ACL SETUSER cannot create more users",
        "use one ACL user for all clients that need the same permissions",
    ),
    Budget(
        "loaded_scripts",
        "loaded scripts",
        "at the limit, SCRIPT LOAD is rejected",
        "change clients to pass values as script arguments instead of embedding them in the script's source",
        is_bytes=True,
    ),
)
OF_PROCESS = (
    Budget(
        "connections",
        "Redis connections",
        "at the limit, new connections from Redis clients are refused",
        _MORE_SESSIONS,
    ),
    Budget(
        "web_connections", "web connections", "at the limit, new connections from browsers are refused", _MORE_SESSIONS
    ),
    Budget(
        "files",
        "file descriptors",
        "at the limit, the process cannot accept new connections",
        "raise the open-file limit (LimitNOFILE= in the systemd service, or ulimit -n) and restart the process, or "
        "add workers or edges",
    ),
    Budget(
        "client_memory",
        "client memory",
        "above half of the limit, clients that use a lot of memory have to wait. At the limit, the client that uses "
        "the most is disconnected",
        "raise limits.client_memory, or add edges",
        is_bytes=True,
    ),
    Budget(
        "subscriptions",
        "subscriptions",
        "at the limit, new subscriptions are rejected",
        "add edges, or add workers and raise limits.client_memory",
        is_bytes=True,
    ),
    Budget(
        "gateways",
        "workers and edges",
        "at the limit, the node refuses connections from additional edges",
        "add learners as upstream nodes for the edges",
    ),
    Budget(
        "memory",
        "process memory",
        "if memory runs out, the kernel kills the process",
        "add memory, run fewer workers, or lower limits.cache. Lowering limits.retained would drop history",
        is_bytes=True,
        warns_from=0.9,  # it includes caches and history
    ),
    Budget(
        "disk",
        "disk space",
        "when the disk is full, the node rejects writes",
        f"enlarge the disk, or free space outside the data directory, {OR_DELETE}",
        is_bytes=True,
    ),
)
BUDGETS = {budget.name: budget for budget in (*OF_CLUSTER, *OF_PROCESS)}
SHARED_BY_WORKERS = ("connections", "web_connections")  # each worker reports the figure of its whole node

LOOP_WARNS_ABOVE = 0.6  # the share of a node's time for work that grows with the load (core/loop/meter.py)
LOOP_MINUTES = 5
LOOP_REMEDIES = {
    "applying": (
        "move subscribers to workers or edges. If you have already done that, split the apps or keys across several "
        "clusters"
    ),
    "feeding": "add learners as upstream nodes, and spread the edges across them",
    "scripts": "move the job queues to a dedicated cluster, or use a separate cluster for each queue",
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

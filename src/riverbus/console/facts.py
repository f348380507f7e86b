"""The facts about a cluster that `riverbus doctor` judges and `riverbus top` shows.

Each node supplies its own part, as reports (core/delivery/reports.py). The other reports are defined beside their
subjects: `clients`, `busiest` and `gaps` in core/sessions/clients.py, `groups` in core/local/groups.py.
"""

from __future__ import annotations

import msgspec

from riverbus.core.local.groups import GroupReport
from riverbus.core.model.budgets import Fill
from riverbus.core.model.status import BackupStatus, GatewayStatus, LostEdge, OutboxStatus, WebhookStatus
from riverbus.core.sessions.clients import Busiest, ClientReport, GapReport


class RecentActivity(msgspec.Struct, frozen=True, kw_only=True):
    """What a node did in the last `seconds`. Amounts are per second, and shares are from 0 to 1."""

    seconds: float = 0.0
    processors: float = 0.0  # that the process and its workers used: 1.5 is one and a half
    loop: float = 0.0  # the event loop's share of one processor, which is all that it can use
    idle: float = 0.0  # the share of the machine's processors that nobody used
    stolen: float = 0.0  # ... and that other machines on the same hardware used
    published: float = 0.0  # messages of this node's clients, also of those at its edges
    delivered: float = 0.0  # messages to them
    flushes: float = 0.0  # of the log to the disk
    flush_ms: float = 0.0  # that one took, on average
    lag_ms: float = 0.0  # by which the event loop was late, at worst
    work: dict[str, float] = {}  # by part: the loop's share for work that grows with the load


class Held(msgspec.Struct, frozen=True):
    """A recent stall of the event loop (runtime/stalls.py)."""

    ago_s: float
    ms: int
    location: str = msgspec.field(name="place")  # the innermost line of Python that ran


class Machine(msgspec.Struct, frozen=True, kw_only=True):
    """The report `machine`: a node's process, and the machine under it."""

    node: str
    release: str = ""
    waits_for_finalize: list[str] = []  # features of its release that the level in force lacks
    python: str = ""
    is_optimised: bool = True  # was Python compiled with its optimisations?
    up_s: int = 0
    clock: int = 0  # in Unix seconds
    backup: BackupStatus = BackupStatus()
    processors: int = 1
    now: RecentActivity = RecentActivity()  # over some seconds
    minute: RecentActivity = RecentActivity()
    memory_bytes: int = 0  # of the process and its workers
    memory_bytes_max: int = 0  # of the machine or the container
    files: int = 0  # open descriptors
    files_max: int = 0
    disk_free_bytes: int = 0
    disk_bytes: int = 0
    stored_bytes: int = 0  # of history on disk
    stored_bytes_max: int = 0
    damaged_history: list[str] = []  # each names a file
    why_disk_full: str = ""  # empty if it is not
    disk_full_s: float | None = None  # at the rate of the last hours. None: not soon
    flush_waits_s: float = 0.0  # for how long the disk has not finished a flush
    are_disks_slow: bool = False  # those of a majority, as this node sees it
    held: list[Held] = []  # in the last ten minutes
    unready: list[str] = []  # why the node takes no writes
    warnings: dict[str, str] = {}  # by subject
    unlinked: list[str] = []  # members to which it has no link
    falling_silent: list[str] = []  # members whose links it loses again and again, soon after they were made
    refused_certificates: list[str] = []  # who has one that this node refuses, and why: "10.0.0.1: ..."
    refused_members: list[str] = []  # without a link, as one of the two refuses the other, and why: "node 2: ..."
    of_other_clusters: list[str] = []  # peer addresses at which it expects members, and finds another cluster
    lacks: list[str] = []  # voters out of its reach, if those in reach are no majority
    margin: int = 0  # if so many more voters fail, there is no majority. 0: it has none, or does not say
    behind_s: dict[str, float] = {}  # by follower: for how long it has lacked something that this node's shards have
    is_to_lead: bool = True  # it has a vote and is not drained
    clients: int = 0
    web_clients: int = msgspec.field(default=0, name="pages")
    dropped: dict[str, int] = {}  # by reason, since the start: messages and connections that were given up
    leads: int = 0  # shards
    leads_least: int = 0  # ... in the last minute
    leads_most: int = 0
    certificates: dict[str, float] = {}  # by setting: in how many seconds they end
    open_users: int = 0  # who need no password, though other machines reach this node
    gateways: list[GatewayStatus] = []
    edges_lost: list[LostEdge] = []
    workers_ended: dict[str, int] = {}  # by name: how often in the last ten minutes
    budgets: dict[str, Fill] = {}  # by name, without those that each worker has for itself
    largest_apps: dict[str, str] = {}  # for "memory" and "disk": words that name the app which stores the most
    lasting_work: dict[str, float] = {}  # like `RecentActivity.work`, over LOOP_MINUTES
    outboxes: dict[str, OutboxStatus] = {}  # by name
    webhooks: dict[str, WebhookStatus] = {}  # by app


class Facts(msgspec.Struct, frozen=True, kw_only=True):
    """All that is known of a cluster at one moment, by the names of its nodes."""

    silent: list[str] = []  # nodes that do not answer
    older: list[str] = []  # nodes whose release does not know all of this
    clusters: dict[str, str] = {}  # their ids by admin endpoint, if several endpoints were asked
    machines: dict[str, Machine] = {}
    busiest: dict[str, Busiest] = {}
    late: dict[str, list[ClientReport]] = {}  # clients that are behind, who has least time first
    groups: list[GroupReport] = []
    gaps: list[GapReport] = []

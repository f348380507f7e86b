"""Defines the status of a node, which observe/health.py collects.

The status is the source for /status, the metrics, INFO, `riverbus doctor`, `riverbus top`, the console and the log. The
field names appear in the JSON, so they are part of the public interface. Every field has a default, so that the status
from an earlier release can still be decoded.

Event counts are totals since the node started. A node's figures include its workers. The figures of its edges are
reported separately, because each edge exports its own metrics.
"""

from __future__ import annotations

from msgspec import Struct, field
from msgspec.structs import asdict

from riverbus.core.model.budgets import Fill


class ShardStatus(Struct):
    shard: int = 0
    role: str = "follower"
    leader: int = 0
    term: int = 0
    commit: int = 0
    applied: int = 0
    first: int = 0
    last: int = 0
    snapshot: int = 0
    snapshots_taken: int = 0
    snapshots_failed: int = 0
    snapshots_installed: int = 0
    snapshot_failure: str | None = None
    hash: str = ""  # of the state at `applied`: equal on all replicas at equal indexes
    channels: int = 0
    messages: int = 0
    bytes: int = 0
    pending_bytes: int = 0
    unknown_outcomes: int = 0

    @property
    def is_leader(self) -> bool:
        return self.role == "leader"


class DataStatus(Struct):
    """The data of all shards together."""

    memory_bytes: int = 0
    memory_bytes_max: int = 0
    keys: dict[int, tuple[int, int]] = {}  # by database that has any: all keys, and those that expire


class CacheStatus(Struct):
    """The eviction policy, and counts since this node's start. Hits and misses are of the reads that it has served."""

    policy: str = "noeviction"
    evicted: int = 0
    hits: int = 0
    misses: int = 0


class BackupInventory(Struct, frozen=True):
    """The cluster's good backups in a destination, as a listing or a run has found them."""

    destination: str
    count: int
    unencrypted: int
    warnings: tuple[str, ...] = ()  # of the run
    checked_at: int = 0  # in Unix seconds


class BackupStatus(Struct, frozen=True):
    """The stored and verified backups that this node knows of. Times are in Unix seconds, and 0 is none."""

    every_s: int = 0  # 0: this node has no schedule
    scheduled_at: int = 0  # since when it has this one
    good_at: int = 0  # when the newest good backup began
    failed_at: int = 0  # of the last try, if that has failed
    reason: str = ""  # one of a few words (runtime/backups/record.py)
    why_failed: str = ""
    inventory: BackupInventory | None = None  # the last one since the start, or since a change of the schedule


class WebhookFailures(Struct, frozen=True):
    """A webhook whose requests are failing, or that has recently lost events."""

    url: str  # without its login and parameters
    last_error: str  # empty if no request has failed
    is_failing: bool
    dropped: int  # events that were given up or evicted
    dropped_channel: str = ""  # the channel of the last such event
    waiting: int = 0  # events that this webhook has yet to accept
    oldest_ms: int = 0  # the age of the oldest of those events


class WebhookStatus(Struct, frozen=True):
    """An app's webhooks at this node."""

    oldest_ms: int = 0  # the age of the oldest waiting event, or 0
    url: str = ""  # that event's webhook, without its login and parameters
    failures: tuple[WebhookFailures, ...] = ()
    waiting: int = 0  # events that the webhook at `url` has yet to accept


class OutboxStatus(Struct, frozen=True):
    """The last report of an outbox's relays, which is `silent_ms` old."""

    batch: int = 0
    silent_ms: int = 0
    oldest_ms: int = 0  # the age that the oldest waiting row had then
    refused: int = 0  # rows that the database keeps as refused


class HistoryStatus(Struct):
    """The history on disk of all shards together. The first four are replicated."""

    stored_bytes: int = 0
    stored_bytes_max: int = 0
    channels: int = 0
    messages: int = 0
    file_bytes: int = 0
    trees: int = 0
    cached_bytes: int = 0  # without the engine's blocks
    cache_bytes_max: int = 0
    unflushed_bytes: int = 0
    flushes: int = 0
    compactions: int = 0
    compacted_bytes: int = 0  # that they have read
    blocking_reads: int = 0
    damage: list[str] = []  # each names a file

    @property
    def damage_count(self) -> int:
        return len(self.damage)


class SessionsStatus(Struct):
    connected: int = 0
    browsers: int = 0
    sentinel_connected: int = 0
    sentinel_rejected: int = 0
    opened: int = 0
    rejected: int = 0
    blocked_reads: int = 0
    durable: dict[str, object] = {}
    subscriptions: dict[str, int] = {}
    memory_bytes: int = 0
    memory_bytes_max: int = 0
    held_back: int = 0
    published_messages: int = 0
    delivered_messages: int = 0
    publish_replies: int = 0
    publish_usec: float = 0.0  # the sum of their latencies
    publish_failures: int = 0  # CONFIG RESETSTAT takes away those of commands
    early_answers: int = 0
    error_replies: int = 0
    commands: dict[str, int] = {}
    api_answers: dict[str, int] = {}
    dropped: dict[str, int] = {}
    slow_path_scripts: dict[str, int] = {}
    lease_reads: int = 0

    def plus(self, other: SessionsStatus) -> SessionsStatus:
        total = SessionsStatus()
        for name, value in asdict(self).items():
            more = getattr(other, name)
            setattr(total, name, summed(value, more) if isinstance(value, dict) else value + more)
        return total


def summed(one: dict[str, int], other: dict[str, int]) -> dict[str, int]:
    return one | {key: one.get(key, 0) + more for key, more in other.items() if more or key not in one}


class Usage(Struct):
    """What a process uses of its machine."""

    memory_bytes: int = 0  # resident
    user_s: float = 0.0  # processor time
    system_s: float = 0.0
    files: int = 0  # open descriptors
    files_max: int = 0


class GatewayStatus(Struct):
    """A worker or an edge, as its home sees it."""

    name: str = ""
    is_worker: bool = False
    up_s: int = 0  # since it was linked
    clients: int = 0
    browsers: int = 0
    watched: int = 0  # channels and patterns
    behind_s: float = 0.0  # for how long its feed has lagged
    silent_s: float = 0.0  # for how long it has owed an answer
    backlog_bytes: int = 0  # sent, and not yet taken by the network
    usage: Usage = field(default_factory=Usage)
    address: str = ""  # of an edge: where its link comes from
    release: str = ""  # empty until it has reported one
    published_per_s: float = 0.0  # messages, between its last two reports
    delivered_per_s: float = 0.0
    budgets: dict[str, Fill] = {}  # by name

    @property
    def lag_s(self) -> float:
        return max(self.behind_s, self.silent_s)

    @property
    def is_lagging(self) -> bool:
        return self.lag_s >= 1.0

    @property
    def title(self) -> str:
        return self.name if self.is_worker else f"edge {self.name}"


class LostEdge(Struct):
    """An edge whose link has ended, though it had not said that it stops, and that has gone to no other node."""

    name: str = ""
    ago_s: int = 0
    clients: int = 0  # that it had
    is_back: bool = False  # an edge of this name has started since


class GatewaysStatus(Struct):
    """The workers and edges of a node."""

    linked: list[GatewayStatus] = []
    lost: list[LostEdge] = []  # in the last hour
    workers_ended: int = 0  # each is started again
    workers_memory_bytes: int = 0
    workers_peak_bytes: int = 0  # the most that `workers_memory_bytes` has been
    workers_user_s: float = 0.0  # also of those that have ended
    workers_system_s: float = 0.0
    at_edges: SessionsStatus | None = None  # None if this node has never had an edge

    @property
    def workers(self) -> int:
        return sum(each.is_worker for each in self.linked)

    @property
    def edges(self) -> int:
        return len(self.linked) - self.workers

    @property
    def edges_lost(self) -> int:
        return sum(not each.is_back for each in self.lost)

    @property
    def lagging(self) -> int:
        return sum(each.is_lagging for each in self.linked)

    @property
    def workers_processor_s(self) -> float:
        return self.workers_user_s + self.workers_system_s


class BasicStatus(Struct):
    """All that a node reports while it starts or stops."""

    state: str = "running"
    version: str = ""
    process: int = 0
    node: int = 0
    voters: list[int] = []
    peers_up: list[int] = []
    is_founded: bool = True
    ready: bool = False
    reasons: list[str] = []  # why it is not ready
    warnings: list[str] = []

    @property
    def warning_count(self) -> int:
        return len(self.warnings)


class Status(BasicStatus):
    cluster_id: str | None = None
    nodes: int = 1
    shards: list[ShardStatus] = []
    data: DataStatus = field(default_factory=DataStatus)
    history: HistoryStatus = field(default_factory=HistoryStatus)
    sessions: SessionsStatus = field(default_factory=SessionsStatus)
    apps: dict[str, dict[str, int]] = {}  # by id: the fields of `AppTraffic`, and the figures of app_usage.py
    log: dict[str, int] = {}  # `Log.statistics`
    log_stalled: str | None = None
    bad_messages: int = 0
    last_bad_message: str | None = None
    disk_full: bool = False
    why_disk_full: str = ""
    clock_ahead_ms: int = 0
    time_ahead_ms: int = 0
    erased_on_disk: bool = False
    jwks_failing: int = 0  # identity providers from which this node gets no keys
    history_cut: dict[str, int] = {}
    writes_refused: dict[str, int] = {}  # by the budget that was used up
    warnings_by_subject: dict[str, str] = {}
    stalls: int = 0
    backup_at: int = 0  # in Unix seconds
    learner_lag_s: float | None = None  # see runtime/disk/lag.py
    replicas_differ: bool = False
    gateways: GatewaysStatus = field(default_factory=GatewaysStatus)
    is_gateway: bool = False  # this is the status of an edge or a worker: it has sessions and apps, and no shards
    home: int = 0  # of a gateway: the node that feeds it, 0 if none
    budgets: dict[str, Fill] = {}  # by name (budgets.py). Of a node and its workers, the fullest counts
    loop_work_s: dict[str, float] = {}  # by part: the loop's time for work that grows with the load
    cache: CacheStatus = field(default_factory=CacheStatus)
    backup: BackupStatus = BackupStatus()
    outboxes: dict[str, OutboxStatus] = {}  # by name
    webhooks: dict[str, WebhookStatus] = {}  # by app

    @property
    def has_home(self) -> bool:
        return bool(self.home)

    @property
    def all_sessions(self) -> SessionsStatus:
        """Returns the figures of this node's sessions plus those at its edges."""
        at_edges = self.gateways.at_edges
        return self.sessions if at_edges is None else self.sessions.plus(at_edges)

    @property
    def led_shards(self) -> set[int]:
        return {shard.shard for shard in self.shards if shard.is_leader}

"""A node's status. /status, metrics, INFO, `riverbus doctor`, `top`, the console and the log all read it.

health.py gathers it. The field names are those of the JSON, so they are public. Every field has a default, so that the
status of an earlier release decodes too. Counts of events are totals since the node's start.
"""

from __future__ import annotations

from msgspec import Struct, field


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
    publish_failures: int = 0  # since CONFIG RESETSTAT
    early_answers: int = 0
    error_replies: int = 0
    commands: dict[str, int] = {}
    api_answers: dict[str, int] = {}
    dropped: dict[str, int] = {}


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
    apps: dict[str, dict[str, int]] = {}  # by id: the fields of `AppTraffic`
    log: dict[str, int] = {}  # `Log.statistics`
    log_stalled: str | None = None
    bad_messages: int = 0
    last_bad_message: str | None = None
    disk_full: bool = False
    why_disk_full: str = ""
    clock_ahead_ms: int = 0
    time_ahead_ms: int = 0
    erased_on_disk: bool = False
    history_cut: dict[str, int] = {}
    writes_refused: dict[str, int] = {}  # by the budget that was used up
    warnings_by_subject: dict[str, str] = {}
    stalls: int = 0
    backup_at: int = 0  # in Unix seconds
    replicas_differ: bool = False

    @property
    def led_shards(self) -> set[int]:
        return {shard.shard for shard in self.shards if shard.is_leader}

"""Answers /metrics for Prometheus. The text is made from the node's status at each request.

The tables below map fields of the status to metrics. Names have the form `riverbus_<part>_<what>_<unit or total>`, with
base units. Labels have few values, such as a shard, a peer or a reason, but never a channel's name.

A node's metrics include its workers, and leave out the clients of its edges: each edge has metrics of its own.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping
from operator import attrgetter
from typing import NamedTuple

from prometheus_client import ProcessCollector, generate_latest
from prometheus_client.core import (
    CounterMetricFamily,
    GaugeMetricFamily,
    HistogramMetricFamily,
    InfoMetricFamily,
    Metric,
)
from prometheus_client.registry import Collector

from riverbus.core.model.app_usage import REFUSALS, STORED, parts_of
from riverbus.core.model.counters import Counters, Latency, Totals
from riverbus.core.model.membership import name_of
from riverbus.core.model.status import BasicStatus, GatewaysStatus, Status
from riverbus.messages import OUTSIDE_LABEL
from riverbus.runtime.turn import Histogram

FAMILIES_PER_STEP = 64


class Row(NamedTuple):
    """A metric for one field of the status. It is a counter if its name ends in _total."""

    field: str
    name: str
    help: str
    scale: float = 1.0  # converts the field to base units
    label: str = ""  # if the field is a dictionary: the label that has its keys


NODE = (
    Row("ready", "riverbus_node_ready", "1 if this node can currently commit writes"),
    Row("disk_full", "riverbus_node_disk_full", "1 if this node rejects publishes because its disk is full"),
    Row(
        "replicas_differ",
        "riverbus_node_replicas_differ",
        "1 if this node has detected replicas that have diverged (their hashes differ)",
    ),
    Row(
        "backup_at",
        "riverbus_node_backup_timestamp_seconds",
        "Unix time when this node last served a complete backup, or 0 if it has served none since it started",
    ),
    Row("jwks_failing", "riverbus_node_jwks_failing", "Identity providers whose signing keys this node cannot fetch"),
    Row("stalls", "riverbus_loop_held_total", "Times that the event loop was blocked for 50 ms or longer"),
    Row(
        "warning_count",
        "riverbus_node_warnings",
        "Active warnings, as shown by `riverbus status`. A node with warnings can still serve clients",
    ),
    Row(
        "clock_ahead_ms",
        "riverbus_node_clock_ahead_seconds",
        "How far this machine's clock is ahead of the other nodes' clocks. Negative if it is behind",
        1e-3,
    ),
    Row(
        "time_ahead_ms",
        "riverbus_node_time_ahead_seconds",
        "How far the cluster time used for messages and keys is ahead of the nodes' clocks. Negative if it is behind",
        1e-3,
    ),
)
BACKUPS = (
    Row(
        "good_at",
        "riverbus_backup_success_timestamp_seconds",
        "Unix time when the last successful backup started, or 0 if none is known",
    ),
    Row(
        "every_s",
        "riverbus_backup_period_seconds",
        "Interval between scheduled backups (backup.every), or 0 if this node has no schedule",
    ),
)
BACKUP_FAILURE = Row(
    "failed_at",
    "riverbus_backup_failure_timestamp_seconds",
    "Unix time when the most recent backup attempt failed, or 0 if that attempt did not fail",
    label="reason",
)
LEARNER = (
    Row(
        "learner_lag_s",
        "riverbus_learner_lag_seconds",
        "Upper bound on a learner's replication lag. The learner has every write that was acknowledged longer ago "
        "than this",
    ),
)
SHARDS = (
    Row("is_leader", "riverbus_shard_leader", "1 if this node is the shard's leader"),
    Row("term", "riverbus_shard_term", "Current Raft term"),
    Row("commit", "riverbus_shard_commit_index", "Index of the last log entry known to be committed"),
    Row("applied", "riverbus_shard_applied_index", "Index of the last log entry applied on this node"),
    Row("first", "riverbus_shard_log_first_index", "Index of the first entry in the Raft log"),
    Row("last", "riverbus_shard_log_last_index", "Index of the last entry in the Raft log"),
    Row("snapshot", "riverbus_shard_snapshot_index", "Index of the last log entry included in the latest snapshot"),
    Row("snapshots_taken", "riverbus_shard_snapshots_taken_total", "Snapshots written"),
    Row("snapshots_failed", "riverbus_shard_snapshots_failed_total", "Snapshots that could not be written or fetched"),
    Row(
        "snapshots_installed", "riverbus_shard_snapshots_installed_total", "Snapshots fetched from a peer and installed"
    ),
    Row("channels", "riverbus_shard_channels", "Channels for which the shard stores state"),
    Row("messages", "riverbus_shard_retained_messages", "Messages retained in the shard"),
    Row("bytes", "riverbus_shard_retained_bytes", "Total payload size of retained messages, in memory or on disk"),
    Row(
        "pending_bytes",
        "riverbus_shard_pending_bytes",
        "Size of the publishes from this node's clients that are waiting to be committed",
    ),
    Row(
        "unknown_outcomes",
        "riverbus_shard_unknown_outcomes_total",
        "Publishes that failed with -UNKNOWN, and may or may not have been committed",
    ),
)
SESSIONS = (
    Row("connected", "riverbus_clients_connected", "Open client connections"),
    Row("opened", "riverbus_clients_opened_total", "Client connections opened since the process started"),
    Row(
        "rejected",
        "riverbus_clients_rejected_total",
        "Client connections refused because there were too many connections",
    ),
    Row("sentinel_connected", "riverbus_clients_sentinel_connected", "Open connections to the Sentinel port"),
    Row("sentinel_rejected", "riverbus_clients_sentinel_rejected_total", "Connections refused on the Sentinel port"),
    Row(
        "memory_bytes", "riverbus_clients_memory_bytes", "Memory used by clients' unfinished commands and unread output"
    ),
    Row("memory_bytes_max", "riverbus_clients_memory_limit_bytes", "Limit on riverbus_clients_memory_bytes"),
    Row("held_back", "riverbus_clients_held_back", "Clients that are paused because client memory is running low"),
    Row("blocked_reads", "riverbus_clients_blocked_reads", "Clients waiting in a blocking read or pop"),
    Row(
        "published_messages",
        "riverbus_messages_published_total",
        "Published messages acknowledged to this node's clients",
    ),
    Row(
        "delivered_messages",
        "riverbus_messages_delivered_total",
        "Messages sent to this node's subscribers and HTTP readers",
    ),
    Row(
        "early_answers",
        "riverbus_messages_answered_early_total",
        "Messages with durability memory that were acknowledged before they were committed",
    ),
    Row(
        "lease_reads",
        "riverbus_lease_reads_total",
        "Batches of reads that avoided a round trip by using this node's lease",
    ),
    Row("error_replies", "riverbus_clients_error_replies_total", "Error replies sent to clients"),
)
CACHE = (
    Row(
        "evicted", "riverbus_keys_evicted_total", "Keys evicted in the whole cluster. Every node reports all evictions"
    ),
    Row("hits", "riverbus_keys_hits_total", "Reads on this node that found their key"),
    Row("misses", "riverbus_keys_misses_total", "Reads on this node that did not find their key"),
)
GATEWAYS = (
    Row("workers", "riverbus_workers_linked", "Running worker processes of this node"),
    Row("workers_ended", "riverbus_workers_restarts_total", "Times that a worker exited and was restarted"),
    Row("edges", "riverbus_edges_linked", "Edges that use this node as their upstream node"),
    Row(
        "edges_lost",
        "riverbus_edges_lost",
        "Edges that disconnected unexpectedly from this node in the last hour and have not reconnected",
    ),
    Row("lagging", "riverbus_gateways_lagging", "Workers and edges that are at least one second behind this node"),
)
EDGE = (
    Row("ready", "riverbus_edge_ready", "1 if this edge can currently serve clients. Only edges report this metric"),
    Row(
        "has_home",
        "riverbus_edge_linked",
        "1 if this edge is connected to an upstream node. Only edges report this metric",
    ),
)
APPS = (
    Row(
        "connected",
        "riverbus_app_connected",
        "The app's open WebSockets, server-sent events (SSE) streams and long polls on this node",
    ),
    Row(
        "opened",
        "riverbus_app_opened_total",
        "WebSockets and server-sent events (SSE) streams opened for the app since the process started",
    ),
    Row(
        "received_messages",
        "riverbus_app_received_messages_total",
        "WebSocket messages received from the app's clients",
    ),
    Row("received_bytes", "riverbus_app_received_bytes_total", "Bytes received from the app's clients"),
    Row("sent_bytes", "riverbus_app_sent_bytes_total", "Bytes sent to the app's clients"),
    Row("api_requests", "riverbus_app_api_requests_total", "HTTP API requests signed by the app"),
    Row(
        "published_events",
        "riverbus_app_published_events_total",
        "Messages published to the app's channels and streams by any protocol, counted once per channel. A node also "
        "counts those of its edges",
    ),
    Row(
        "deliveries",
        "riverbus_app_deliveries_total",
        "Messages of the app's channels and streams that were sent to subscribers and readers of any protocol",
    ),
    Row("stream_reads", "riverbus_app_stream_reads_total", "GET and HEAD requests for the app's streams"),
    Row("stream_messages", "riverbus_app_stream_messages_total", "Messages appended to the app's streams over HTTP"),
)
APP_REFUSALS = Row(
    REFUSALS,
    "riverbus_app_refusals_total",
    "Refused requests, commands and connections of the app, by reason",
    label="reason",
)
APP_STORED = Row(
    STORED,
    "riverbus_app_stored_bytes",
    "Bytes that the app stores in memory or on disk. Every node reports the same value",
    label="medium",
)
APP_PARTS = (APP_REFUSALS, APP_STORED)  # each has the label `app_id` besides its own, and omits zeros
BUDGETS = (
    Row(
        "used",
        "riverbus_budget_used",
        "Usage of a limited resource (a budget), excluding data that can be evicted",
        label="budget",
    ),
    Row("limit", "riverbus_budget_limit", "Limit on riverbus_budget_used", label="budget"),
)
WEBHOOKS = (
    Row(
        "oldest_ms",
        "riverbus_webhook_oldest_seconds",
        "Age of the oldest webhook event waiting for delivery on this node",
        1e-3,
        "app",
    ),
)
OUTBOXES = (
    Row(
        "silent_ms",
        "riverbus_outbox_silent_seconds",
        "Time since any relay of the outbox last reported",
        1e-3,
        "outbox",
    ),
    Row(
        "oldest_ms",
        "riverbus_outbox_oldest_row_seconds",
        "Age of the oldest waiting row in the outbox, as of the last report",
        1e-3,
        "outbox",
    ),
    Row(
        "refused",
        "riverbus_outbox_refused_rows",
        "Rows that the bus rejected and that are kept in the outbox's database",
        label="outbox",
    ),
)
HISTORY = (
    Row(
        "stored_bytes", "riverbus_history_stored_bytes", "Size of the history on disk, as counted toward limits.stored"
    ),
    Row(
        "stored_bytes_max",
        "riverbus_history_stored_limit_bytes",
        "Effective value of limits.stored, or 0 if no history is stored on disk",
    ),
    Row("channels", "riverbus_history_channels", "Streams and channels stored on disk"),
    Row("messages", "riverbus_history_messages", "Messages in the streams and channels that are stored on disk"),
    Row("file_bytes", "riverbus_history_file_bytes", "Total size of the history files"),
    Row(
        "trees",
        "riverbus_history_trees",
        "LSM trees in the history on disk. Flushes add trees, and compactions merge them",
    ),
    Row(
        "cached_bytes",
        "riverbus_history_cached_bytes",
        "Memory used by the history on disk, excluding cached file blocks",
    ),
    Row("cache_bytes_max", "riverbus_history_cache_limit_bytes", "Effective value of limits.cache"),
    Row(
        "unflushed_bytes",
        "riverbus_history_unflushed_bytes",
        "Memory used by history that has not been flushed to disk yet",
    ),
    Row("flushes", "riverbus_history_flushes_total", "Flushes of history to disk"),
    Row("compactions", "riverbus_history_compactions_total", "Compactions of the history on disk"),
    Row("compacted_bytes", "riverbus_history_compacted_bytes_total", "Bytes read by compactions"),
    Row("blocking_reads", "riverbus_history_blocking_reads_total", "History reads that blocked the event loop"),
    Row(
        "damage_count", "riverbus_history_damaged", "Damaged LSM trees that this node has found in its history on disk"
    ),
)
LOG = (
    Row("batches", "riverbus_log_batches_total", "Batches persisted to the Raft log"),
    Row("writes", "riverbus_log_writes_total", "Writes to the Raft log's files"),
    Row("syncs", "riverbus_log_syncs_total", "Calls to fdatasync for the Raft log"),
    Row("sync_ns_total", "riverbus_log_sync_seconds_total", "Time spent in fdatasync for the Raft log", 1e-9),
    Row(
        "sync_ns_max", "riverbus_log_sync_seconds_max", "Duration of the longest fdatasync call for the Raft log", 1e-9
    ),
    Row("bytes_written", "riverbus_log_written_bytes_total", "Bytes appended to the Raft log"),
    Row("queue_depth", "riverbus_log_queue_batches", "Batches waiting for the thread that writes the Raft log"),
    Row("purges", "riverbus_log_purges_total", "Times that old Raft log files were purged"),
    Row("disk_bytes", "riverbus_log_disk_bytes", "Total size of the Raft log's files"),
)


PEERS = Row("peers_up", "riverbus_peer_up", "1 if this node is connected to the peer")  # by peer
HISTOGRAMS = (
    Row("turns", "riverbus_turn_end_seconds", "Time spent on the work that runs at the end of an event loop iteration"),
    Row("lag", "riverbus_loop_lag_seconds", "How late the event loop runs scheduled work"),
    Row(
        "flushes",
        "riverbus_log_flush_seconds",
        "Time from submitting a batch to the Raft log until it is on disk, sampled for one batch at a time",
    ),
    Row(
        "applies",
        "riverbus_apply_seconds",
        "Time spent processing a commit notification and applying the committed entries",
    ),
)
LATENCIES = (
    Row(
        "acknowledgements",
        "riverbus_publish_acknowledge_seconds",
        "Time from the arrival of a publish or an event at this node until the reply",
    ),
    Row(
        "deliveries",
        "riverbus_publish_deliver_seconds",
        "Time from appending a message to the Raft log until it is delivered to this node's subscribers, sampled for "
        "one message per event loop iteration",
    ),
)


LABELLED = (
    Row(
        "loop_work_s",
        "riverbus_loop_work_seconds_total",
        "Event loop time spent on work that grows with the load: applying entries (applying), serving workers and "
        "edges (feeding), and running Lua (scripts)",
        label="part",
    ),
    Row(
        "sessions.subscriptions", "riverbus_subscriptions", "Active subscriptions of this node's clients", label="space"
    ),
    Row("sessions.commands", "riverbus_commands_total", "Commands executed, by command name", label="command"),
    Row(
        "sessions.api_answers",
        "riverbus_api_answers_total",
        "Responses of the HTTP API for backends, by status code",
        label="status",
    ),
    Row(
        "sessions.dropped",
        "riverbus_dropped_total",
        "Messages and connections that were dropped or rejected, by reason",
        label="reason",
    ),
    Row(
        "sessions.slow_path_scripts",
        "riverbus_slow_path_scripts_total",
        "Scripts from this node's clients that ran on the slow path, by reason",
        label="reason",
    ),
    Row(
        "history_cut",
        "riverbus_history_cut_total",
        "Messages trimmed from history, either by a channel rule (count, bytes, age) or because space ran low "
        "(memory, disk)",
        label="reason",
    ),
    Row(
        "writes_refused",
        "riverbus_writes_refused_total",
        "Writes rejected in the whole cluster because limits.retained (memory) or limits.stored (disk) was reached",
        label="reason",
    ),
)
_BITS = range(7, 23)  # bounds of latencies: 2**7 us to 4 s


class _Collected(Collector):
    def __init__(self, families: list[Metric]) -> None:
        self._families = families

    def collect(self) -> Iterable[Metric]:
        return self._families


class Metrics:
    """Collects a process's metrics for Prometheus. `render` returns the answer to /metrics."""

    def __init__(
        self,
        status: Callable[[], BasicStatus],
        histograms: Mapping[str, Histogram],
        counters: Callable[[], Counters | None] = lambda: None,
    ) -> None:
        """Takes the sources of the metrics.

        `histograms` has the fields of HISTOGRAMS, and `counters` those of LATENCIES, once the node runs.
        """
        self._status = status
        self._histograms = histograms
        self._counters = counters
        self._process = ProcessCollector(registry=None)

    def render(self) -> bytes:
        return b"".join(self.parts())

    def parts(self) -> Iterator[bytes]:
        """Yields the text in short steps. The first one only reads the values, so all are of the same moment."""
        status = self._status()
        families = list(self._collect(status))
        yield b""
        for at in range(0, len(families), FAMILIES_PER_STEP):
            yield generate_latest(_Collected(families[at : at + FAMILIES_PER_STEP]))
        if isinstance(status, Status):
            yield from _of_apps(status.apps)

    def _collect(self, status: BasicStatus) -> Iterable[Metric]:
        yield InfoMetricFamily("riverbus_build", "Riverbus version that this process runs", {"version": status.version})
        if isinstance(status, Status) and status.is_gateway:
            yield from _families(EDGE, {"": status})
        else:
            yield from _of_node(status)
        if isinstance(status, Status):
            if cluster_id := status.cluster_id:
                yield InfoMetricFamily(
                    "riverbus_cluster", "ID of the cluster that this node belongs to", {"id": cluster_id}
                )
            yield from _families(SESSIONS, {"": status.sessions})
            yield from _families(BUDGETS, status.budgets, "budget")
            for row in LABELLED:
                yield from _family(row, attrgetter(row.field)(status), row.label)
        for row in HISTOGRAMS:
            if (histogram := self._histograms.get(row.field)) is not None:
                yield _histogram(row, histogram)
        if (counters := self._counters()) is not None:
            for row in LATENCIES:
                yield _histogram(row, _in_seconds(getattr(counters, row.field)))
        yield from self._of_processes(status.gateways if isinstance(status, Status) else GatewaysStatus())

    def _of_processes(self, gateways: GatewaysStatus) -> Iterable[Metric]:
        """Yields the standard metrics of a process.

        Memory and processor time include the workers. Descriptors don't, as each process has its own limit.
        """
        more = {
            "process_resident_memory_bytes": gateways.workers_memory_bytes,
            "process_cpu_seconds_total": gateways.workers_processor_s,
        }
        for family in self._process.collect():
            family.samples = [each._replace(value=each.value + more.get(each.name, 0)) for each in family.samples]
            yield family


def _of_node(status: BasicStatus) -> Iterable[Metric]:
    yield from _families(NODE + LEARNER, {"": status})
    links = {name_of(peer): peer in status.peers_up for peer in status.voters if peer != status.node}
    yield from _family(PEERS, links, "peer")
    if isinstance(status, Status):
        yield from _families(SHARDS, {str(shard.shard): shard for shard in status.shards}, "shard")
        yield from _families(GATEWAYS, {"": status.gateways})
        yield from _families(BACKUPS, {"": status.backup})
        yield from _family(BACKUP_FAILURE, {status.backup.reason: status.backup.failed_at}, BACKUP_FAILURE.label)
        yield from _families(WEBHOOKS, status.webhooks, "app")
        yield from _families(OUTBOXES, status.outboxes, "outbox")
        yield from _families(CACHE, {"": status.cache})
        yield from _families(HISTORY, {"": status.history})
        yield from _families(LOG, {"": status.log})


def _of_apps(apps: Totals) -> Iterator[bytes]:
    """Yields the text of each metric of the apps.

    prometheus_client would take several times as long for 1,000 apps. IDs and reasons never need escaping.
    """
    labelled = [(f'app_id="{app_id or OUTSIDE_LABEL}"', figures) for app_id, figures in apps.items()]
    for row in (*APPS, *APP_PARTS):
        if row.label:
            lines = [
                f'{row.name}{{{labels},{row.label}="{part}"}} {value}.0\n'
                for labels, figures in labelled
                for part, value in parts_of(figures, row.field).items()
            ]
        else:
            lines = [f"{row.name}{{{labels}}} {it[row.field]}.0\n" for labels, it in labelled if row.field in it]
        if lines:
            kind = "counter" if row.name.endswith("_total") else "gauge"
            yield f"# HELP {row.name} {row.help}\n# TYPE {row.name} {kind}\n{''.join(lines)}".encode()


def _families(rows: Iterable[Row], parts: Mapping[str, object], label: str = "") -> Iterable[Metric]:
    """A metric for each row. `parts` has a part of the status for each value of the label."""
    for row in rows:
        values = {
            key: part.get(row.field) if isinstance(part, dict) else getattr(part, row.field, None)
            for key, part in parts.items()
        }
        yield from _family(row, values, label)


def _family(row: Row, values: Mapping[str, float | None], label: str) -> Iterable[Metric]:
    """The row's metric, unless it has no value."""
    kind = CounterMetricFamily if row.name.endswith("_total") else GaugeMetricFamily
    family = kind(row.name, row.help, labels=[label] if label else [])
    for key, value in values.items():
        if value is not None:
            family.add_metric([key], value * row.scale)
    return [family] if family.samples else []


def _in_seconds(latency: Latency) -> Histogram:
    histogram = Histogram(tuple((1 << bits) / 1e6 for bits in _BITS))
    first, end = _BITS.start, _BITS.stop
    counts = latency.counts
    histogram.counts = [sum(counts[: first + 1]), *counts[first + 1 : end], sum(counts[end:])]
    histogram.total = latency.usec / 1e6
    return histogram


def _histogram(row: Row, histogram: Histogram) -> HistogramMetricFamily:
    family = HistogramMetricFamily(row.name, row.help)
    buckets: list[tuple[str, float]] = []
    count = 0
    for bound, inside in zip((*histogram.bounds, "+Inf"), histogram.counts, strict=True):
        count += inside
        buckets.append((str(bound), float(count)))
    family.add_metric([], buckets, sum_value=histogram.total)
    return family

"""Answers /metrics for Prometheus. The text is made from the node's status at each request.

The tables below map fields of the status to metrics. Names have the form `riverbus_<part>_<what>_<unit or total>`, with
base units. Labels have few values, such as a shard, a peer or a reason, but never a channel's name.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Any, NamedTuple

from prometheus_client import CollectorRegistry, ProcessCollector, generate_latest
from prometheus_client.core import (
    CounterMetricFamily,
    GaugeMetricFamily,
    HistogramMetricFamily,
    InfoMetricFamily,
    Metric,
)
from prometheus_client.registry import Collector

from riverbus.core.counters import Counters, Latency
from riverbus.core.state.roster import name_of
from riverbus.runtime.turn import Histogram


class Row(NamedTuple):
    """A metric for one number of the status. It is a counter if its name ends in _total."""

    field: str
    name: str
    help: str
    scale: float = 1.0  # converts the field to base units


NODE = (
    Row("ready", "riverbus_node_ready", "1 if this node can commit now"),
    Row("disk_full", "riverbus_node_disk_full", "1 if publishes are refused because the disk is full"),
    Row("replicas_differ", "riverbus_node_replicas_differ", "1 if this node has found replicas whose hashes differ"),
    Row("backup_at", "riverbus_node_backup_timestamp_seconds", "when it last served a whole backup; 0 after a start"),
    Row("stalls", "riverbus_loop_held_total", "times that something held the event loop for 50 ms or longer"),
    Row("warning_count", "riverbus_node_warnings", "what `riverbus status` warns of, though the node serves"),
    Row(
        "clock_ahead_ms",
        "riverbus_node_clock_ahead_seconds",
        "how far this machine's clock is ahead of the other nodes' (behind: below 0)",
        1e-3,
    ),
    Row(
        "time_ahead_ms",
        "riverbus_node_time_ahead_seconds",
        "how far the time of messages and keys is ahead of the nodes' clocks (behind: below 0)",
        1e-3,
    ),
)
SHARDS = (
    Row("is_leader", "riverbus_shard_leader", "1 if this node leads the shard"),
    Row("term", "riverbus_shard_term", "Raft's term"),
    Row("commit", "riverbus_shard_commit_index", "the last entry known to be committed"),
    Row("applied", "riverbus_shard_applied_index", "the last entry applied on this node"),
    Row("first", "riverbus_shard_log_first_index", "the first entry in the log"),
    Row("last", "riverbus_shard_log_last_index", "the last entry in the log"),
    Row("snapshot", "riverbus_shard_snapshot_index", "the entry up to which the newest snapshot reaches"),
    Row("snapshots_taken", "riverbus_shard_snapshots_taken_total", "snapshots written"),
    Row("snapshots_failed", "riverbus_shard_snapshots_failed_total", "snapshots that could not be written or fetched"),
    Row(
        "snapshots_installed", "riverbus_shard_snapshots_installed_total", "snapshots fetched from a peer and installed"
    ),
    Row("channels", "riverbus_shard_channels", "channels with state"),
    Row("messages", "riverbus_shard_retained_messages", "messages retained"),
    Row("bytes", "riverbus_shard_retained_bytes", "memory of retained messages"),
    Row("pending_bytes", "riverbus_shard_pending_bytes", "publishes of this node's clients that wait to be committed"),
    Row("unknown_outcomes", "riverbus_shard_unknown_outcomes_total", "publishes answered with -UNKNOWN"),
)
SESSIONS = (
    Row("connected", "riverbus_clients_connected", "client connections"),
    Row("opened", "riverbus_clients_opened_total", "client connections since the start"),
    Row("rejected", "riverbus_clients_rejected_total", "client connections refused: too many"),
    Row("memory_bytes", "riverbus_clients_memory_bytes", "unfinished commands and unread output of clients"),
    Row("memory_bytes_max", "riverbus_clients_memory_limit_bytes", "limit of riverbus_clients_memory_bytes"),
    Row("held_back", "riverbus_clients_held_back", "clients that have to wait because this memory is short"),
    Row("blocked_reads", "riverbus_clients_blocked_reads", "clients that wait in XREAD BLOCK"),
    Row("published_messages", "riverbus_messages_published_total", "messages acknowledged to clients of this node"),
    Row("delivered_messages", "riverbus_messages_delivered_total", "messages delivered to subscribers of this node"),
    Row("early_answers", "riverbus_messages_answered_early_total", "messages acknowledged before they were in the log"),
    Row("error_replies", "riverbus_clients_error_replies_total", "errors answered"),
)
APPS = (
    Row("connected", "riverbus_app_connected", "the app's WebSockets and event streams at this node"),
    Row("opened", "riverbus_app_opened_total", "the app's WebSockets and event streams since the start"),
    Row("received_messages", "riverbus_app_received_messages_total", "WebSocket messages from the app's clients"),
    Row("received_bytes", "riverbus_app_received_bytes_total", "bytes from the app's clients"),
    Row("sent_bytes", "riverbus_app_sent_bytes_total", "bytes to the app's clients"),
    Row("api_requests", "riverbus_app_api_requests_total", "HTTP API requests with the app's signature"),
    Row("published_events", "riverbus_app_published_events_total", "events published by the HTTP API, one per channel"),
)
LOG = (
    Row("batches", "riverbus_log_batches_total", "batches of the log made durable"),
    Row("writes", "riverbus_log_writes_total", "writes to the log's files"),
    Row("syncs", "riverbus_log_syncs_total", "fdatasync calls"),
    Row("sync_ns_total", "riverbus_log_sync_seconds_total", "time in fdatasync", 1e-9),
    Row("sync_ns_max", "riverbus_log_sync_seconds_max", "the longest fdatasync", 1e-9),
    Row("bytes_written", "riverbus_log_written_bytes_total", "bytes appended to the log"),
    Row("queue_depth", "riverbus_log_queue_batches", "batches that wait for the log's thread"),
    Row("purges", "riverbus_log_purges_total", "times that old files of the log were dropped"),
    Row("disk_bytes", "riverbus_log_disk_bytes", "size of the log's files"),
)


PEERS = Row("peers_up", "riverbus_peer_up", "1 if there is a link to the node")  # by peer
HISTOGRAMS = (
    Row("turns", "riverbus_turn_end_seconds", "time taken by the end of a turn of the loop"),
    Row("lag", "riverbus_loop_lag_seconds", "how late the loop is with what is due"),
    Row("flushes", "riverbus_log_flush_seconds", "from handing a batch to the log until it is on disk; one at a time"),
    Row("applies", "riverbus_apply_seconds", "time taken to learn of a commit, and to apply its entries"),
)
LATENCIES = (
    Row(
        "acknowledgements",
        "riverbus_publish_acknowledge_seconds",
        "from the arrival of a client's publish at this node until it is answered",
    ),
    Row(
        "deliveries",
        "riverbus_publish_deliver_seconds",
        "from the moment when a message is put into the log until this node's subscribers get it; one message a turn",
    ),
)


class Labelled(NamedTuple):
    """A metric for a dictionary of the status: a label has its keys."""

    part: str  # the part of the status that has the field; "" for the status itself
    field: str
    label: str
    name: str
    help: str


LABELLED = (
    Labelled("sessions", "subscriptions", "space", "riverbus_subscriptions", "subscriptions of this node's clients"),
    Labelled("sessions", "commands", "command", "riverbus_commands_total", "commands carried out, by name"),
    Labelled("sessions", "api_answers", "status", "riverbus_api_answers_total", "answers of the HTTP API for backends"),
    Labelled("sessions", "dropped", "reason", "riverbus_dropped_total", "messages and connections given up, by reason"),
    Labelled(
        "",
        "history_cut",
        "reason",
        "riverbus_history_cut_total",
        "messages dropped from history: by a channel's rule (count, bytes, age), or for want of memory",
    ),
)
_BITS = range(7, 23)  # bounds of latencies: 2**7 us to 4 s


class Metrics:
    """`render` returns the answer to /metrics."""

    def __init__(
        self,
        status: Callable[[], Mapping[str, Any]],
        histograms: Mapping[str, Histogram],
        counters: Callable[[], Counters | None] = lambda: None,
    ) -> None:
        """`histograms` has the fields of HISTOGRAMS, and `counters` those of LATENCIES, once the node runs."""
        self._registry = CollectorRegistry()
        self._registry.register(_StatusCollector(status, histograms, counters))
        ProcessCollector(registry=self._registry)

    def render(self) -> bytes:
        return generate_latest(self._registry)


class _StatusCollector(Collector):
    def __init__(
        self,
        status: Callable[[], Mapping[str, Any]],
        histograms: Mapping[str, Histogram],
        counters: Callable[[], Counters | None],
    ) -> None:
        self._status = status
        self._histograms = histograms
        self._counters = counters

    def describe(self) -> Iterable[Metric]:
        return []  # otherwise the registry would call `collect` now, before the node runs

    def collect(self) -> Iterable[Metric]:
        status = self._status()
        if "version" in status:
            yield InfoMetricFamily("riverbus_build", "the version that runs", {"version": str(status["version"])})
        if cluster_id := status.get("cluster_id"):
            yield InfoMetricFamily("riverbus_cluster", "the cluster that this node belongs to", {"id": cluster_id})
        yield from _families(NODE, [({}, {**status, "warning_count": len(status.get("warnings", ()))})])
        shards = [
            ({"shard": str(shard["shard"])}, {**shard, "is_leader": shard["role"] == "leader"})
            for shard in status.get("shards", ())
        ]
        yield from _families(SHARDS, shards)
        sessions = status.get("sessions", {})
        yield from _families(SESSIONS, [({}, sessions)])
        yield from _families(APPS, [({"app_id": app}, traffic) for app, traffic in status.get("apps", {}).items()])
        yield from _peers(status)
        for each in LABELLED:
            yield from _labelled(each, status.get(each.part, {}) if each.part else status)
        yield from _families(LOG, [({}, status.get("log", {}))])
        for row in HISTOGRAMS:
            if (histogram := self._histograms.get(row.field)) is not None:
                yield _histogram(row, histogram)
        if (counters := self._counters()) is not None:
            for row in LATENCIES:
                yield _histogram(row, _in_seconds(getattr(counters, row.field)))


def _families(rows: Iterable[Row], samples: Sequence[tuple[dict[str, str], Mapping[str, Any]]]) -> Iterable[Metric]:
    """A metric for each row whose field is in the samples. A sample has labels and fields."""
    for row in rows:
        found = [(labels, fields[row.field]) for labels, fields in samples if fields.get(row.field) is not None]
        if not found:
            continue
        family = _family(row.name, row.help, list(found[0][0]))
        for labels, value in found:
            family.add_metric(list(labels.values()), float(value) * row.scale)
        yield family


def _family(name: str, text: str, labels: list[str]) -> CounterMetricFamily | GaugeMetricFamily:
    kind = CounterMetricFamily if name.endswith("_total") else GaugeMetricFamily
    return kind(name, text, labels=labels)


def _labelled(each: Labelled, fields: Mapping[str, Any]) -> Iterable[Metric]:
    if values := fields.get(each.field):
        family = _family(each.name, each.help, [each.label])
        for key, value in sorted(values.items()):
            family.add_metric([key], float(value))
        yield family


def _peers(status: Mapping[str, Any]) -> Iterable[Metric]:
    others = [voter for voter in status.get("voters", ()) if voter != status.get("node")]
    if others:
        family = GaugeMetricFamily(PEERS.name, PEERS.help, labels=["peer"])
        for peer in others:
            family.add_metric([name_of(peer)], float(peer in status.get("peers_up", ())))
        yield family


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

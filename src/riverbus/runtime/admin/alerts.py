"""Rules for Prometheus, for `riverbus config alerts`. Each says what is wrong, and what to do about it.

None of them is about load: a cluster that is busy and well fires nothing.
"""

from __future__ import annotations

import json
from collections.abc import Iterator
from typing import NamedTuple

from riverbus.core.model.counters import CLIENTS_MEMORY, REPLIES_UNREAD, TOO_MANY_CURSORS, WINDOW_PASSED


class Alert(NamedTuple):
    name: str
    query: str  # PromQL
    minutes: int  # the condition must hold for so long before anybody is called
    severity: str
    summary: str
    cure: str


_LOST = "|".join((WINDOW_PASSED, TOO_MANY_CURSORS))
_GREEDY = "|".join((REPLIES_UNREAD, CLIENTS_MEMORY))
ALERTS = (
    Alert(
        "RiverbusNotReady",
        "riverbus_node_ready == 0",
        1,
        "critical",
        "{{ $labels.instance }} can't commit: its clients get errors.",
        "`riverbus status` on this node says why. Without a majority, start the nodes that are down.",
    ),
    Alert(
        "RiverbusNodeDown",
        "max by (job, peer) (riverbus_peer_up) == 0",
        1,
        "critical",
        "No node reaches node {{ $labels.peer }}. One more, and the cluster may stop.",
        "Start it again. If its disk is lost, `riverbus member replace` (docs/operate/cluster.md).",
    ),
    Alert(
        "RiverbusAllDown",
        # The other alerts need a node that reports.
        "count by (job) (last_over_time(riverbus_node_ready[1d])) unless on (job) riverbus_node_ready",
        1,
        "critical",
        "No node of {{ $labels.job }} answers Prometheus.",
        "Start the nodes. If they run, check the network, and the token that Prometheus gives them.",
    ),
    Alert(
        "RiverbusLinkBroken",
        "min by (job, peer) (riverbus_peer_up) == 0 and max by (job, peer) (riverbus_peer_up) == 1",
        2,
        "warning",
        "Some nodes reach node {{ $labels.peer }}, and others don't.",
        "Check the network between them: `riverbus status` on each node names the links that it lacks.",
    ),
    Alert(
        "RiverbusDiskFull",
        "riverbus_node_disk_full == 1",
        0,
        "critical",
        "{{ $labels.instance }} refuses publishes: its disk is full.",
        "Make room, or enlarge the disk. It goes on by itself. See limits.disk_reserve.",
    ),
    Alert(
        "RiverbusReplicasDiffer",
        "max by (job) (riverbus_node_replicas_differ) == 1",
        0,
        "critical",
        "The replicas of a shard differ: clients may get different messages and keys, depending on the node.",
        "`riverbus doctor` names the odd node, and says how to replace its data.",
    ),
    Alert(
        "RiverbusWarning",
        "riverbus_node_warnings > 0",
        10,
        "warning",
        "{{ $labels.instance }} serves, but has something to say.",
        "`riverbus doctor` prints its warnings, each with what to do.",
    ),
    Alert(
        "RiverbusClockApart",
        "abs(riverbus_node_clock_ahead_seconds) > 1",
        5,
        "warning",
        "The clock of {{ $labels.instance }} is {{ $value | humanizeDuration }} ahead of the others.",
        "Let chrony or systemd-timesyncd set it. Keys expire and histories age by the nodes' common time.",
    ),
    Alert(
        "RiverbusSlowDisk",
        "rate(riverbus_log_sync_seconds_total[5m]) / rate(riverbus_log_syncs_total[5m]) > 0.1",
        10,
        "warning",
        "A flush to the disk of {{ $labels.instance }} takes {{ $value | humanizeDuration }}: publishes wait for it.",
        "Check who else uses the disk, and whether it is failing (`dmesg`). Or move the data directory.",
    ),
    Alert(
        "RiverbusFollowerBehind",
        "max by (job, shard) (riverbus_shard_commit_index)"
        " - on (job, shard) group_right () riverbus_shard_applied_index > 10000",
        5,
        "warning",
        "{{ $labels.instance }} is {{ $value }} entries behind in shard {{ $labels.shard }}.",
        "It needs more processor time or a faster disk. Until then, fewer nodes may fail.",
    ),
    Alert(
        "RiverbusGatewayBehind",
        "riverbus_gateways_lagging > 0",
        2,
        "warning",
        "Workers or edges of {{ $labels.instance }} lag: their clients get messages late.",
        "`riverbus doctor` names them. They need more processor time, or a faster link to their home.",
    ),
    Alert(
        "RiverbusWorkersRestart",
        "increase(riverbus_workers_restarts_total[15m]) > 2",
        0,
        "warning",
        "Workers of {{ $labels.instance }} end again and again, and each time their clients are disconnected.",
        "The node's log says how they ended. If they were killed, check for a lack of memory (`dmesg`).",
    ),
    Alert(
        "RiverbusEdgeNotReady",
        "riverbus_edge_ready == 0",
        2,
        "critical",
        "The edge {{ $labels.instance }} can't serve its clients.",
        "GET /readyz on its admin port says why. Without a home, check the network, and its secret.",
    ),
    Alert(
        "RiverbusEdgeLost",
        "riverbus_edges_lost > 0",
        2,
        "warning",
        "An edge of {{ $labels.instance }} is gone, though nobody has stopped it.",
        "`riverbus doctor` names it. See its log, check for a lack of memory (`dmesg`), and start it again.",
    ),
    Alert(
        "RiverbusLoopHeld",
        "histogram_quantile(0.99, sum by (job, instance, le) (rate(riverbus_loop_lag_seconds_bucket[5m]))) > 0.25",
        10,
        "warning",
        "{{ $labels.instance }} keeps all its clients waiting for {{ $value | humanizeDuration }} again and again.",
        "The machine has no processor time to spare: give it some, or spread clients over more nodes.",
    ),
    Alert(
        "RiverbusSlowPublishes",
        "histogram_quantile(0.99, sum by (job, instance, le) (rate(riverbus_publish_acknowledge_seconds_bucket[5m])))"
        " > 0.5",
        10,
        "warning",
        "One of a hundred publishes at {{ $labels.instance }} waits for {{ $value | humanizeDuration }}.",
        "See whether the disks are slow (riverbus_log_sync_seconds_total), or the nodes have no processor time left.",
    ),
    Alert(
        "RiverbusUnknownOutcomes",
        "sum by (job) (increase(riverbus_shard_unknown_outcomes_total[15m])) > 0",
        0,
        "warning",
        "Publishes were answered with -UNKNOWN: perhaps accepted, perhaps not.",
        "Usual when a node is cut off. If it goes on, `riverbus status` says why. "
        "See docs/reference/protocol-extensions.md for retries.",
    ),
    Alert(
        "RiverbusSubscribersLose",
        f'sum by (job, instance, reason) (increase(riverbus_dropped_total{{reason=~"{_LOST}"}}[15m])) > 0',
        0,
        "warning",
        "Slow subscribers of {{ $labels.instance }} have missed messages for ever ({{ $labels.reason }}).",
        "Make them quicker, or keep more history: `riverbus doctor` names the channels, and the rules to raise.",
    ),
    Alert(
        "RiverbusClientsCutOff",
        f'sum by (job, instance, reason) (increase(riverbus_dropped_total{{reason=~"{_GREEDY}"}}[15m])) > 0',
        0,
        "warning",
        "{{ $labels.instance }} has disconnected clients that don't read their replies ({{ $labels.reason }}).",
        "The node's log names them. They should read as they write; limits.client_memory is what all may hold.",
    ),
    Alert(
        "RiverbusHistoryShort",
        'sum by (job) (increase(riverbus_history_cut_total{reason="memory"}[15m])) > 0',
        0,
        "warning",
        "History is cut for want of memory: who comes back late misses messages.",
        "Raise limits.retained, and give the nodes more memory if they lack it.",
    ),
    Alert(
        "RiverbusHistoryNearlyFull",
        "max by (job) (riverbus_history_stored_bytes / riverbus_history_stored_limit_bytes) > 0.8",
        10,
        "warning",
        "History on disk takes {{ $value | humanizePercentage }} of its budget. Next, channels are cut and XADD fails.",
        "Raise limits.stored if the disks have room, or delete what you no longer need.",
    ),
    Alert(
        "RiverbusWritesRefused",
        "max by (job, reason) (increase(riverbus_writes_refused_total[5m])) > 0",
        0,
        "critical",
        "Writes get -OOM: the budget of {{ $labels.reason }} is used up.",
        "Raise limits.retained (memory) or limits.stored (disk), or delete what you no longer need.",
    ),
    Alert(
        "RiverbusHistoryDamaged",
        "riverbus_history_damaged > 0",
        0,
        "critical",
        "{{ $labels.instance }} has a damaged file of history: commands that need it fail there.",
        "`riverbus doctor` names the file. Check the disk, and see docs/use/history-on-disk.md#damaged-files.",
    ),
    Alert(
        "RiverbusSnapshotsFail",
        "increase(riverbus_shard_snapshots_failed_total[1h]) > 3",
        0,
        "warning",
        "{{ $labels.instance }} can't write snapshots of shard {{ $labels.shard }}: its log grows.",
        "`riverbus status` has the reason. Most often the disk is full.",
    ),
    Alert(
        "RiverbusFewDescriptors",
        "process_open_fds / process_max_fds > 0.9 and on (job, instance) riverbus_node_ready",
        5,
        "warning",
        "{{ $labels.instance }} will soon refuse connections: it has few file descriptors left.",
        "Raise LimitNOFILE of its service, or `ulimit -n`, and start it again.",
    ),
    Alert(
        "RiverbusOtherCluster",
        "count by (job) (count by (job, id) (last_over_time(riverbus_cluster_info[1d]))) > 1",
        0,
        "warning",
        "The nodes have had more than one cluster id within a day: a new cluster does not have the old one's data.",
        "After a restore this is as it should be. Otherwise stop the nodes, and see whether their volumes are mounted.",
    ),
    Alert(
        "RiverbusNoBackup",
        # A node forgets its last backup when it starts, and Prometheus does not.
        "time() - (max by (job) (max_over_time(riverbus_node_backup_timestamp_seconds[14d])) > 0) > 86400",
        120,  # a daily backup may take longer than the one before, and summer time makes one day longer
        "warning",
        "The last whole backup is {{ $value | humanizeDuration }} old.",
        "See why the job that takes backups fails, and take one now: `riverbus backup save FILE`.",
    ),
    Alert(
        "RiverbusVersionsDiffer",
        "count by (job) (count by (job, version) (riverbus_build_info)) > 1",
        1440,
        "warning",
        "An upgrade was begun a day ago, and not finished.",
        "Upgrade the other nodes, then run `riverbus upgrade finalize`.",
    ),
)


def alerts_text() -> str:
    """A file for Prometheus' rule_files."""
    return "\n".join(_lines()) + "\n"


def _lines() -> Iterator[str]:
    yield "# Made by `riverbus config alerts`. Name this file in rule_files of prometheus.yml."
    yield "groups:"
    yield "  - name: riverbus"
    yield "    rules:"
    for alert in ALERTS:
        yield f"      - alert: {alert.name}"
        yield f"        expr: {json.dumps(alert.query)}"
        yield f"        for: {alert.minutes}m"
        yield f"        labels: {{severity: {alert.severity}}}"
        yield "        annotations:"
        yield f"          summary: {json.dumps(alert.summary)}"
        yield f"          description: {json.dumps(alert.cure)}"

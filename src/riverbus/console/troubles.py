"""The table of all that may be wrong with a cluster. Findings, alerts and the handling of warnings derive from it.

A `Trouble` is a finding of doctor.py, and may have an alert for Prometheus (admin/dashboard.py). If nodes warn of
it, its `poll` is a `Warned`, which also says what readers may see of the warning (runtime/admin/guards.py). The worst
come first. Dropped messages and connections are counted and logged by `REASONS` in core/model/counters.py.

A cure never loses data: it has no command that removes any or lowers a limit. Where deleting helps, that comes last,
and is only for what the operator no longer needs. A busy cluster fires no alert while it has headroom.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping

from riverbus.console import backups, detectors, headroom, outboxes, webhooks
from riverbus.console.detectors import Alert, Fields, Trouble, Warned
from riverbus.console.facts import Facts
from riverbus.core.model.budgets import BUDGETS, LOOP_MINUTES, LOOP_REMEDIES, LOOP_WARNS_ABOVE, OF_CLUSTER, OR_DELETE
from riverbus.core.model.counters import CLIENTS_MEMORY, REPLIES_UNREAD, TOO_MANY_CURSORS, WINDOW_PASSED
from riverbus.core.pusher.provider_keys import FAILING_JWKS
from riverbus.core.pusher.served_apps import UNSERVED_APPS
from riverbus.core.sessions.relay_problems import RELAY_OF
from riverbus.core.storage.retention import APP_STORAGE
from riverbus.messages import OUTSIDE_LABEL


def _other_warnings(facts: Facts) -> Iterator[Fields]:
    return detectors.other_warnings(facts, tuple(subject for warned in WARNED for subject in warned.subjects))


def _nearly_full(names: Iterable[str]) -> str:
    """Returns PromQL for the shares of those of these budgets that are nearly full. The cluster's come once."""
    alike: dict[tuple[str, float], list[str]] = {}
    for name in names:
        labels = "job, budget" if BUDGETS[name] in OF_CLUSTER else "job, instance, budget"
        alike.setdefault((labels, BUDGETS[name].warns_from), []).append(name)
    return " or ".join(
        f'max by ({labels}) (riverbus_budget_used{{budget=~"{"|".join(some)}"}} / riverbus_budget_limit) >= {share}'
        for (labels, share), some in alike.items()
    )


def _advice(remedy: str) -> str:
    return f"What to do: {remedy}. {_GUIDE}."


def _by_label(label: str, texts: Mapping[str, str]) -> str:
    """Returns a template with which Prometheus chooses one of the texts."""
    return "".join(f'{{{{ if eq $labels.{label} "{value}" }}}}{text}{{{{ end }}}}' for value, text in texts.items())


def _largest_app(medium: str) -> str:
    """Returns a template with which Prometheus names the app that stores the most in a medium, if there are apps."""
    stored = f"riverbus_app_stored_bytes{{job='%s', medium=~'{medium}', app_id!='{OUTSIDE_LABEL}'}}"
    query = f"topk(1, sum by (app_id) (max by (app_id, medium) ({stored})))"
    words = " (the largest app is {{ .Labels.app_id }})"
    return f'{{{{ range printf "{query}" $labels.job | query }}}}{words}{{{{ end }}}}'


_LARGEST_BY_BUDGET = {name: _largest_app("|".join(media)) for name, media in detectors.MEDIA.items()}
_GUIDE = "See docs/operate/growing.md"
_WITH_OWN_ALERT = ("stored", "files")
_REMEDIES = {name: budget.remedy for name, budget in BUDGETS.items() if name not in _WITH_OWN_ALERT}
_LOOP_WORK = f"rate(riverbus_loop_work_seconds_total[{LOOP_MINUTES}m])"
_GOOD_BACKUP = "max by (job) (riverbus_backup_success_timestamp_seconds)"
_BACKUP_PERIOD = "min by (job) (riverbus_backup_period_seconds > 0)"
_LOST = "|".join((WINDOW_PASSED, TOO_MANY_CURSORS))
_GREEDY = "|".join((REPLIES_UNREAD, CLIENTS_MEMORY))

TABLE: tuple[Trouble | Alert, ...] = (
    Trouble(
        "two_clusters",
        detectors.two_clusters,
        "the nodes belong to different clusters: {who}",
        "clients see different messages and keys depending on the node that they connect to",
        "check the addresses. If a node lost its disk and then founded a new cluster, back it up, stop it, and "
        "replace its disk as described in docs/operate/cluster.md",
        severity="broken",
    ),
    Trouble(
        "replicas_differ",
        Warned(detectors.REPLICAS, headline=None),
        "{what}",
        "clients may see different messages and keys depending on the node that they connect to",
        "{cure}",
        severity="broken",
        alert=Alert(
            "RiverbusReplicasDiffer",
            "max by (job) (riverbus_node_replicas_differ) == 1",
            0,
            "The replicas of a shard have diverged, so clients may see different messages and keys on different nodes.",
            "`riverbus doctor` identifies the diverged node and explains how to replace its data.",
            severity="critical",
        ),
    ),
    Trouble(
        "node_down",
        detectors.down,
        "node {node} does not respond, and no other node is connected to it",
        "the cluster still has a quorum, but stops accepting writes if it loses {more} more of its voters",
        "{admit}restart the node. If it is already running, check its network. If its disk is permanently lost, run: "
        "riverbus member replace {number}",
        severity="broken",
        alert=Alert(
            "RiverbusNodeDown",
            "max by (job, peer) (riverbus_peer_up) == 0",
            1,
            "No node can reach node {{ $labels.peer }}. If another node fails, the cluster may lose its quorum.",
            severity="critical",
        ),
    ),
    Trouble(
        "no_majority",
        detectors.no_majority,
        "node {asked} cannot reach node {missing}, and therefore has no quorum",
        "writes fail on node {asked}. If the other nodes can reach each other, they may still have a quorum",
        "{admit}check the machines of the unreachable nodes, because a crash and a network partition look the same "
        "from here. Start any node that is down, and make sure that all nodes can reach each other's peer ports{last}",
        severity="broken",
    ),
    Trouble(
        "node_cut_off",
        detectors.cut_off,
        "node {node} is running but is cut off from the quorum: it has no connection to node {others}",
        "the other nodes still have a quorum, but node {node} cannot accept writes",
        "{admit}make sure that this node and the others can reach each other's peer ports in both directions. Check "
        "the network, the firewalls, and the address that the node advertises (peer.advertise)",
        severity="broken",
    ),
    Trouble(
        "link_falls_silent",
        detectors.falling_silent,
        "the connection between node {one} and node {other} repeatedly stalls soon after it is established",
        "while one of these nodes is the leader, writes from the other node's clients are slow or fail",
        "the network may be dropping large packets (MTU). Run `ping -M do -s 1472` from one machine to the other, and "
        "lower the MTU of their interfaces to the largest size that arrives",
        severity="broken",
    ),
    Trouble(
        "node_mute",
        detectors.mute,
        "node {node} is connected to the other nodes but does not respond",
        "the node is starting, is paused (SIGSTOP) or has hung, so its clients have to wait",
        "check the node's log, and GET /readyz on its admin port. If that request gets no response either, restart "
        "the node",
        severity="broken",
    ),
    Trouble(
        "link_cut",
        detectors.cut_links,
        "node {one} and node {other} are both running but are not connected to each other",
        "while one of these nodes is the leader, the other node's clients cannot write",
        "{admit}make sure that each node can reach the other's peer port (check peer.listen, firewalls and routes)",
        severity="broken",
        alert=Alert(
            "RiverbusLinkBroken",
            "min by (job, peer) (riverbus_peer_up) == 0 and max by (job, peer) (riverbus_peer_up) == 1",
            2,
            "Some nodes can reach node {{ $labels.peer }}, but others cannot.",
        ),
    ),
    Trouble(
        "disk_full",
        detectors.disk_full,
        "the disk of node {nodes} is full{largest}: {reasons}",
        "nodes with free space take over. If there are none, the cluster accepts only writes that remove data",
        "writes resume automatically once there is free space. Enlarge the disk, or free space outside the data "
        f"directory (check df, df -i and quotas), {OR_DELETE}",
        severity="broken",
        alert=Alert(
            "RiverbusDiskFull",
            "riverbus_node_disk_full == 1",
            0,
            "{{ $labels.instance }} rejects publishes because its disk is full" + _LARGEST_BY_BUDGET["disk"] + ".",
            "See limits.disk_reserve.",
            severity="critical",
        ),
    ),
    Trouble(
        "unready",
        detectors.unready,
        "node {node} cannot accept writes: {reasons}",
        "the node rejects writes, and clients that know the addresses of other nodes switch to those nodes",
        "fix the problems that `riverbus status` reports for the node. GET /readyz on its admin port shows when the "
        "node is ready again",
        severity="broken",
        alert=Alert(
            "RiverbusNotReady",
            "riverbus_node_ready == 0",
            1,
            "{{ $labels.instance }} cannot commit writes, so its clients receive errors.",
            "If there is no quorum, start the nodes that are down.",
            severity="critical",
        ),
    ),
    Trouble(
        "flush_stalled",
        detectors.each(detectors.flush_stalled),
        "the disk of node {node} has not finished a flush for {time}",
        "publishes depend on the disks of the other nodes, and fail if those nodes do not form a quorum",
        "check the disk (dmesg, iostat -x 1). Until it is healthy, move leadership off the node: riverbus drain "
        "{number}",
        severity="broken",
    ),
    Trouble(
        "certificate_over",
        detectors.certificates(is_over=True),
        "the certificate {setting} of node {node} expired {time} ago",
        "clients and nodes that verify the certificate cannot connect",
        "replace the certificate file. The node reloads it within 10 s",
        severity="broken",
    ),
    Trouble(
        "history_damaged",
        Warned(detectors.DAMAGED, headline=None, poll=detectors.each(detectors.history_damaged)),
        "the history of node {node} is damaged: {damage}",
        "commands that need the damaged part fail on this node",
        "check the disk (dmesg), and keep a copy of the data directory. The node repairs itself from the other nodes. "
        "If the repair fails, and only while all other nodes are running and undamaged, run: riverbus member replace "
        "{number}. If there are no other nodes, put the original file back, or see docs/operate/backup.md",
        severity="broken",
        alert=Alert(
            "RiverbusHistoryDamaged",
            "riverbus_history_damaged > 0",
            0,
            "{{ $labels.instance }} has a damaged history file. Commands that need the file fail on this node.",
            "See docs/use/history-on-disk.md#damaged-files.",
            severity="critical",
        ),
    ),
    Trouble(
        "history_full",
        Warned(detectors.DISK_BUDGET, headline=None),
        "{what}",
        "writes are rejected with -OOM",
        f"raise limits.stored if the disks have free space, {OR_DELETE}",
        severity="broken",
    ),
    Trouble(
        "budget_nearly_full",
        headroom.nearly_full_budgets,
        "{owner}{node} is at {share} of its limit for {title}: {used} of {most}{largest}",
        "{effect}",
        f"{{cure}}. {_GUIDE}",
    ),
    Alert(
        "RiverbusBudgetNearlyFull",
        _nearly_full(_REMEDIES),
        5,
        "{{ or $labels.instance $labels.job }} is at {{ $value | humanizePercentage }} of its limit for "
        "{{ $labels.budget }}" + _by_label("budget", _LARGEST_BY_BUDGET) + ".",
        _advice(_by_label("budget", _REMEDIES)),
    ),
    Alert(
        "RiverbusHistoryNearlyFull",
        f"max by (job) ({_nearly_full(['stored'])})",
        10,
        "History on disk is at {{ $value | humanizePercentage }} of its limit. Near the limit, channels lose their "
        "oldest messages, and then XADD fails" + _largest_app("disk") + ".",
        _advice(BUDGETS["stored"].remedy),
    ),
    Alert(
        "RiverbusFewDescriptors",
        # Nodes of the release before have only the second.
        f"{_nearly_full(['files'])} or on (job, instance) "
        "(process_open_fds / process_max_fds > 0.9 and on (job, instance) riverbus_node_ready)",
        5,
        "{{ $labels.instance }} is running out of file descriptors, and will soon refuse connections.",
        _advice(BUDGETS["files"].remedy),
    ),
    Trouble(
        "loop_nearly_full",
        headroom.nearly_full_loops,
        f"node {{node}} has spent {{share}} of the last {LOOP_MINUTES} minutes on work that grows with the load "
        "({used})",
        "if the load increases, writes and deliveries will be delayed",
        f"{{cure}}. {_GUIDE}",
    ),
    Alert(
        "RiverbusLoopNearlyFull",
        f"topk by (job, instance) (1, {_LOOP_WORK}) "
        f"and on (job, instance) sum by (job, instance) ({_LOOP_WORK}) > {LOOP_WARNS_ABOVE}",
        0,
        "The event loop of {{ $labels.instance }} is nearly saturated. The largest part of its work is "
        "{{ $labels.part }}, at {{ $value | humanizePercentage }}.",
        _advice(_by_label("part", LOOP_REMEDIES)),
    ),
    Trouble(
        "disk_soon_full",
        detectors.each(detectors.disk_soon_full),
        "the disk of node {node} will be full in {time} at the current rate ({free} free){largest}",
        "once the disk is full, publishes are rejected",
        f"enlarge the disk, or free space outside the data directory, {OR_DELETE}",
    ),
    Trouble(
        "unwritten",
        Warned(*detectors.FILES, headline=None, poll=detectors.unwritten),
        "on node {node}, {text}",
        "the node still serves clients, but rejects publishes once the log fills the disk, and its next start may fail",
        "free disk space outside the data directory (check df, df -i and quotas), and make sure that the node's user "
        "can write to the data directory. The node retries automatically",
        alert=Alert(
            "RiverbusSnapshotsFail",
            "increase(riverbus_shard_snapshots_failed_total[1h]) > 3",
            0,
            "{{ $labels.instance }} cannot write snapshots of shard {{ $labels.shard }}, so its log keeps growing.",
        ),
    ),
    Trouble(
        "change_stalled",
        Warned(detectors.CHANGE, headline=None),
        "{what}",
        "until the change completes, the cluster may tolerate fewer failures than you expect",
        "{cure}",
    ),
    Trouble(
        "workers_ending",
        detectors.each(detectors.workers_ending),
        "workers of node {node} have exited {times} times in ten minutes ({names})",
        "each time, the worker's clients are disconnected and have to reconnect to another worker",
        "check the node's log for why the workers exited, and report any traceback. If they were killed, the machine "
        "may be low on memory (dmesg)",
        alert=Alert(
            "RiverbusWorkersRestart",
            "increase(riverbus_workers_restarts_total[15m]) > 2",
            0,
            "Workers of {{ $labels.instance }} exit repeatedly, which disconnects their clients each time.",
        ),
    ),
    Trouble(
        "edge_lost",
        detectors.edges_lost(is_back=False),
        "edge {edge} disconnected unexpectedly from node {home} {time} ago, and has not connected to another node",
        "its clients ({clients}) are disconnected or receive no messages",
        "if the edge was killed, restart it, and check whether the machine ran out of memory (dmesg). If the edge is "
        "running, GET /readyz on its admin port shows why it has no upstream node",
        alert=Alert(
            "RiverbusEdgeLost",
            "riverbus_edges_lost > 0",
            2,
            "An edge of {{ $labels.instance }} has disconnected unexpectedly.",
        ),
    ),
    Trouble(
        "edge_restarted",
        detectors.edges_lost(is_back=True),
        "edge {edge} exited unexpectedly {time} ago, and has been restarted",
        "its clients ({clients}) were disconnected",
        "check the edge's log for why it exited. If it was killed, the machine may be low on memory (dmesg)",
        severity="note",
    ),
    Trouble(
        "gateway_behind",
        detectors.gateways_behind,
        "{gateway} of node {node} is {time} behind",
        "its clients ({clients}) receive messages with that delay, and lose any that drop out of the history in the "
        "meantime",
        "check its CPU usage and, for an edge, its network. If it is overloaded, add workers or edges",
        alert=Alert(
            "RiverbusGatewayBehind",
            "riverbus_gateways_lagging > 0",
            2,
            "Workers or edges of {{ $labels.instance }} are lagging, so their clients receive messages late.",
        ),
    ),
    Trouble(
        "late_subscriber",
        detectors.late_subscribers,
        "the subscriber {who} on node {node} is {late} behind in {channel}",
        "{loses}. It receives a gap notification for lost messages",
        "speed up the subscriber, or raise the retention limits in the channel's current rule (BUS.RULE LIST) while "
        "keeping the rule's other fields",
    ),
    Trouble(
        "short_history",
        detectors.gaps,
        "subscribers of {channel} needed messages that were no longer in its history ({times} in the last hour, most "
        "recently {client})",
        "the subscribers missed messages, and were disconnected or received a gap notification",
        "{cure}",
        alert=Alert(
            "RiverbusSubscribersLose",
            f'sum by (job, instance, reason) (increase(riverbus_dropped_total{{reason=~"{_LOST}"}}[15m])) > 0',
            0,
            "Slow subscribers of {{ $labels.instance }} have permanently missed messages ({{ $labels.reason }}).",
            "Speed up the subscribers, or retain more history. `riverbus doctor` lists the channels and the rules to "
            "change.",
        ),
    ),
    Trouble(
        "rule_misses_app",
        Warned(detectors.APP_RULE, headline="a rule does not match the channels of an app"),
        "{what}",
        "a different rule applies to the app's channels, and may retain less history than you expect",
        "{cure}",
    ),
    Trouble(
        "app_storage_full",
        Warned(APP_STORAGE, headline=None),  # readers see the IDs of apps in the metrics too
        "{what}",
        "only these apps are affected",
        "{cure}",
    ),
    Trouble(
        "unserved_apps",
        Warned(UNSERVED_APPS, headline="a node does not serve some of its apps"),
        "{what}",
        "this node and its workers and edges reject the clients of these apps",
        "{cure}",
    ),
    Trouble(
        "failing_jwks",
        Warned(FAILING_JWKS, headline="a node cannot fetch keys from an identity provider"),
        "{what}",
        "the node keeps using the keys that it last fetched, and rejects tokens signed with any other key",
        "{cure}",
    ),
    Trouble(
        "webhook_events_dropped",
        webhooks.dropping,
        "events for the webhook {url} of app {app} were given up recently ({count}), the last one in the channel "
        "{channel}. The last error: {error}",
        "the backend will never receive these events",
        "make the handler respond with 2xx to every event, even to one that it cannot process. To watch further "
        "failures as they happen: riverbus app log {app} --kind webhook",
    ),
    Trouble(
        "webhook_failing",
        webhooks.failing,
        "requests to the webhook {url} of app {app} are failing: {error}. Events waiting: {waiting}, the oldest for "
        "{time}",
        "events wait for up to a day while the backend accepts nothing. If it accepts other events, a rejected event "
        "is given up after the webhook's `retry` period",
        "check the backend's responses: riverbus app log {app} --kind webhook. If requests time out, lower the "
        "webhook's concurrency to the number of workers that the backend has. If the certificate is not trusted, "
        "name its authority in the nodes' SSL_CERT_FILE",
    ),
    Trouble(
        "webhooks_behind",
        webhooks.behind,
        "a webhook event of app {app} has been waiting {time} for delivery to {url}. Events waiting: {waiting}",
        "the backend receives events late. Events are dropped if too many are waiting",
        "check the backend's responses: riverbus app log {app} --kind webhook. If they are 2xx, raise the webhook's "
        "concurrency or batch, or make the backend respond faster. For a single busy channel, raise batch",
        alert=Alert(
            "RiverbusWebhooksBehind",
            f"max by (job, app) (riverbus_webhook_oldest_seconds) > {webhooks.BEHIND_S}",
            2,
            "The webhooks of app {{ $labels.app }} are delayed by {{ $value | humanizeDuration }}.",
        ),
    ),
    Trouble(
        "outbox_relay_failing",
        Warned(RELAY_OF, headline="a relay of an outbox reports a problem", poll=outboxes.failing),
        "{problem}",
        "unless another relay works, the outbox's events may wait in the database, and browsers may show stale data",
        "remove the cause. The relay retries by itself, and loses no event",
    ),
    Trouble(
        "outbox_silent",
        outboxes.silent,
        "no relay of the outbox {outbox} has reported for {time}",
        "the outbox's events accumulate in the database, and browsers show stale data",
        "start a relay: riverbus outbox DATABASE_URL --app ID. If a relay is already running, check its log. Only if "
        "the outbox is no longer in use, run: riverbus outbox forget {outbox}",
        alert=Alert(
            "RiverbusOutboxSilent",
            f"min by (job, outbox) (riverbus_outbox_silent_seconds) > {outboxes.SILENT_S}",
            2,
            "No relay of the outbox {{ $labels.outbox }} is reporting, so browsers show stale data.",
            severity="critical",
        ),
    ),
    Trouble(
        "outbox_behind",
        outboxes.behind,
        "the oldest row of the outbox {outbox} has waited for {time}",
        "the outbox's events are delayed, but none is lost",
        "check whether the backlog is shrinking: riverbus outbox status DATABASE_URL. If it is not, check the "
        "database for high load and long transactions, and run the relay close to the database. Adding relays does "
        "not increase throughput",
        alert=Alert(
            "RiverbusOutboxBehind",
            f"min by (job, outbox) (riverbus_outbox_oldest_row_seconds) > {outboxes.BEHIND_S}",
            5,
            "The events of the outbox {{ $labels.outbox }} are delayed by {{ $value | humanizeDuration }}.",
        ),
    ),
    Trouble(
        "outbox_refused",
        outboxes.refused,
        "the bus has rejected rows of the outbox {outbox} ({count})",
        "no subscriber received these events. The rows are kept in the table riverbus_outbox_refused",
        "list the reasons: riverbus outbox status DATABASE_URL. Fix the causes, and then run: riverbus outbox retry "
        "DATABASE_URL",
        alert=Alert(
            "RiverbusOutboxRefusedRows",
            "min by (job, outbox) (riverbus_outbox_refused_rows) > 0",
            0,
            "The bus has rejected rows of the outbox {{ $labels.outbox }}.",
        ),
    ),
    Trouble(
        "setting_in_doubt",
        Warned(detectors.IN_DOUBT, headline="there is a {subject}", poll=detectors.in_doubt),
        "node {node} may be misconfigured: {cause}",
        "if the setting is applied as written, data could be lost or exposed",
        "{remedy}. Then reload the node's configuration, or restart the node if you changed an environment variable",
    ),
    Trouble(
        "backup_failed",
        backups.failed,
        "a backup failed on node {node}: {why}",
        "{age}",
        "fix the cause. A scheduled backup is retried automatically, and immediately after a configuration reload",
        alert=Alert(
            "RiverbusBackupFailing",
            f"riverbus_backup_failure_timestamp_seconds > on (job) group_left () {_GOOD_BACKUP}",
            15,
            "Backups are failing on {{ $labels.instance }} ({{ $labels.reason }}).",
        ),
    ),
    Trouble(
        "backup_warned",
        backups.warned,
        "the last backup on node {node} finished with a warning: {warning}",
        "the backup is stored and verified, but backups may not be retained as you expect",
        "fix the cause. The next backup repeats the check, or you can take a backup now: riverbus backup run",
    ),
    Trouble(
        "backup_overdue",
        backups.overdue,
        "{age}, but a backup is due every {every}",
        "if all disks are lost, any data that is not in a backup is lost too",
        "check the nodes' logs for a backup that is still running, or take a backup now: riverbus backup run",
        alert=Alert(
            "RiverbusBackupOverdue",
            f"time() - {_GOOD_BACKUP} > {_BACKUP_PERIOD} + {backups.LATE_S // 2}",
            backups.LATE_S // 2 // 60,  # the other half, which is all that the first backup gets
            "A scheduled backup is overdue.",
        ),
    ),
    Trouble(
        "open_users",
        detectors.each(detectors.open_users),
        "node {node} is reachable from other machines, and has users without a password ({count})",
        "anyone who can connect to resp.listen can use the bus",
        "find the users that have nopass in ACL LIST. Disable each one (off), or set a password: ACL SETUSER NAME "
        "resetpass >PASSWORD",
    ),
    Trouble(
        "certificate",
        detectors.certificates(is_over=False),
        "the certificate {setting} of node {node} expires in {time}",
        "once it expires, clients and nodes that verify the certificate cannot connect",
        "replace the certificate file. The node reloads it within 10 s",
    ),
    Trouble(
        "clock",
        Warned(detectors.CLOCK, headline=None, poll=detectors.clocks),
        "{text}",
        "if the clock is off by 10 s or more, the node does not lead any shard that another node can lead",
        "run NTP on the machine of node {node}: timedatectl set-ntp true",
        alert=Alert(
            "RiverbusClockApart",
            "abs(riverbus_node_clock_ahead_seconds) > 1",
            5,
            "The clock of {{ $labels.instance }} is {{ $value | humanizeDuration }} ahead of the others.",
            "Key expiry and history retention use the cluster's common time.",
        ),
    ),
    Trouble(
        "disks_slow",
        detectors.each(detectors.disks_slow),
        "the disks of a majority of nodes take a second or more to flush, as measured by node {node}",
        "commands wait for up to two flushes, and changing the leader would not help",
        "check the storage that the nodes share, and its IOPS quota (iostat -x 1). If commands time out in the "
        "meantime, raise limits.failover_wait",
    ),
    Trouble(
        "flush_slow",
        detectors.each(detectors.flush_slow),
        "a flush to the disk of node {node} takes {ms} ms",
        "writes may be slow, because each one is acknowledged only after it is persisted on a quorum",
        "move the data directory (node.data) to a dedicated or faster disk. Use iostat -x 1 to check for other load "
        "on the disk",
        alert=Alert(
            "RiverbusSlowDisk",
            "rate(riverbus_log_sync_seconds_total[5m]) / rate(riverbus_log_syncs_total[5m]) > 0.1",
            10,
            "A flush to the disk of {{ $labels.instance }} takes {{ $value | humanizeDuration }}, which delays "
            "publishes.",
            "Check whether the disk is failing (`dmesg`).",
        ),
    ),
    Trouble(
        "behind",
        detectors.behind,
        "node {node} is {time} behind its leader",
        "the node's subscribers receive messages with that delay, and the node cannot take over if another node fails",
        "check the node's CPU usage, disk and network in `riverbus top`",
        alert=Alert(
            "RiverbusFollowerBehind",
            "max by (job, shard) (riverbus_shard_commit_index)"
            " - on (job, shard) group_right () riverbus_shard_applied_index > 10000",
            5,
            "{{ $labels.instance }} is {{ $value }} entries behind in shard {{ $labels.shard }}.",
        ),
    ),
    Trouble(
        "group_unread",
        detectors.unread,
        "{count} of {stream} are waiting for the group {group}, the oldest for {time}, and no consumer is reading",
        "the entries are not being processed, and the stream cannot be trimmed to what all groups have read",
        "start the group's consumers. To list the consumers that it has had, run: {select}XINFO CONSUMERS {names}",
    ),
    Trouble(
        "group_pending",
        detectors.pending,
        "the consumer {consumer} of group {group} has held an entry of {stream} for {time} without XACK",
        "no other consumer processes the entry. The group has {count} pending entries",
        "reassign old pending entries to another consumer: {select}XAUTOCLAIM {names} CONSUMER {ms} 0",
    ),
    Trouble(
        "loop_held",
        detectors.each(detectors.loop_held),
        "the event loop of node {node} was blocked {times} times in ten minutes, for up to {ms} ms, in {location}",
        "all clients of the node wait while its event loop is blocked",
        "find the stack trace in the node's log (`the event loop was held`), and report it together with what clients "
        "were doing at the time",
    ),
    Trouble(
        "stolen",
        detectors.each(detectors.stolen),
        "other virtual machines on the same host take {share} of the CPU time of node {node} (steal time)",
        "all work on the node is delayed, at unpredictable times",
        "move the node to another host, or to a machine with dedicated CPUs",
    ),
    Trouble(
        "crowded",
        detectors.each(detectors.crowded),
        "other programs are using all CPUs on the machine of node {node}, which delays its event loop by up to {lag} "
        "ms",
        "the node's clients see the same delay",
        "stop or move the other programs, or give the node a higher CPU priority (CPUWeight= in its systemd service)",
    ),
    Trouble(
        "busy_channel",
        detectors.busy_channel,
        "the channel {channel} carries {share} of all traffic, and the event loop of node {node} is saturated",
        "all other channels are delayed too. Every node applies every message, so adding nodes or channels does not "
        "help",
        "make the channel's publishers send messages in batches (pipelining), or move the channel to its own cluster",
    ),
    Trouble(
        "uneven",
        detectors.uneven,
        "node {most} leads {many} shards, and node {least} leads {few}",
        "node {most} carries more load than necessary",
        "if leadership was transferred manually, run: riverbus transfer SHARD auto. `riverbus member list` shows "
        "which node leads each shard",
    ),
    Trouble(
        "releases",
        detectors.releases,
        "nodes run different releases: {releases}",
        "features of the newer release are unavailable until the upgrade is finalized",
        "to see the next step, run: riverbus upgrade status",
        alert=Alert(
            "RiverbusVersionsDiffer",
            "count by (job) (count by (job, version) (riverbus_build_info)) > 1",
            1440,
            "The nodes have been running different releases for a day, so an upgrade is unfinished.",
            "Upgrade the other nodes, then run `riverbus upgrade finalize`.",
        ),
    ),
    Trouble(
        "upgrade_unfinished",
        Warned(detectors.UPGRADE, headline=None, poll=detectors.unfinalized),
        "the upgrade has not been finalized",
        "you can still roll back, but these features are unavailable: {features}",
        "once all nodes and edges run the new release and you no longer need to roll back, run: riverbus upgrade "
        "finalize",
    ),
    Trouble(
        "configurations",
        Warned(
            detectors.CONFIGURATION, headline="the {subject} differs from this node's", poll=detectors.configurations
        ),
        "{text}",
        "clients see different users and limits depending on the node that they connect to",
        "make the configuration files identical, choosing the rules and limits that retain more data. Then run on "
        "each node: riverbus config reload",
    ),
    Trouble(
        "warning",
        _other_warnings,
        "{text}",
        "node {nodes} reports this warning",
        "look up the warning in docs/reference/log-events.md",
        alert=Alert(
            "RiverbusWarning",
            "riverbus_node_warnings > 0",
            10,
            "{{ $labels.instance }} is serving clients, but reports a warning.",
        ),
    ),
    Trouble(
        "python",
        detectors.each(detectors.slow_python),
        "Python {python} on node {node} was compiled without optimizations",
        "the node runs about 25% slower",
        "use your distribution's Python, or compile it with --enable-optimizations --with-lto",
    ),
    # Doctor has no finding for these: they need the past, or figures that are not among its facts.
    Alert(
        "RiverbusAllDown",
        # The other alerts need a node that reports.
        "count by (job) (last_over_time(riverbus_node_ready[1d])) unless on (job) riverbus_node_ready",
        1,
        "No node of {{ $labels.job }} responds to Prometheus.",
        "Start the nodes. If they are running, check the network and the token that Prometheus sends.",
        severity="critical",
    ),
    Alert(
        "RiverbusEdgeNotReady",
        "riverbus_edge_ready == 0",
        2,
        "The edge {{ $labels.instance }} cannot serve its clients.",
        "GET /readyz on the edge's admin port shows the reason. If the edge has no upstream node, check the network "
        "and the edge's secret.",
        severity="critical",
    ),
    Alert(
        "RiverbusLoopHeld",
        "histogram_quantile(0.99, sum by (job, instance, le) (rate(riverbus_loop_lag_seconds_bucket[5m]))) > 0.25",
        10,
        "The event loop of {{ $labels.instance }} repeatedly delays all clients by {{ $value | humanizeDuration }}.",
        "The machine has no spare CPU time. Add CPU capacity, or spread the clients over more nodes.",
    ),
    Alert(
        "RiverbusSlowPublishes",
        "histogram_quantile(0.99, sum by (job, instance, le) (rate(riverbus_publish_acknowledge_seconds_bucket[5m])))"
        " > 0.5",
        10,
        "The 99th percentile of publish latency on {{ $labels.instance }} is {{ $value | humanizeDuration }}.",
        "Check whether the disks are slow (riverbus_log_sync_seconds_total) or the nodes' CPUs are saturated.",
    ),
    Alert(
        "RiverbusUnknownOutcomes",
        "sum by (job) (increase(riverbus_shard_unknown_outcomes_total[15m])) > 0",
        0,
        "Publishes failed with -UNKNOWN, so they may or may not have been accepted.",
        "This is expected when a node is cut off from the others. If it continues, `riverbus status` shows the "
        "reason. See docs/reference/protocol-extensions.md for how to retry.",
    ),
    Alert(
        "RiverbusClientsCutOff",
        f'sum by (job, instance, reason) (increase(riverbus_dropped_total{{reason=~"{_GREEDY}"}}[15m])) > 0',
        0,
        "{{ $labels.instance }} has disconnected clients that do not read their replies ({{ $labels.reason }}).",
        "The node's log identifies the clients. They should read replies while they send commands. "
        "limits.client_memory limits the memory that all clients together can use.",
    ),
    Alert(
        "RiverbusHistoryShort",
        'sum by (job) (increase(riverbus_history_cut_total{reason="memory"}[15m])) > 0',
        0,
        "History is being trimmed early because memory is low, so subscribers that reconnect late miss messages"
        + _largest_app("memory")
        + ".",
        "Raise limits.retained, and give the nodes more memory if necessary.",
    ),
    Alert(
        "RiverbusWritesRefused",
        "max by (job, reason) (increase(riverbus_writes_refused_total[5m])) > 0",
        0,
        "Writes are rejected with -OOM because the {{ $labels.reason }} limit has been reached"
        + _by_label("reason", {medium: _largest_app(medium) for medium in ("memory", "disk")})
        + ".",
        "Raise limits.retained (memory) or limits.stored (disk), or delete what you no longer need.",
        severity="critical",
    ),
    Alert(
        "RiverbusOtherCluster",
        "count by (job) (count by (job, id) (last_over_time(riverbus_cluster_info[1d]))) > 1",
        0,
        "The nodes have reported more than one cluster ID within a day. A new cluster does not contain the old "
        "cluster's data.",
        "This is expected after a restore. Otherwise, stop the nodes and check that their volumes are mounted.",
    ),
    Alert(
        "RiverbusNoBackup",
        # A node forgets its last backup when it starts, and Prometheus does not.
        "time() - (max by (job) (max_over_time(riverbus_node_backup_timestamp_seconds[14d])) > 0) > 86400"
        f" unless {_BACKUP_PERIOD}",
        120,  # a daily backup may take longer than the one before, and summer time makes one day longer
        "The last complete backup is {{ $value | humanizeDuration }} old.",
        "Find out why the backup job is failing, and take a backup now: `riverbus backup save FILE`.",
    ),
)
TROUBLES = tuple(row for row in TABLE if isinstance(row, Trouble))
WARNED = tuple(row.poll for row in TROUBLES if isinstance(row.poll, Warned))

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
from riverbus.core.state.streams.stream import MIXED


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
        "clients get different messages and keys, depending on the node",
        "check the addresses; if a node has lost its disk and founded a new cluster, take a backup of it, stop it, "
        "and replace its disk as in docs/operate/cluster.md",
        severity="broken",
    ),
    Trouble(
        "replicas_differ",
        Warned(detectors.REPLICAS, headline=None),
        "{what}",
        "clients may get different messages and keys, depending on the node",
        "{cure}",
        severity="broken",
        alert=Alert(
            "RiverbusReplicasDiffer",
            "max by (job) (riverbus_node_replicas_differ) == 1",
            0,
            "The replicas of a shard differ: clients may get different messages and keys, depending on the node.",
            "`riverbus doctor` names the odd node, and says how to replace its data.",
            severity="critical",
        ),
    ),
    Trouble(
        "node_down",
        detectors.down,
        "node {node} does not answer, and no other node has a link to it",
        "the others go on; with {more} more down there is no majority, and nothing is accepted",
        "{admit}start it again; if it runs, mend its network; if its disk is lost for ever: "
        "riverbus member replace {number}",
        severity="broken",
        alert=Alert(
            "RiverbusNodeDown",
            "max by (job, peer) (riverbus_peer_up) == 0",
            1,
            "No node reaches node {{ $labels.peer }}. One more, and the cluster may stop.",
            severity="critical",
        ),
    ),
    Trouble(
        "no_majority",
        detectors.no_majority,
        "node {missing} can't be reached from node {asked}, and without them there is no majority",
        "writes fail on node {asked}; if the others reach each other, they go on",
        "{admit}check their machines, because dead nodes and a cut network seem the same from here: start what is "
        "down, and let all nodes reach each other's peer ports{last}",
        severity="broken",
    ),
    Trouble(
        "node_cut_off",
        detectors.cut_off,
        "node {node} runs, but is cut off from the majority: it has no link to node {others}",
        "the others go on; node {node} takes no writes",
        "{admit}let it and the others reach each other's peer ports in both directions: check the network, "
        "firewalls, and the address that it gives the others (peer.advertise)",
        severity="broken",
    ),
    Trouble(
        "link_falls_silent",
        detectors.falling_silent,
        "the link between node {one} and node {other} falls silent again and again, soon after it was made",
        "while one of them leads, writes are slow or fail for clients of the other",
        "perhaps large packets are lost (MTU): try `ping -M do -s 1472` from one machine to the other, and lower the "
        "MTU of their interfaces to what arrives",
        severity="broken",
    ),
    Trouble(
        "node_mute",
        detectors.mute,
        "node {node} has links to the others, but does not answer",
        "it starts, is stopped (SIGSTOP), or hangs: its clients wait",
        "see its log and GET /readyz on its admin port; if that does not answer either, restart it",
        severity="broken",
    ),
    Trouble(
        "link_cut",
        detectors.cut_links,
        "there is no link between node {one} and node {other}, though both run",
        "while one of them leads, clients of the other can't write",
        "{admit}let each reach the other's peer port in both directions (peer.listen, firewalls, routes)",
        severity="broken",
        alert=Alert(
            "RiverbusLinkBroken",
            "min by (job, peer) (riverbus_peer_up) == 0 and max by (job, peer) (riverbus_peer_up) == 1",
            2,
            "Some nodes reach node {{ $labels.peer }}, and others don't.",
        ),
    ),
    Trouble(
        "disk_full",
        detectors.disk_full,
        "the disk of node {nodes} is full: {reasons}",
        "nodes with room take over; if there are none, only writes that remove data are accepted",
        "writes resume by themselves once there is room: enlarge the disk, or free it outside the data directory "
        f"(df, df -i, quotas), {OR_DELETE}",
        severity="broken",
        alert=Alert(
            "RiverbusDiskFull",
            "riverbus_node_disk_full == 1",
            0,
            "{{ $labels.instance }} refuses publishes: its disk is full.",
            "See limits.disk_reserve.",
            severity="critical",
        ),
    ),
    Trouble(
        "unready",
        detectors.unready,
        "node {node} takes no writes: {reasons}",
        "it refuses what its clients write; clients that know other nodes go there",
        "mend what `riverbus status` names there; GET /readyz on its admin port says when all is well",
        severity="broken",
        alert=Alert(
            "RiverbusNotReady",
            "riverbus_node_ready == 0",
            1,
            "{{ $labels.instance }} can't commit: its clients get errors.",
            "Without a majority, start the nodes that are down.",
            severity="critical",
        ),
    ),
    Trouble(
        "flush_stalled",
        detectors.each(detectors.flush_stalled),
        "the disk of node {node} has not finished a flush for {time}",
        "publishes wait for the disks of the other nodes; if those are no majority, publishes fail",
        "check the disk (dmesg, iostat -x 1); until it is well: riverbus drain {number}",
        severity="broken",
    ),
    Trouble(
        "certificate_over",
        detectors.certificates(is_over=True),
        "the certificate {setting} of node {node} expired {time} ago",
        "whoever checks certificates can't connect",
        "replace the file: the node reads it within 10 s",
        severity="broken",
    ),
    Trouble(
        "history_damaged",
        Warned(detectors.DAMAGED, headline=None, poll=detectors.each(detectors.history_damaged)),
        "the history of node {node} is damaged: {damage}",
        "commands that need that part fail at this node",
        "check the disk (dmesg), and keep a copy of the data directory. The node repairs itself from the others. If "
        "that fails, and only while all other nodes run and are undamaged: riverbus member replace {number}. Without "
        "other nodes: put the file back, or see docs/operate/backup.md",
        severity="broken",
        alert=Alert(
            "RiverbusHistoryDamaged",
            "riverbus_history_damaged > 0",
            0,
            "{{ $labels.instance }} has a damaged file of history: commands that need it fail there.",
            "See docs/use/history-on-disk.md#damaged-files.",
            severity="critical",
        ),
    ),
    Trouble(
        "history_full",
        Warned(detectors.DISK_BUDGET, headline=None),
        "{what}",
        "clients get -OOM",
        f"raise limits.stored if the disks have room, {OR_DELETE}",
        severity="broken",
    ),
    Trouble(
        "budget_nearly_full",
        headroom.nearly_full_budgets,
        "{owner}{node} is at {share} of its limit of {title}: {used} of {most}",
        "{effect}",
        f"{{cure}}. {_GUIDE}",
    ),
    Alert(
        "RiverbusBudgetNearlyFull",
        _nearly_full(_REMEDIES),
        5,
        "{{ or $labels.instance $labels.job }} uses {{ $value | humanizePercentage }} of its budget "
        "{{ $labels.budget }}.",
        _advice(_by_label("budget", _REMEDIES)),
    ),
    Alert(
        "RiverbusHistoryNearlyFull",
        f"max by (job) ({_nearly_full(['stored'])})",
        10,
        "History on disk takes {{ $value | humanizePercentage }} of its budget. Next, channels are cut and XADD fails.",
        _advice(BUDGETS["stored"].remedy),
    ),
    Alert(
        "RiverbusFewDescriptors",
        # Nodes of the release before have only the second.
        f"{_nearly_full(['files'])} or on (job, instance) "
        "(process_open_fds / process_max_fds > 0.9 and on (job, instance) riverbus_node_ready)",
        5,
        "{{ $labels.instance }} will soon refuse connections: it has few file descriptors left.",
        _advice(BUDGETS["files"].remedy),
    ),
    Trouble(
        "loop_nearly_full",
        headroom.nearly_full_loops,
        f"node {{node}} has spent {{share}} of the last {LOOP_MINUTES} minutes on work that grows with the load "
        "({used})",
        "with more load, writes and deliveries have to wait",
        f"{{cure}}. {_GUIDE}",
    ),
    Alert(
        "RiverbusLoopNearlyFull",
        f"topk by (job, instance) (1, {_LOOP_WORK}) "
        f"and on (job, instance) sum by (job, instance) ({_LOOP_WORK}) > {LOOP_WARNS_ABOVE}",
        0,
        "The event loop of {{ $labels.instance }} is nearly full. Its largest part is {{ $labels.part }}, with "
        "{{ $value | humanizePercentage }}.",
        _advice(_by_label("part", LOOP_REMEDIES)),
    ),
    Trouble(
        "disk_soon_full",
        detectors.each(detectors.disk_soon_full),
        "the disk of node {node} will be full in {time} at the present rate: {free} are free",
        "publishes are refused then",
        f"enlarge the disk, or free it outside the data directory, {OR_DELETE}",
    ),
    Trouble(
        "unwritten",
        Warned(*detectors.FILES, headline=None, poll=detectors.unwritten),
        "on node {node}, {text}",
        "it serves now; publishes are refused once the log has filled the disk, and the next start may fail",
        "make room on its disk, outside the data directory (df, df -i, quotas), and let the node's user write there; "
        "the node tries again by itself",
        alert=Alert(
            "RiverbusSnapshotsFail",
            "increase(riverbus_shard_snapshots_failed_total[1h]) > 3",
            0,
            "{{ $labels.instance }} can't write snapshots of shard {{ $labels.shard }}: its log grows.",
        ),
    ),
    Trouble(
        "change_stalled",
        Warned(detectors.CHANGE, headline=None),
        "{what}",
        "until it is done, the cluster may survive fewer failures than you expect",
        "{cure}",
    ),
    Trouble(
        "workers_ending",
        detectors.each(detectors.workers_ending),
        "workers of node {node} have ended {times} times in ten minutes ({names})",
        "each time their clients are disconnected, and come back to another worker",
        "the node's log says how they ended: report a traceback; if they were killed, memory may be short (dmesg)",
        alert=Alert(
            "RiverbusWorkersRestart",
            "increase(riverbus_workers_restarts_total[15m]) > 2",
            0,
            "Workers of {{ $labels.instance }} end again and again, and each time their clients are disconnected.",
        ),
    ),
    Trouble(
        "edge_lost",
        detectors.edges_lost(is_back=False),
        "edge {edge} left node {home} {time} ago without being stopped, and has come to no other node",
        "its clients ({clients}) are disconnected, or get nothing",
        "if it was killed, start it again: memory may have been short (dmesg). If it runs, GET /readyz on its admin "
        "port says why it has no home",
        alert=Alert(
            "RiverbusEdgeLost",
            "riverbus_edges_lost > 0",
            2,
            "An edge of {{ $labels.instance }} is gone, though nobody has stopped it.",
        ),
    ),
    Trouble(
        "edge_restarted",
        detectors.edges_lost(is_back=True),
        "edge {edge} ended {time} ago without being stopped, and was started again",
        "its clients ({clients}) were disconnected",
        "its log says how it ended; if it was killed, memory may be short (dmesg)",
        severity="note",
    ),
    Trouble(
        "gateway_behind",
        detectors.gateways_behind,
        "{gateway} of node {node} is {time} behind",
        "its clients ({clients}) get their messages that late, and lose those that leave the history meanwhile",
        "check its processor time, and for an edge its network; if it is busy, add workers or edges",
        alert=Alert(
            "RiverbusGatewayBehind",
            "riverbus_gateways_lagging > 0",
            2,
            "Workers or edges of {{ $labels.instance }} lag: their clients get messages late.",
        ),
    ),
    Trouble(
        "late_subscriber",
        detectors.late_subscribers,
        "the subscriber {who} on node {node} is {late} behind in {channel}",
        "{loses}, and is notified of the gap",
        "make it faster, or raise the limits of the channel's present rule (BUS.RULE LIST), and keep its other fields",
    ),
    Trouble(
        "short_history",
        detectors.gaps,
        "subscribers of {channel} came too late for its history ({times} in the last hour, the last one {client})",
        "they missed messages, and were notified of the gap",
        "{cure}",
        alert=Alert(
            "RiverbusSubscribersLose",
            f'sum by (job, instance, reason) (increase(riverbus_dropped_total{{reason=~"{_LOST}"}}[15m])) > 0',
            0,
            "Slow subscribers of {{ $labels.instance }} have missed messages for ever ({{ $labels.reason }}).",
            "Make them quicker, or keep more history: `riverbus doctor` names the channels, and the rules to raise.",
        ),
    ),
    Trouble(
        "rule_misses_app",
        Warned(detectors.APP_RULE, headline="a rule misses the channels of an app"),
        "{what}",
        "another rule holds for the app's channels, which may keep less than you expect",
        "{cure}",
    ),
    Trouble(
        "unserved_apps",
        Warned(UNSERVED_APPS, headline="a node does not serve some of its apps"),
        "{what}",
        "their clients are refused at this node and its gateways",
        "{cure}",
    ),
    Trouble(
        "failing_jwks",
        Warned(FAILING_JWKS, headline="a node gets no keys from an identity provider"),
        "{what}",
        "the keys that it last got stay in use, and tokens of other keys are not taken",
        "{cure}",
    ),
    Trouble(
        "webhooks_behind",
        webhooks.behind,
        "a webhook of app {app} has waited for {time} for {url}: {cause}",
        "the backend gets its events late; they are dropped if too many wait, or if they fail until `retry` is over",
        "see the backend's answers: riverbus app log {app} --kind webhook. If they are 2xx, raise the webhook's "
        "concurrency or batch, or make the backend answer sooner. For one busy channel, raise batch. If they time "
        "out, lower concurrency to the number of the backend's workers",
        alert=Alert(
            "RiverbusWebhooksBehind",
            f"max by (job, app) (riverbus_webhook_oldest_seconds) > {webhooks.BEHIND_S}",
            2,
            "The webhooks of app {{ $labels.app }} are {{ $value | humanizeDuration }} late.",
        ),
    ),
    Trouble(
        "outbox_silent",
        outboxes.silent,
        "no relay of the outbox {outbox} has reported for {time}",
        "its events wait in the database, and web clients show old data",
        "start a relay: riverbus outbox DATABASE_URL --app ID. If one runs, its log says what it lacks. Only if the "
        "outbox is retired: riverbus outbox forget {outbox}",
        alert=Alert(
            "RiverbusOutboxSilent",
            f"min by (job, outbox) (riverbus_outbox_silent_seconds) > {outboxes.SILENT_S}",
            2,
            "No relay of the outbox {{ $labels.outbox }} reports: web clients show old data.",
            severity="critical",
        ),
    ),
    Trouble(
        "outbox_behind",
        outboxes.behind,
        "the oldest row of the outbox {outbox} has waited for {time}",
        "its events come late, and none is lost",
        "see whether the backlog shrinks: riverbus outbox status DATABASE_URL. If not, check the database's load and "
        "its long transactions, and run the relay near it. More relays are no faster",
        alert=Alert(
            "RiverbusOutboxBehind",
            f"min by (job, outbox) (riverbus_outbox_oldest_row_seconds) > {outboxes.BEHIND_S}",
            5,
            "The events of the outbox {{ $labels.outbox }} are {{ $value | humanizeDuration }} late.",
        ),
    ),
    Trouble(
        "outbox_refused",
        outboxes.refused,
        "the bus has refused rows of the outbox {outbox} ({count})",
        "no subscriber has got them; they are kept in the table riverbus_outbox_refused",
        "read the reasons: riverbus outbox status DATABASE_URL. Mend them, and then: riverbus outbox retry "
        "DATABASE_URL",
        alert=Alert(
            "RiverbusOutboxRefusedRows",
            "min by (job, outbox) (riverbus_outbox_refused_rows) > 0",
            0,
            "The bus has refused rows of the outbox {{ $labels.outbox }}.",
        ),
    ),
    Trouble(
        "setting_in_doubt",
        Warned(detectors.IN_DOUBT, headline="there is a {subject}", poll=detectors.in_doubt),
        "a setting of node {node} is in doubt: {cause}",
        "taken as it is written, it could lose or expose data",
        "{remedy}. Then reload the node, or restart it for a variable",
    ),
    Trouble(
        "backup_failed",
        backups.failed,
        "a backup has failed at node {node}: {why}",
        "{age}",
        "mend the cause. A scheduled backup is tried again by itself, and at once after a reload",
        alert=Alert(
            "RiverbusBackupFailing",
            f"riverbus_backup_failure_timestamp_seconds > on (job) group_left () {_GOOD_BACKUP}",
            15,
            "Backups fail at {{ $labels.instance }} ({{ $labels.reason }}).",
        ),
    ),
    Trouble(
        "backup_warned",
        backups.warned,
        "the last backup at node {node} came with a warning: {warning}",
        "it is stored and verified, but backups may not be kept as you expect",
        "mend the cause. The next backup checks again, or take one now: riverbus backup run",
    ),
    Trouble(
        "backup_overdue",
        backups.overdue,
        "{age}, and one is due every {every}",
        "if all disks are lost, so is everything that no backup has",
        "see the nodes' logs for a backup that is still running, or take one now: riverbus backup run",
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
        "other machines reach node {node}, and users need no password there ({count})",
        "whoever reaches resp.listen can use the bus",
        "ACL SETUSER NAME resetpass >PASSWORD, or off; ACL LIST shows who has nopass",
    ),
    Trouble(
        "certificate",
        detectors.certificates(is_over=False),
        "the certificate {setting} of node {node} expires in {time}",
        "then whoever checks certificates can't connect",
        "replace the file: the node reads it within 10 s",
    ),
    Trouble(
        "clock",
        Warned(detectors.CLOCK, headline=None, poll=detectors.clocks),
        "{text}",
        "with 10 s or more the node leads no shard while another one can",
        "run NTP on the machine of node {node}: timedatectl set-ntp true",
        alert=Alert(
            "RiverbusClockApart",
            "abs(riverbus_node_clock_ahead_seconds) > 1",
            5,
            "The clock of {{ $labels.instance }} is {{ $value | humanizeDuration }} ahead of the others.",
            "Keys expire and histories age by the nodes' common time.",
        ),
    ),
    Trouble(
        "disks_slow",
        detectors.each(detectors.disks_slow),
        "the disks of most nodes take a second or more for a flush, as node {node} measures",
        "commands wait for up to two flushes, and another leader would not help",
        "check the storage that the nodes share, and its quota of IOPS (iostat -x 1); "
        "if commands time out meanwhile, raise limits.failover_wait",
    ),
    Trouble(
        "flush_slow",
        detectors.each(detectors.flush_slow),
        "a flush to the disk of node {node} takes {ms} ms",
        "each acknowledgement waits for the disks of a majority",
        "give the log a disk of its own, or a faster one (node.data); iostat -x 1 shows who else uses it",
        alert=Alert(
            "RiverbusSlowDisk",
            "rate(riverbus_log_sync_seconds_total[5m]) / rate(riverbus_log_syncs_total[5m]) > 0.1",
            10,
            "A flush to the disk of {{ $labels.instance }} takes {{ $value | humanizeDuration }}: "
            "publishes wait for it.",
            "Check whether the disk is failing (`dmesg`).",
        ),
    ),
    Trouble(
        "behind",
        detectors.behind,
        "node {node} is {time} behind its leader",
        "its subscribers get their messages that late, and it can't take over from a node that fails",
        "check its processor time, disk and network in `riverbus top`",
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
        "{count} of {stream} wait for the group {group}, the first for {time}, and no consumer asks",
        "they are not worked on, and the stream can't be trimmed to what all groups have read",
        "start its consumers; to list those that it has had: {select}XINFO CONSUMERS {names}",
    ),
    Trouble(
        "group_pending",
        detectors.pending,
        "the consumer {consumer} of group {group} has had an entry of {stream} for {time} without XACK",
        "nobody else works on it; {count} entries are pending",
        "let others take over what is that old: {select}XAUTOCLAIM {names} CONSUMER {ms} 0",
    ),
    Trouble(
        "loop_held",
        detectors.each(detectors.loop_held),
        "something held the event loop of node {node} {times} times in ten minutes, up to {ms} ms, in {location}",
        "all clients of the node wait meanwhile",
        "its log has the whole stack (`the event loop was held`): report it, with what clients did then",
    ),
    Trouble(
        "stolen",
        detectors.each(detectors.stolen),
        "other machines on the same host take {share} of the processor time of node {node} (steal)",
        "everything on the node is late, and may be so at any moment",
        "move it to another host, or to a machine with processors of its own",
    ),
    Trouble(
        "crowded",
        detectors.each(detectors.crowded),
        "other programs use all processors of the machine of node {node}: its loop is up to {lag} ms late",
        "its clients wait that long, too",
        "end or move the others, or give the node precedence (CPUWeight= of its service)",
    ),
    Trouble(
        "busy_channel",
        detectors.busy_channel,
        "the channel {channel} has {share} of all traffic, and node {node} has no time left",
        "all other channels wait with it; every node applies every message, so more nodes or channels do not help",
        "let its publishers send many messages at once (pipelines), or give it a cluster of its own",
    ),
    Trouble(
        "uneven",
        detectors.uneven,
        "node {most} leads {many} shards, and node {least} leads {few}",
        "node {most} has more work than it needs to have",
        "if somebody has moved them: riverbus transfer SHARD auto; `riverbus member list` shows who leads what",
    ),
    Trouble(
        "releases",
        detectors.releases,
        "nodes run different releases: {releases}",
        "what only the newer one has is refused until the upgrade is finished",
        "riverbus upgrade status says what to do next",
        alert=Alert(
            "RiverbusVersionsDiffer",
            "count by (job) (count by (job, version) (riverbus_build_info)) > 1",
            1440,
            "An upgrade was begun a day ago, and not finished.",
            "Upgrade the other nodes, then run `riverbus upgrade finalize`.",
        ),
    ),
    Trouble(
        "upgrade_unfinished",
        Warned(detectors.UPGRADE, headline=None, poll=detectors.unfinalized),
        "the upgrade is not finished",
        "you can still roll back, and these wait: {features}",
        "once all nodes and edges run the new release, and you will not go back: riverbus upgrade finalize",
    ),
    Trouble(
        "stream_and_channel",
        Warned(MIXED, headline="XADD and PUBLISH write to one log"),
        "{what}",
        "readers of the stream get the published messages too, and MAXLEN counts them",
        "{cure}",
        severity="note",
    ),
    Trouble(
        "configurations",
        Warned(
            detectors.CONFIGURATION, headline="the {subject} differs from this node's", poll=detectors.configurations
        ),
        "{text}",
        "clients find different users and limits, depending on the node",
        "make the files equal, taking the rules and limits that keep more, then on each node: riverbus config reload",
    ),
    Trouble(
        "warning",
        _other_warnings,
        "{text}",
        "node {nodes} warns of it",
        "docs/reference/log-events.md says what to do about it",
        alert=Alert(
            "RiverbusWarning",
            "riverbus_node_warnings > 0",
            10,
            "{{ $labels.instance }} serves, but has something to say.",
        ),
    ),
    Trouble(
        "python",
        detectors.each(detectors.slow_python),
        "the Python {python} of node {node} was compiled without its optimisations",
        "the node is about a quarter slower",
        "use your distribution's Python, or compile it with --enable-optimizations --with-lto",
    ),
    # Doctor has no finding for these: they need the past, or figures that are not among its facts.
    Alert(
        "RiverbusAllDown",
        # The other alerts need a node that reports.
        "count by (job) (last_over_time(riverbus_node_ready[1d])) unless on (job) riverbus_node_ready",
        1,
        "No node of {{ $labels.job }} answers Prometheus.",
        "Start the nodes. If they run, check the network, and the token that Prometheus gives them.",
        severity="critical",
    ),
    Alert(
        "RiverbusEdgeNotReady",
        "riverbus_edge_ready == 0",
        2,
        "The edge {{ $labels.instance }} can't serve its clients.",
        "GET /readyz on its admin port says why. Without a home, check the network, and its secret.",
        severity="critical",
    ),
    Alert(
        "RiverbusLoopHeld",
        "histogram_quantile(0.99, sum by (job, instance, le) (rate(riverbus_loop_lag_seconds_bucket[5m]))) > 0.25",
        10,
        "{{ $labels.instance }} keeps all its clients waiting for {{ $value | humanizeDuration }} again and again.",
        "The machine has no processor time to spare: give it some, or spread clients over more nodes.",
    ),
    Alert(
        "RiverbusSlowPublishes",
        "histogram_quantile(0.99, sum by (job, instance, le) (rate(riverbus_publish_acknowledge_seconds_bucket[5m])))"
        " > 0.5",
        10,
        "One of a hundred publishes at {{ $labels.instance }} waits for {{ $value | humanizeDuration }}.",
        "See whether the disks are slow (riverbus_log_sync_seconds_total), or the nodes have no processor time left.",
    ),
    Alert(
        "RiverbusUnknownOutcomes",
        "sum by (job) (increase(riverbus_shard_unknown_outcomes_total[15m])) > 0",
        0,
        "Publishes were answered with -UNKNOWN: perhaps accepted, perhaps not.",
        "Usual when a node is cut off. If it goes on, `riverbus status` says why. "
        "See docs/reference/protocol-extensions.md for retries.",
    ),
    Alert(
        "RiverbusClientsCutOff",
        f'sum by (job, instance, reason) (increase(riverbus_dropped_total{{reason=~"{_GREEDY}"}}[15m])) > 0',
        0,
        "{{ $labels.instance }} has disconnected clients that don't read their replies ({{ $labels.reason }}).",
        "The node's log names them. They should read as they write; limits.client_memory is what all may hold.",
    ),
    Alert(
        "RiverbusHistoryShort",
        'sum by (job) (increase(riverbus_history_cut_total{reason="memory"}[15m])) > 0',
        0,
        "History is cut for want of memory: who comes back late misses messages.",
        "Raise limits.retained, and give the nodes more memory if they lack it.",
    ),
    Alert(
        "RiverbusWritesRefused",
        "max by (job, reason) (increase(riverbus_writes_refused_total[5m])) > 0",
        0,
        "Writes get -OOM: the budget of {{ $labels.reason }} is used up.",
        "Raise limits.retained (memory) or limits.stored (disk), or delete what you no longer need.",
        severity="critical",
    ),
    Alert(
        "RiverbusOtherCluster",
        "count by (job) (count by (job, id) (last_over_time(riverbus_cluster_info[1d]))) > 1",
        0,
        "The nodes have had more than one cluster id within a day: a new cluster does not have the old one's data.",
        "After a restore this is as it should be. Otherwise stop the nodes, and see whether their volumes are mounted.",
    ),
    Alert(
        "RiverbusNoBackup",
        # A node forgets its last backup when it starts, and Prometheus does not.
        "time() - (max by (job) (max_over_time(riverbus_node_backup_timestamp_seconds[14d])) > 0) > 86400"
        f" unless {_BACKUP_PERIOD}",
        120,  # a daily backup may take longer than the one before, and summer time makes one day longer
        "The last whole backup is {{ $value | humanizeDuration }} old.",
        "See why the job that takes backups fails, and take one now: `riverbus backup save FILE`.",
    ),
)
TROUBLES = tuple(row for row in TABLE if isinstance(row, Trouble))
WARNED = tuple(row.poll for row in TROUBLES if isinstance(row.poll, Warned))

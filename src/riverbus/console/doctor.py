"""What may be wrong with a cluster: a table with a row for each trouble, the worst first.

A row has a function that finds the trouble in the facts (signs.py), and three texts: what is wrong, what it does, and
what mends it. The function yields the fields of the texts, once for each case. `examine` goes through the table, and
`riverbus doctor` and the console show what it returns.

A cure never loses data: it has no command that removes any or lowers a limit. Where deleting helps, that comes last,
and is only for what the operator no longer needs.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import Literal, NamedTuple, get_args

import msgspec

from riverbus.console import signs
from riverbus.console.facts import Facts
from riverbus.console.signs import Fields
from riverbus.core.state.streams.apart import MIXED

_SYMPTOMS_OF_FULL_DISK = ("unready", "flush_stalled", "flush_slow", "disk_soon_full", "unwritten", "behind")
_FIGURES = ("time", "times", "ms", "lag", "share", "used", "most", "free")
_OR_DELETE = "or delete what you no longer need: `riverbus channels --sort bytes` shows the largest"

Severity = Literal["broken", "warning", "note"]  # the worst first


class Finding(msgspec.Struct, frozen=True):
    """`broken`: something does not work now. `warning`: it works, and won't if nobody does something.

    `note`: it is valid use, which may not be intended.
    """

    severity: Severity
    trouble: str
    what: str
    effect: str
    cure: str


class Trouble(NamedTuple):
    name: str
    poll: Callable[[Facts], Iterator[Fields]]
    what: str
    effect: str
    cure: str
    severity: Severity = "warning"


def examine(facts: Facts) -> list[Finding]:
    """The worst first; none for a healthy cluster."""
    found = []
    full = {node for node, machine in facts.machines.items() if machine.why_disk_full}
    for row in TROUBLES:
        cases = [it for it in row.poll(facts) if row.name not in _SYMPTOMS_OF_FULL_DISK or it["node"] not in full]
        for fields in cases if "{number}" in row.cure else _joined(cases):  # such a command is for one node at a time
            number = str(fields.get("node")).partition(".")[0]  # commands take the 3 of node 3.1
            texts = [text.format(number=number, **fields) for text in (row.what, row.effect, row.cure)]
            found.append(Finding(row.severity, row.name, *texts))
    return sorted(found, key=lambda finding: get_args(Severity).index(finding.severity))


def _joined(cases: list[Fields]) -> Iterator[Fields]:
    """Cases that differ only in their node and figures become one, which has those of all in the same order."""
    alike: dict[object, list[Fields]] = {}
    for case in cases:
        alike.setdefault(tuple(each for each in case.items() if each[0] not in ("node", *_FIGURES)), []).append(case)
    for some in alike.values():
        fields = dict(some[0])
        for name in fields:
            if len(set(values := [str(case[name]) for case in some])) > 1:
                fields[name] = (", " if name == "node" else " / ").join(values)
        yield fields


TROUBLES = (
    Trouble(
        "replicas_differ",
        signs.warned(signs.REPLICAS),
        "{what}",
        "clients may get different messages and keys, depending on the node",
        "{cure}",
        severity="broken",
    ),
    Trouble(
        "node_down",
        signs.down,
        "node {node} does not answer, and no other node has a link to it",
        "the others go on; with {more} more down there is no majority, and nothing is accepted",
        "{admit}start it again; if it runs, mend its network; if its disk is lost for ever: "
        "riverbus member replace {number}",
        severity="broken",
    ),
    Trouble(
        "no_majority",
        signs.no_majority,
        "node {missing} can't be reached from node {asked}, and without them there is no majority",
        "writes fail on node {asked}; if the others reach each other, they go on",
        "{admit}check their machines, because dead nodes and a cut network seem the same from here: start what is "
        "down, and let all nodes reach each other's peer ports{last}",
        severity="broken",
    ),
    Trouble(
        "node_cut_off",
        signs.cut_off,
        "node {node} runs, but is cut off from the majority: it has no link to node {others}",
        "the others go on; node {node} takes no writes",
        "{admit}let it and the others reach each other's peer ports in both directions: check the network, "
        "firewalls, and the address that it gives the others (peer.advertise)",
        severity="broken",
    ),
    Trouble(
        "link_falls_silent",
        signs.falling_silent,
        "the link between node {one} and node {other} falls silent again and again, soon after it was made",
        "while one of them leads, writes are slow or fail for clients of the other",
        "perhaps large packets are lost (MTU): try `ping -M do -s 1472` from one machine to the other, and lower the "
        "MTU of their interfaces to what arrives",
        severity="broken",
    ),
    Trouble(
        "node_mute",
        signs.mute,
        "node {node} has links to the others, but does not answer",
        "it starts, is stopped (SIGSTOP), or hangs: its clients wait",
        "see its log and GET /readyz on its admin port; if that does not answer either, restart it",
        severity="broken",
    ),
    Trouble(
        "link_cut",
        signs.cut_links,
        "there is no link between node {one} and node {other}, though both run",
        "while one of them leads, clients of the other can't write",
        "{admit}let each reach the other's peer port in both directions (peer.listen, firewalls, routes)",
        severity="broken",
    ),
    Trouble(
        "disk_full",
        signs.disk_full,
        "the disk of node {nodes} is full: {reasons}",
        "nodes with room take over; if there are none, only writes that remove data are accepted",
        "writes resume by themselves once there is room: enlarge the disk, or free it outside the data directory "
        f"(df, df -i, quotas), {_OR_DELETE}",
        severity="broken",
    ),
    Trouble(
        "unready",
        signs.unready,
        "node {node} takes no writes: {reasons}",
        "it refuses what its clients write; clients that know other nodes go there",
        "mend what it names; GET /readyz on its admin port says when all is well",
        severity="broken",
    ),
    Trouble(
        "flush_stalled",
        signs.each(signs.flush_stalled),
        "the disk of node {node} has not finished a flush for {time}",
        "publishes wait for the disks of the other nodes; if those are no majority, publishes fail",
        "check the disk (dmesg, iostat -x 1); until it is well: riverbus drain {number}",
        severity="broken",
    ),
    Trouble(
        "certificate_over",
        signs.certificates(is_over=True),
        "the certificate {setting} of node {node} expired {time} ago",
        "whoever checks certificates can't connect",
        "replace the file: the node reads it within 10 s",
        severity="broken",
    ),
    Trouble(
        "history_damaged",
        signs.each(signs.history_damaged),
        "the history of node {node} is damaged: {damage}",
        "commands that need that part fail at this node",
        "check the disk (dmesg), and keep a copy of the data directory. The node repairs itself from the others. If "
        "that fails, and only while all other nodes run and are undamaged: riverbus member replace {number}. Without "
        "other nodes: put the file back, or see docs/operate/backup.md",
        severity="broken",
    ),
    Trouble(
        "history_full",
        signs.warned(signs.DISK_BUDGET),
        "{what}",
        "clients get -OOM",
        f"raise limits.stored if the disks have room, {_OR_DELETE}",
        severity="broken",
    ),
    Trouble(
        "history_nearly_full",
        signs.history_nearly_full,
        "history on disk takes {share} of limits.stored",
        "near the limit channels lose their oldest messages, and at the limit XADD is refused",
        f"raise limits.stored if the disks have room, {_OR_DELETE}",
    ),
    Trouble(
        "disk_soon_full",
        signs.each(signs.disk_soon_full),
        "the disk of node {node} will be full in {time} at the present rate: {free} are free",
        "publishes are refused then",
        f"enlarge the disk, or free it outside the data directory, {_OR_DELETE}",
    ),
    Trouble(
        "unwritten",
        signs.unwritten,
        "on node {node}, {text}",
        "it serves now; publishes are refused once the log has filled the disk, and the next start may fail",
        "make room on its disk, outside the data directory (df, df -i, quotas), and let the node's user write there; "
        "the node tries again by itself",
    ),
    Trouble(
        "change_stalled",
        signs.warned(signs.CHANGE),
        "{what}",
        "until it is done, the cluster may survive fewer failures than you expect",
        "{cure}",
    ),
    Trouble(
        "workers_ending",
        signs.each(signs.workers_ending),
        "workers of node {node} have ended {times} times in ten minutes ({names})",
        "each time their clients are disconnected, and come back to another worker",
        "the node's log says how they ended: report a traceback; if they were killed, memory may be short (dmesg)",
    ),
    Trouble(
        "edge_lost",
        signs.edges_lost(is_back=False),
        "edge {edge} left node {home} {time} ago without being stopped, and has come to no other node",
        "its clients ({clients}) are disconnected, or get nothing",
        "if it was killed, start it again: memory may have been short (dmesg). If it runs, GET /readyz on its admin "
        "port says why it has no home",
    ),
    Trouble(
        "edge_restarted",
        signs.edges_lost(is_back=True),
        "edge {edge} ended {time} ago without being stopped, and was started again",
        "its clients ({clients}) were disconnected",
        "its log says how it ended; if it was killed, memory may be short (dmesg)",
        severity="note",
    ),
    Trouble(
        "gateway_behind",
        signs.gateways_behind,
        "{gateway} of node {node} is {time} behind",
        "its clients ({clients}) get their messages that late, and lose those that leave the history meanwhile",
        "check its processor time, and for an edge its network; if it is busy, add workers or edges",
    ),
    Trouble(
        "gateway_files",
        signs.gateways_files,
        "{gateway} of node {node} has {used} of {most} file descriptors open",
        "when there are none left, it takes no clients",
        "raise the limit (LimitNOFILE= of the service, ulimit -n), or add workers or edges",
    ),
    Trouble(
        "late_subscriber",
        signs.late_subscribers,
        "the subscriber {who} on node {node} is {late} behind in {channel}",
        "{loses}, and is notified of the gap",
        "make it faster, or raise the limits of the channel's present rule (BUS.RULE LIST), and keep its other fields",
    ),
    Trouble(
        "short_history",
        signs.gaps,
        "subscribers of {channel} came too late for its history ({times} in the last hour, the last one {client})",
        "they missed messages, and were notified of the gap",
        "{cure}",
    ),
    Trouble(
        "rule_misses_app",
        signs.warned(signs.APP_RULE, has_names=True),
        "{what}",
        "another rule holds for the app's channels, which may keep less than you expect",
        "{cure}",
    ),
    Trouble(
        "files",
        signs.each(signs.files_used_up),
        "node {node} has {used} of {most} file descriptors open",
        "when there are none left, it takes no clients",
        "raise the limit (LimitNOFILE= of the service, ulimit -n), or add nodes",
    ),
    Trouble(
        "memory",
        signs.each(signs.memory_used_up),
        "node {node} uses {used} of {most} GiB of memory",
        "the kernel ends a process that needs more than there is",
        "give it more memory, or fewer workers, or a lower limits.cache. A lower limits.retained would drop history",
    ),
    Trouble(
        "open_users",
        signs.each(signs.open_users),
        "other machines reach node {node}, and users need no password there ({count})",
        "whoever reaches resp.listen can use the bus",
        "ACL SETUSER NAME resetpass >PASSWORD, or off; ACL LIST shows who has nopass",
    ),
    Trouble(
        "certificate",
        signs.certificates(is_over=False),
        "the certificate {setting} of node {node} expires in {time}",
        "then whoever checks certificates can't connect",
        "replace the file: the node reads it within 10 s",
    ),
    Trouble(
        "clock",
        signs.clocks,
        "{text}",
        "with 10 s or more the node leads no shard while another one can",
        "run NTP on the machine of node {node}: timedatectl set-ntp true",
    ),
    Trouble(
        "flush_slow",
        signs.each(signs.flush_slow),
        "a flush to the disk of node {node} takes {ms} ms",
        "each acknowledgement waits for the disks of a majority",
        "give the log a disk of its own, or a faster one (node.data); iostat -x 1 shows who else uses it",
    ),
    Trouble(
        "behind",
        signs.behind,
        "node {node} is {time} behind its leader",
        "its subscribers get their messages that late, and it can't take over from a node that fails",
        "check its processor time, disk and network in `riverbus top`",
    ),
    Trouble(
        "group_unread",
        signs.unread,
        "{count} of {stream} wait for the group {group}, the first for {time}, and no consumer asks",
        "they are not worked on, and the stream can't be trimmed to what all groups have read",
        "start its consumers; to list those that it has had: {select}XINFO CONSUMERS {names}",
    ),
    Trouble(
        "group_pending",
        signs.pending,
        "the consumer {consumer} of group {group} has had an entry of {stream} for {time} without XACK",
        "nobody else works on it; {count} entries are pending",
        "let others take over what is that old: {select}XAUTOCLAIM {names} CONSUMER {ms} 0",
    ),
    Trouble(
        "loop_held",
        signs.each(signs.loop_held),
        "something held the event loop of node {node} {times} times in ten minutes, up to {ms} ms, in {location}",
        "all clients of the node wait meanwhile",
        "its log has the whole stack (`the event loop was held`): report it, with what clients did then",
    ),
    Trouble(
        "stolen",
        signs.each(signs.stolen),
        "other machines on the same host take {share} of the processor time of node {node} (steal)",
        "everything on the node is late, and may be so at any moment",
        "move it to another host, or to a machine with processors of its own",
    ),
    Trouble(
        "crowded",
        signs.each(signs.crowded),
        "other programs use all processors of the machine of node {node}: its loop is up to {lag} ms late",
        "its clients wait that long, too",
        "end or move the others, or give the node precedence (CPUWeight= of its service)",
    ),
    Trouble(
        "busy_channel",
        signs.busy_channel,
        "the channel {channel} has {share} of all traffic, and node {node} has no time left",
        "all other channels wait with it; every node applies every message, so more nodes or channels do not help",
        "let its publishers send many messages at once (pipelines), or give it a cluster of its own",
    ),
    Trouble(
        "uneven",
        signs.uneven,
        "node {most} leads {many} shards, and node {least} leads {few}",
        "node {most} has more work than it needs to have",
        "if somebody has moved them: riverbus transfer SHARD auto; `riverbus member list` shows who leads what",
    ),
    Trouble(
        "releases",
        signs.releases,
        "nodes run different releases: {releases}",
        "what only the newer one has is refused until the upgrade is finished",
        "riverbus upgrade status says what to do next",
    ),
    Trouble(
        "upgrade_unfinished",
        signs.warned(signs.UPGRADE),
        "{what}",
        "what only the new release has is refused",
        "{cure}",
    ),
    Trouble(
        "stream_and_channel",
        signs.warned(MIXED, has_names=True),
        "{what}",
        "readers of the stream get the published messages too, and MAXLEN counts them",
        "{cure}",
        severity="note",
    ),
    Trouble(
        "configurations",
        signs.configurations,
        "{text}",
        "clients find different users and limits, depending on the node",
        "make the files equal, taking the rules and limits that keep more, then on each node: riverbus config reload",
    ),
    Trouble(
        "warning",
        signs.other_warnings,
        "{text}",
        "node {nodes} warns of it",
        "docs/reference/log-events.md says what to do about it",
    ),
    Trouble(
        "python",
        signs.each(signs.slow_python),
        "the Python {python} of node {node} was compiled without its optimisations",
        "the node is about a quarter slower",
        "use your distribution's Python, or compile it with --enable-optimizations --with-lto",
    ),
)

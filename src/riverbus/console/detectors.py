"""Finds the signs of trouble in the facts of a cluster. Each function is used by a row of troubles.py.

It yields the fields of the row's texts, once for each case. It has to be sure, because people stop listening after a
few false alarms. So it ignores what passes by itself, and uses the rates of a whole minute.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Mapping
from typing import Literal, NamedTuple

from riverbus.console.facts import Facts, Machine
from riverbus.console.longer_history import cure_of
from riverbus.core.delivery.reports import name_of_text
from riverbus.core.local.groups import GroupReport
from riverbus.limits import SLOW_FLUSH_S_MAX
from riverbus.quoting import redis_word

FLUSH_STALLED_S, FLUSH_SLOW_MS, FLUSHES_MIN = 3.0, 50.0, 0.1
DISK_SOON_S = 24 * 3600.0
CERTIFICATE_S = 30 * 24 * 3600.0
BEHIND_S = 10.0
LEAVES_WINDOW_S = 60.0
GAP_S = 3600.0  # a gap is reported for so long
UNREAD_S, PENDING_S = 600.0, 1800.0
STOLEN, CROWDED_IDLE, CROWDED_LAG_MS = 0.1, 0.02, 100.0
HELD_MS, HELD_TIMES = 250, 10  # in ten minutes: one so long, or so many
CHANNEL_SHARE, LOOP_FULL = 0.5, 0.85
GATEWAY_BEHIND_S, WORKER_ENDS = 3.0, 3  # the second in ten minutes
EDGE_BACK_S = 600.0  # an edge that was lost and runs again is reported for so long
MINUTE_S = 55.0  # rates of a shorter time say nothing

Fields = Mapping[str, object]
Poll = Callable[[Facts], Iterator[Fields]]
Severity = Literal["broken", "warning", "note"]  # the worst first


class Alert(NamedTuple):
    name: str
    query: str  # PromQL
    minutes: int  # the condition must hold for so long before anybody is called
    summary: str
    advice: str = ""  # follows the cure of its trouble, if it has one
    severity: Literal["critical", "warning"] = "warning"


class Trouble(NamedTuple):
    """A row of troubles.py. A case with the fields `trouble` and `sentence` has those as its `name` and `what`."""

    name: str
    poll: Poll  # yields the fields of the three texts, once for each case
    what: str
    effect: str
    cure: str
    severity: Severity = "warning"
    alert: Alert | None = None


def span(seconds: float) -> str:
    """A time in the unit that people would say it in."""
    for size, unit in ((86_400, "d"), (3600, "h"), (60, "min")):
        if seconds >= 2 * size:
            return f"{seconds / size:.0f} {unit}"
    return f"{seconds:.0f} s"


# --- nodes and the links between them ---------------------------------------------------------------------------------


def _linked_to(facts: Facts, node: str) -> list[str]:
    """The nodes that answer and have a link to this one, or had one a moment ago."""
    return [
        name
        for name, machine in facts.machines.items()
        if name != node and (node not in machine.unlinked or node in machine.falling_silent)
    ]


def _out_of_reach(facts: Facts) -> list[str]:
    """Returns the silent nodes to which no answering node has a link. They are down, or the network is cut."""
    return [node for node in facts.silent if not _linked_to(facts, node)]


def _admit(facts: Facts) -> str:
    """Returns the advice to put first for a missing link, if nodes refuse each other or a certificate, or else ""."""
    machines = facts.machines.values()
    if refused := dict.fromkeys(who for machine in machines for who in machine.refused_certificates):
        return f"renew the peer.tls certificate that other nodes reject ({'; '.join(refused)}); otherwise "
    refused = dict.fromkeys(who for machine in machines for who in machine.refused_members)
    return f"fix the reason why nodes reject each other ({'; '.join(refused)}); otherwise " if refused else ""


def _has_majority(facts: Facts) -> bool:
    return any(not machine.lacks for machine in facts.machines.values())


def two_clusters(facts: Facts) -> Iterator[Fields]:
    """Yields a case if the asked endpoints differ in their cluster, or else for each node that has met another."""
    if len(set(facts.clusters.values())) > 1:
        yield {"who": ", ".join(f"{endpoint} is in {cluster}" for endpoint, cluster in facts.clusters.items())}
        return
    for node, machine in facts.machines.items():
        if machine.of_other_clusters:
            yield {"who": f"node {node} is not in the same cluster as {', '.join(machine.of_other_clusters)}"}


def down(facts: Facts) -> Iterator[Fields]:
    more = max([1, *(machine.margin for machine in facts.machines.values())])
    for node in _out_of_reach(facts) if _has_majority(facts) else ():
        yield {"node": node, "more": more, "admit": _admit(facts)}


def no_majority(facts: Facts) -> Iterator[Fields]:
    """Yields a case if nodes are out of reach, and no answering node reaches a majority.

    The silent nodes may have a majority, if the answering ones are cut off from them.

    Disks are lost for ever only if those who answer are too few even with whole links between them.
    """
    missing = _out_of_reach(facts)
    if not missing or not facts.machines or _has_majority(facts):
        return
    are_too_few = all(set(machine.lacks) <= set(missing) for machine in facts.machines.values())
    last = ". Only if you know that their disks are permanently lost, run: riverbus salvage" if are_too_few else ""
    yield {"missing": ", ".join(missing), "asked": ", ".join(facts.machines), "last": last, "admit": _admit(facts)}


def cut_off(facts: Facts) -> Iterator[Fields]:
    """Yields each answering node that reaches no majority, while another node does."""
    for node, machine in facts.machines.items():
        if machine.lacks and _has_majority(facts):
            yield {"node": node, "others": ", ".join(machine.lacks), "admit": _admit(facts)}


def mute(facts: Facts) -> Iterator[Fields]:
    lossy = {str(name) for fields in falling_silent(facts) for name in fields.values()}
    for node in facts.silent:
        if len(_linked_to(facts, node)) == len(facts.machines) and node not in lossy:
            yield {"node": node}


def falling_silent(facts: Facts) -> Iterator[Fields]:
    """Yields each pair of nodes whose link is made and falls silent again and again.

    The handshake is small. What comes after it is not, and may be larger than what the network lets pass.
    """
    found = {tuple(sorted((name, other))) for name, each in facts.machines.items() for other in each.falling_silent}
    for one, other in sorted(found):
        yield {"one": one, "other": other}


def cut_links(facts: Facts) -> Iterator[Fields]:
    """Yields each pair of running nodes without a link, unless `cut_off` or `falling_silent` reports it."""
    alone = {str(fields["node"]) for fields in cut_off(facts)}
    lossy = [set(fields.values()) for fields in falling_silent(facts)]
    pairs = {
        tuple(sorted((name, other)))
        for name, machine in facts.machines.items()
        for other in machine.unlinked
        if other in facts.machines or _linked_to(facts, other)
    }
    for one, other in sorted(pairs):
        if alone.isdisjoint((one, other)) and {one, other} not in lossy:
            yield {"one": one, "other": other, "admit": _admit(facts)}


def unready(facts: Facts) -> Iterator[Fields]:
    """Yields each node that is not ready, with its reasons. One without a majority in reach has another finding."""
    for machine in facts.machines.values():
        if machine.unready and not machine.lacks:
            yield {"node": machine.node, "reasons": "; ".join(machine.unready)}


def behind(facts: Facts) -> Iterator[Fields]:
    worst: dict[str, float] = {}
    for machine in facts.machines.values():
        for node, seconds in machine.behind_s.items():
            worst[node] = max(seconds, worst.get(node, 0.0))
    for node, seconds in sorted(worst.items()):
        if seconds >= BEHIND_S:
            yield {"node": node, "time": span(seconds)}


def uneven(facts: Facts) -> Iterator[Fields]:
    """Yields a case if one node has led at least two shards more than another throughout the last minute.

    While a node is away the others lead more, and when it is back, that takes some seconds.
    """
    able = [machine for machine in facts.machines.values() if machine.is_to_lead and not machine.why_disk_full]
    is_whole = not facts.silent and not any(machine.lacks for machine in able)
    if not is_whole or len(able) < 2 or min(machine.minute.seconds for machine in able) < MINUTE_S:
        return
    most, least = max(able, key=lambda each: each.leads_least), min(able, key=lambda each: each.leads_most)
    if most.leads_least - least.leads_most > 1:
        yield {"most": most.node, "many": most.leads_least, "least": least.node, "few": least.leads_most}


def releases(facts: Facts) -> Iterator[Fields]:
    nodes: dict[str, list[str]] = {}
    for machine in facts.machines.values():
        nodes.setdefault(machine.release, []).append(machine.node)
    for node in facts.older:
        nodes.setdefault("an older release", []).append(node)
    if len(nodes) > 1:
        yield {"releases": "; ".join(f"{release} on node {', '.join(some)}" for release, some in nodes.items())}


# --- what the nodes warn of -------------------------------------------------------------------------------------------

IN_DOUBT = "doubt about "
CLOCK, CONFIGURATION = "clock of node ", "configuration of node "
# By budget: where the data is that fills it. The log and the snapshots put the data in memory on the disk too.
MEDIA = {"retained": ("memory",), "memory": ("memory",), "stored": ("disk",), "disk": ("disk", "memory")}
DISK_BUDGET, DAMAGED = "disk budget", "damaged history"
FILES = ("snapshots", "identity.json")
REPLICAS, CHANGE, UPGRADE = (
    "hashes of replicas",
    "change of members",
    "unfinished upgrade",
)  # runtime/admin/periodic_checks.py
APP_RULE = "rule without its app"  # runtime/admin/periodic_checks.py


def _warnings(facts: Facts) -> dict[str, tuple[str, list[str]]]:
    """Returns the nodes' warnings by subject, each with its text and the nodes that give it."""
    found: dict[str, tuple[str, list[str]]] = {}
    for machine in facts.machines.values():
        for subject, text in machine.warnings.items():
            found.setdefault(subject, (text, []))[1].append(machine.node)
    return found


def in_doubt(facts: Facts) -> Iterator[Fields]:
    for machine in facts.machines.values():
        for subject, text in machine.warnings.items():
            if subject.startswith(IN_DOUBT):
                cause, _, remedy = text.rpartition(": ")
                yield {"node": machine.node, "cause": cause, "remedy": remedy}


def clocks(facts: Facts) -> Iterator[Fields]:
    for subject, (text, _) in _warnings(facts).items():
        if subject.startswith(CLOCK):
            yield {"text": text.partition(":")[0], "node": subject.removeprefix(CLOCK)}


def configurations(facts: Facts) -> Iterator[Fields]:
    """Yields the warnings about nodes whose configuration differs from the others'.

    Of two nodes that differ, each names the other. The odd one is named by most.
    """
    named = {subject: found for subject, found in _warnings(facts).items() if subject.startswith(CONFIGURATION)}
    most = max((len(nodes) for _, nodes in named.values()), default=0)
    odd = [(text, nodes) for text, nodes in named.values() if len(nodes) == most]
    for text, nodes in odd[:1] if most == 1 else odd:
        yield {"text": text.replace("this node's", f"that of node {nodes[0]}").replace(" here", f" on node {nodes[0]}")}


def unfinalized(facts: Facts) -> Iterator[Fields]:
    """Yields the features that wait for the end of an upgrade, from its first node on.

    Nodes warn only after a week, because a warning fires an alert.
    """
    features = max((machine.waits_for_finalize for machine in facts.machines.values()), key=len, default=[])
    if features or UPGRADE in _warnings(facts):
        yield {"features": ", ".join(features) or "the features of the new release"}


def unwritten(facts: Facts) -> Iterator[Fields]:
    for machine in facts.machines.values():
        for subject in FILES:
            if subject in machine.warnings:
                yield {"node": machine.node, "text": machine.warnings[subject]}


class Warned:
    """Finds a trouble that nodes warn of under these subjects. A subject that ends with a space is a prefix.

    `headline` is what readers see instead of a text that may have names in it, and None if the text has none. Without
    its own `poll`, the warning says what is wrong, and after a colon what mends it.
    """

    def __init__(self, *subjects: str, headline: str | None, poll: Poll | None = None) -> None:
        self.subjects = subjects
        self.headline = headline
        self._poll = poll or self._split

    def __call__(self, facts: Facts) -> Iterator[Fields]:
        return self._poll(facts)

    def covers(self, subject: str) -> bool:
        return any(subject.startswith(own) if own.endswith(" ") else subject == own for own in self.subjects)

    def _split(self, facts: Facts) -> Iterator[Fields]:
        for subject, (text, _) in _warnings(facts).items():
            if self.covers(subject):
                has_names = self.headline is not None  # a name may have a colon too
                what, _colon, cure = text.rpartition(": ") if has_names else text.partition(": ")
                yield {"what": what, "cure": cure}


def other_warnings(facts: Facts, known: tuple[str, ...]) -> Iterator[Fields]:
    for subject, (text, nodes) in _warnings(facts).items():
        if not subject.startswith(known):
            yield {"text": text, "nodes": ", ".join(nodes)}


# --- processes and machines -------------------------------------------------------------------------------------------


def each(fields: Callable[[Machine], Fields | None]) -> Poll:
    """Makes a check of the cluster out of a check of one node. `fields` returns None for a node without the trouble."""

    def poll(facts: Facts) -> Iterator[Fields]:
        for machine in facts.machines.values():
            if (found := fields(machine)) is not None:
                yield {"node": machine.node, **found}

    return poll


def flush_stalled(machine: Machine) -> Fields | None:
    stalled_s = SLOW_FLUSH_S_MAX if machine.are_disks_slow else FLUSH_STALLED_S
    return {"time": span(machine.flush_waits_s)} if machine.flush_waits_s >= stalled_s else None


def disks_slow(machine: Machine) -> Fields | None:
    return {} if machine.are_disks_slow else None


def flush_slow(machine: Machine) -> Fields | None:
    minute = machine.minute
    is_slow = minute.flush_ms >= FLUSH_SLOW_MS and minute.flushes >= FLUSHES_MIN and minute.seconds >= MINUTE_S
    return {"ms": round(minute.flush_ms)} if is_slow else None


def largest_app(machines: Iterable[Machine], budget: str) -> str:
    """Returns words that name the app which fills a budget most, or nothing if apps store nothing in that budget."""
    found = [machine.largest_apps.get(medium, "") for machine in machines for medium in MEDIA.get(budget, ())]
    return next(filter(None, found), "")


def disk_full(facts: Facts) -> Iterator[Fields]:
    """Yields one case for all nodes with a full disk: they store the same data, so their disks fill together."""
    full = {node: machine.why_disk_full for node, machine in sorted(facts.machines.items()) if machine.why_disk_full}
    if full:
        reasons = "; ".join(dict.fromkeys(full.values()))
        yield {"nodes": ", ".join(full), "reasons": reasons, "largest": largest_app(facts.machines.values(), "disk")}


def disk_soon_full(machine: Machine) -> Fields | None:
    if machine.disk_full_s is None or machine.disk_full_s >= DISK_SOON_S:
        return None
    free = f"{machine.disk_free_bytes / 2**30:.1f} GiB"
    return {"time": span(machine.disk_full_s), "free": free, "largest": largest_app([machine], "disk")}


def history_damaged(machine: Machine) -> Fields | None:
    return {"damage": machine.damaged_history[0]} if machine.damaged_history else None


def open_users(machine: Machine) -> Fields | None:
    return {"count": machine.open_users} if machine.open_users else None


def loop_held(machine: Machine) -> Fields | None:
    if not machine.held or (len(machine.held) < HELD_TIMES and max(held.ms for held in machine.held) < HELD_MS):
        return None
    worst = max(machine.held, key=lambda held: held.ms)
    return {"times": len(machine.held), "ms": worst.ms, "location": worst.location}


def stolen(machine: Machine) -> Fields | None:
    minute = machine.minute
    is_stolen = minute.stolen >= STOLEN and minute.seconds >= MINUTE_S
    return {"share": f"{minute.stolen:.0%}"} if is_stolen else None


def crowded(machine: Machine) -> Fields | None:
    """Returns the loop's lag if other programs use up the machine's processors, or else None.

    The node's own load alone is no trouble: the loop then works all the time, and is not late.
    """
    minute = machine.minute
    is_full = minute.idle <= CROWDED_IDLE and minute.lag_ms >= CROWDED_LAG_MS and minute.seconds >= MINUTE_S
    is_ours = minute.processors >= machine.processors / 2
    return {"lag": round(minute.lag_ms)} if is_full and not is_ours and stolen(machine) is None else None


def slow_python(machine: Machine) -> Fields | None:
    return None if machine.is_optimised else {"python": machine.python}


def certificates(is_over: bool) -> Poll:
    def poll(facts: Facts) -> Iterator[Fields]:
        for machine in facts.machines.values():
            for setting, left_s in machine.certificates.items():
                if left_s <= 0 if is_over else 0 < left_s < CERTIFICATE_S:
                    yield {"node": machine.node, "setting": setting, "time": span(abs(left_s))}

    return poll


# --- workers and edges ------------------------------------------------------------------------------------------------


def gateways_behind(facts: Facts) -> Iterator[Fields]:
    for machine in facts.machines.values():
        for gateway in machine.gateways:
            if gateway.lag_s >= GATEWAY_BEHIND_S:
                clients = gateway.clients + gateway.browsers
                yield {"node": machine.node, "gateway": gateway.title, "time": span(gateway.lag_s), "clients": clients}


def edges_lost(is_back: bool) -> Poll:
    """Makes a check for lost edges: those that have come back lately if `is_back`, and otherwise those still gone.

    Only the last loss of each edge counts. A node that is cut off can't know where its edges have gone.
    """

    def poll(facts: Facts) -> Iterator[Fields]:
        linked = {gateway.name for machine in facts.machines.values() for gateway in machine.gateways}
        lost = [(edge, node) for node, each in facts.machines.items() if not each.lacks for edge in each.edges_lost]
        last = {edge.name: (edge, node) for edge, node in sorted(lost, key=lambda each: -each[0].ago_s)}
        for name, (edge, node) in last.items():
            if (edge.is_back and edge.ago_s < EDGE_BACK_S) if is_back else not (edge.is_back or name in linked):
                yield {"edge": name, "home": node, "time": span(edge.ago_s), "clients": edge.clients}

    return poll


def workers_ending(machine: Machine) -> Fields | None:
    """Returns which workers have ended and how often, if that was at least WORKER_ENDS times, or else None.

    A single worker that somebody has killed is no trouble. A client that ends a worker may come back to any other.
    """
    times = sum(machine.workers_ended.values())
    return {"times": times, "names": ", ".join(machine.workers_ended)} if times >= WORKER_ENDS else None


# --- traffic ----------------------------------------------------------------------------------------------------------


def _group(group: GroupReport) -> Fields:
    """Returns the fields that name a consumer group in a finding, with its database.

    Another database may have a stream and a group of the same names.
    """
    return {
        "group": group.group,
        "stream": f"{group.stream} in database {group.database}" if group.database else group.stream,
        "select": f"SELECT {group.database}, then " if group.database else "",
        "names": " ".join(redis_word(name_of_text(name)) for name in (group.stream, group.group)),
    }


def late_subscribers(facts: Facts) -> Iterator[Fields]:
    """Yields the subscribers that lag so far that they lose messages, or soon will.

    Such a subscriber has fallen back more than half of the way to the end of the history.
    """
    for node, clients in facts.late.items():
        for client in clients:
            late = client.late
            if late is None or late.left_s is None or late.left_s >= min(LEAVES_WINDOW_S, late.late_s):
                continue
            who = f"{client.name} at {client.address}" if client.name else client.address
            fields = {"who": who, "node": node, "channel": late.channel}
            loses = (
                f"the subscriber will start losing messages in {span(late.left_s)}"
                if late.left_s
                else "the subscriber is already losing messages"
            )
            yield {**fields, "late": span(late.late_s), "loses": loses}


def gaps(facts: Facts) -> Iterator[Fields]:
    recent = [gap for gap in facts.gaps if gap.ago_s < GAP_S]
    times = Counter(gap.channel for gap in recent)
    for channel, count in times.items():
        worst = max((gap for gap in recent if gap.channel == channel), key=lambda gap: gap.needed_s)
        yield {"channel": channel, "times": count, "client": worst.client, "cure": cure_of(worst)}


def unread(facts: Facts) -> Iterator[Fields]:
    for group in facts.groups:
        is_silent = group.silent_s is None or group.silent_s >= UNREAD_S
        if group.waits_s is not None and group.waits_s >= UNREAD_S and is_silent:
            count = "entries" if group.lag is None else f"{group.lag} entries"
            yield {**_group(group), "count": count, "time": span(group.waits_s)}


def pending(facts: Facts) -> Iterator[Fields]:
    for group in facts.groups:
        if group.oldest_s is not None and group.oldest_s >= PENDING_S:
            who = {**_group(group), "consumer": group.oldest_consumer}
            yield {**who, "time": span(group.oldest_s), "ms": round(PENDING_S * 1000), "count": group.pending}


def busy_channel(facts: Facts) -> Iterator[Fields]:
    """Yields the channel that has at least CHANNEL_SHARE of the traffic, if some node's loop has no time left.

    That matters because one node has to order all messages of a channel.
    """
    full = [machine for machine in facts.machines.values() if machine.minute.loop >= LOOP_FULL]
    busiest = max(facts.busiest.values(), key=lambda report: report.messages, default=None)
    if not full or busiest is None or not busiest.channels:
        return
    first = busiest.channels[0]
    share = max(first.messages / max(1, busiest.messages), first.bytes / max(1, busiest.bytes))
    if share >= CHANNEL_SHARE:
        yield {"channel": first.channel, "share": f"{share:.0%}", "node": full[0].node}

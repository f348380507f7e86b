"""Asks all nodes for their facts, and judges these by troubles.py. `riverbus doctor` and the console show it."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Iterator, Mapping
from typing import Any, get_args

import msgspec

from riverbus.console import backups
from riverbus.console.detectors import Fields, Severity
from riverbus.console.facts import Facts, Machine
from riverbus.console.headroom import Gauge, gauges
from riverbus.console.troubles import TROUBLES
from riverbus.core.delivery.reports import NO_ANSWER
from riverbus.core.local.groups import GroupReport
from riverbus.core.sessions.clients import Busiest, ClientReport, GapReport

About = Callable[[str, Mapping[str, str]], Awaitable[Mapping[str, Any]]]

_SYMPTOMS_OF_FULL_DISK = (
    "unready",
    "flush_stalled",
    "flush_slow",
    "disks_slow",
    "disk_soon_full",
    "unwritten",
    "behind",
)
_FIGURES = ("time", "times", "ms", "lag", "share", "used", "most", "free")


class Finding(msgspec.Struct, frozen=True):
    """`broken`: something does not work now. `warning`: it works, and won't if nobody does something.

    `note`: it is valid use, which may not be intended.
    """

    severity: Severity
    trouble: str
    what: str
    effect: str
    cure: str


class _Clients(msgspec.Struct):
    clients: list[ClientReport]


class Examined(msgspec.Struct, frozen=True):
    """The findings, the worst first; the nodes that answered, and those that did not."""

    findings: list[Finding]
    nodes: list[str]
    silent: list[str]
    backup_age_s: int | None = None  # of the last good backup, if one is known
    backups: list[str] = []  # what is known of them, for people


async def examined(about: About, clusters: Mapping[str, str] | None = None) -> Examined:
    """Asks all nodes for their facts, and returns doctor's findings. Raises what `about` raises.

    `clusters` has the cluster's id of each endpoint that the operator has named.
    """
    facts = msgspec.structs.replace(await facts_of(about), clusters=dict(clusters or {}))
    return Examined(examine(facts), list(facts.machines), facts.silent, backups.age_s(facts), backups.summary(facts))


async def gauges_of(about: About) -> list[Gauge]:
    """Asks all nodes how full they are. Raises what `about` raises."""
    machines, _ = await _ask(about, "machine", {}, Machine)
    return gauges(machines.values())


async def facts_of(about: About, listed: int = 1) -> Facts:
    """Gathers all nodes' reports as `Facts`.

    `listed` is the length of the lists of the busiest. Raises BusError if the node that is asked is not ready to ask
    others.
    """
    (machines, silent), (busiest, _), (late, _), (groups, _), (gaps, _) = await asyncio.gather(
        _ask(about, "machine", {}, Machine),
        _ask(about, "busiest", {"limit": str(listed)}, Busiest),
        _ask(about, "clients", {"late": "1"}, _Clients),
        _ask(about, "groups", {"limit": "1000"}, list[GroupReport]),
        _ask(about, "gaps", {}, list[GapReport]),
    )
    return Facts(
        silent=[node for node, reason in silent.items() if reason == NO_ANSWER],
        older=[node for node, reason in silent.items() if reason != NO_ANSWER],
        machines=machines,
        busiest=busiest,
        late={node: report.clients for node, report in late.items()},
        groups=[group for report in groups.values() for group in report],
        gaps=[gap for report in gaps.values() for gap in report],
    )


async def _ask(
    about: About, report_name: str, given: Mapping[str, str], kind: Any
) -> tuple[dict[str, Any], dict[str, str]]:
    """Asks all nodes for a report, and returns the answers and the reasons for missing ones, both by node.

    A node whose answer has another form is of another release.
    """
    gathered = await about(report_name, given)
    answers, silent = {}, dict(gathered["silent"])
    for node, answer in gathered["nodes"].items():
        try:
            answers[node] = msgspec.json.decode(msgspec.json.encode(answer), type=kind)
        except msgspec.ValidationError as error:
            silent[node] = str(error)
    return answers, silent


def examine(facts: Facts) -> list[Finding]:
    """Returns the troubles that the facts show, the worst first. A healthy cluster has none."""
    found = []
    full = {node for node, machine in facts.machines.items() if machine.why_disk_full}
    for row in TROUBLES:
        cases = [it for it in row.poll(facts) if row.name not in _SYMPTOMS_OF_FULL_DISK or it["node"] not in full]
        for fields in cases if "{number}" in row.cure else _joined(cases):  # such a command is for one node at a time
            number = str(fields.get("node")).partition(".")[0]  # commands take the 3 of node 3.1
            name, what = str(fields.get("trouble", row.name)), str(fields.get("sentence", row.what))
            texts = [text.format(number=number, **fields) for text in (what, row.effect, row.cure)]
            found.append(Finding(row.severity, name, *texts))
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

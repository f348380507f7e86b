"""Asks all nodes for the facts that `riverbus doctor` and the console judge (console/doctor.py)."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Mapping
from typing import Any

import msgspec

from riverbus.console.doctor import Finding, examine
from riverbus.console.facts import Facts, Machine
from riverbus.core.delivery.reports import NO_ANSWER
from riverbus.core.local.groups import GroupReport
from riverbus.core.sessions.clients import Busiest, ClientReport, GapReport
from riverbus.runtime.admin.answers import ByNode

About = Callable[[str, Mapping[str, str]], Awaitable[Mapping[str, Any]]]


class _Clients(msgspec.Struct):
    clients: list[ClientReport]


class Examined(msgspec.Struct, frozen=True):
    """The findings, the worst first; the nodes that answered, and those that did not."""

    findings: list[Finding]
    nodes: list[str]
    silent: list[str]


async def examined(about: About) -> Examined:
    """Raises what `about` raises."""
    facts = await facts_of(about)
    return Examined(examine(facts), list(facts.machines), facts.silent)


async def facts_of(about: About, listed: int = 1) -> Facts:
    """`listed`: so many of the busiest. Raises BusError: the node that is asked is not ready to ask others."""
    machines, busiest, late, groups, gaps = await asyncio.gather(
        _ask(about, "machine", {}, Machine),
        _ask(about, "busiest", {"limit": str(listed)}, Busiest),
        _ask(about, "clients", {"late": "1"}, _Clients),
        _ask(about, "groups", {"limit": "1000"}, list[GroupReport]),
        _ask(about, "gaps", {}, list[GapReport]),
    )
    return Facts(
        silent=[node for node, reason in machines["silent"].items() if reason == NO_ANSWER],
        older=[node for node, reason in machines["silent"].items() if reason != NO_ANSWER],
        machines=machines["nodes"],
        busiest=busiest["nodes"],
        late={node: report.clients for node, report in late["nodes"].items()},
        groups=[group for report in groups["nodes"].values() for group in report],
        gaps=[gap for report in gaps["nodes"].values() for gap in report],
    )


async def _ask(about: About, report_name: str, given: Mapping[str, str], kind: Any) -> ByNode[Any]:
    """A node whose answer has another form is of another release."""
    gathered = await about(report_name, given)
    answers, silent = {}, dict(gathered["silent"])
    for node, answer in gathered["nodes"].items():
        try:
            answers[node] = msgspec.json.decode(msgspec.json.encode(answer), type=kind)
        except msgspec.ValidationError as error:
            silent[node] = str(error)
    return ByNode(nodes=answers, silent=silent)

"""Joins the budgets (core/model/budgets.py) and the loops of all processes into one list, the fullest first.

The console and `top` show it, and doctor warns of it.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping

import msgspec

from riverbus.console.detectors import DISK_BUDGET, Fields, largest_app
from riverbus.console.facts import Facts, Machine
from riverbus.core.model.budgets import (
    BUDGETS,
    LOOP_REMEDIES,
    LOOP_WARNS_ABOVE,
    OF_CLUSTER,
    SHARED_BY_WORKERS,
    Fill,
    fullest,
)
from riverbus.units import rounded_bytes

_OF_CLUSTER = frozenset(budget.name for budget in OF_CLUSTER)
_FULL_WARNINGS = {"retained": "memory", "stored": DISK_BUDGET, "client_memory": "clients' memory"}  # their subjects


class Gauge(msgspec.Struct, frozen=True, kw_only=True):
    """A budget at one process or of the whole cluster, or a node's loop."""

    name: str
    title: str
    where: str
    share: float
    amount: str  # in words
    is_nearly_full: bool
    remedy: str


class _Reading(msgspec.Struct, frozen=True):
    name: str
    fill: Fill
    node: str = ""  # empty for a budget of the cluster
    gateway: str = ""

    @property
    def is_nearly_full(self) -> bool:
        return self.fill.share >= BUDGETS[self.name].warns_from

    @property
    def owner(self) -> str:
        """Returns whose budget this is, as the words that stand before the node's name."""
        if self.gateway:
            return f"{self.gateway} of node "
        return "node " if self.node else "the cluster"

    @property
    def amounts(self) -> list[str]:
        """What is used, and the limit."""
        write = rounded_bytes if BUDGETS[self.name].is_bytes else "{:,}".format
        return [write(self.fill.used), write(self.fill.limit)]


def gauges(machines: Collection[Machine]) -> list[Gauge]:
    """Returns the busiest loop, and then each budget where it is fullest."""
    loops = [_loop_gauge(machine.node, machine.now.work) for machine in machines if machine.now.work]
    found = {"loop": max(loops, key=lambda gauge: gauge.share)} if loops else {}
    for reading in _readings(machines):
        if reading.name not in found:
            found[reading.name] = _budget_gauge(reading, machines)
    return list(found.values())


def _largest(reading: _Reading, machines: Collection[Machine]) -> str:
    """Returns words that name the largest app if the budget is nearly full. A gateway stores no data."""
    return largest_app(machines, reading.name) if reading.is_nearly_full and not reading.gateway else ""


def _budget_gauge(reading: _Reading, machines: Collection[Machine]) -> Gauge:
    budget = BUDGETS[reading.name]
    return Gauge(
        name=budget.name,
        title=budget.title,
        where=reading.owner + reading.node,
        share=round(reading.fill.share, 4),
        amount=" of ".join(reading.amounts) + _largest(reading, machines),
        is_nearly_full=reading.is_nearly_full,
        remedy=budget.remedy,
    )


def _loop_gauge(node: str, work: Mapping[str, float]) -> Gauge:
    parts = sorted(LOOP_REMEDIES, key=lambda part: -work.get(part, 0.0))
    share = round(sum(work.values()), 4)
    return Gauge(
        name="loop",
        title="event loop",
        where=f"node {node}",
        share=share,
        amount=", ".join(f"{part} {work.get(part, 0.0):.0%}" for part in parts),
        is_nearly_full=share > LOOP_WARNS_ABOVE,
        remedy=LOOP_REMEDIES[parts[0]],
    )


def _readings(machines: Collection[Machine]) -> list[_Reading]:
    """Returns all budgets of all processes, the fullest first. Those of the cluster come once."""
    overall = fullest(machine.budgets for machine in machines)
    found = [_Reading(name, fill) for name, fill in overall.items() if name in _OF_CLUSTER]
    for machine in machines:
        node = machine.node
        own = fullest([machine.budgets]).items()
        found += [_Reading(name, fill, node) for name, fill in own if name not in _OF_CLUSTER]
        for gateway in machine.gateways:
            own = fullest([gateway.budgets]).items()
            shared = SHARED_BY_WORKERS if gateway.is_worker else ()
            found += [_Reading(name, fill, node, gateway.title) for name, fill in own if name not in shared]
    return sorted(found, key=lambda reading: -round(reading.fill.share, 2))  # equal percentages keep their order


# --- for doctor (troubles.py) -----------------------------------------------------------------------------------------


def nearly_full_budgets(facts: Facts) -> Iterator[Fields]:
    for reading in _readings(facts.machines.values()):
        if reading.is_nearly_full and not _is_reported_as_full(reading, facts):
            budget = BUDGETS[reading.name]
            used, most = reading.amounts
            figures = {"share": f"{reading.fill.share:.0%}", "used": used, "most": most}
            texts = {"title": budget.title, "effect": budget.effect, "cure": budget.remedy}
            texts["largest"] = _largest(reading, facts.machines.values())
            yield {"owner": reading.owner, "node": reading.node, **figures, **texts, **_own_wording(reading)}


def _is_reported_as_full(reading: _Reading, facts: Facts) -> bool:
    """True if another finding says already that this budget is used up."""
    machines = [each for each in facts.machines.values() if reading.node in ("", each.node) and not reading.gateway]
    if reading.name == "disk":
        return any(machine.why_disk_full for machine in machines)
    return any(_FULL_WARNINGS.get(reading.name) in machine.warnings for machine in machines)


def _own_wording(reading: _Reading) -> Fields:
    """Returns the name and the sentence of the findings that have their own, on which scripts may depend."""
    used, most = reading.fill.used, reading.fill.limit
    if reading.name == "stored":
        return {"trouble": "history_nearly_full", "sentence": "history on disk takes {share} of limits.stored{largest}"}
    if reading.name == "files":
        trouble = "gateway_files" if reading.gateway else "files"
        sentence = "{owner}{node} has {used} of {most} file descriptors open"
        return {"trouble": trouble, "sentence": sentence, "used": used, "most": most}
    if reading.name == "memory":
        sentence = "{owner}{node} uses {used} of {most} GiB of memory{largest}"
        return {"trouble": "memory", "sentence": sentence, "used": f"{used / 2**30:.1f}", "most": f"{most / 2**30:.1f}"}
    return {}


def nearly_full_loops(facts: Facts) -> Iterator[Fields]:
    for machine in facts.machines.values():
        gauge = _loop_gauge(machine.node, machine.lasting_work)
        if gauge.is_nearly_full:
            yield {"node": machine.node, "share": f"{gauge.share:.0%}", "used": gauge.amount, "cure": gauge.remedy}

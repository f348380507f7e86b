"""One list says how full the cluster is."""

from __future__ import annotations

import pytest

from riverbus.cli.top_screen import Screen
from riverbus.console.doctor import examine
from riverbus.console.headroom import gauges
from riverbus.core.model.budgets import BUDGETS, LOOP_REMEDIES, Fill
from riverbus.core.model.status import GatewayStatus
from tests.cli.test_top_screen import text_of
from tests.console.healthy import BUSY, HEALTHY, change, machine
from tests.console.test_doctor import with_node


@pytest.mark.parametrize("name", BUDGETS)
def test_doctor_names_each_budget_from_its_threshold_with_its_remedy(name: str) -> None:
    threshold = 90 if name == "memory" else 80
    assert examine(with_node("1", budgets={name: Fill(threshold - 1, 100)})) == []
    [finding] = examine(with_node("1", budgets={name: Fill(threshold, 100)}))
    assert finding.cure == f"{BUDGETS[name].remedy}. See docs/operate/growing.md"
    assert "delete" not in finding.cure.replace("delete what you no longer need", "")


def test_the_fullest_comes_first_and_what_processes_share_comes_once() -> None:
    shared = {"connections": Fill(85, 100)}
    gateways = [
        GatewayStatus("worker-1", True, budgets=shared),
        GatewayStatus("{a}", budgets={"connections": Fill(9, 9)}),
    ]
    machines = {
        "1": machine("1", budgets={"apps": Fill(899, 1000), **shared}, gateways=gateways),
        "2": machine("2", budgets={"apps": Fill(900, 1000), "of a later release": Fill(1, 1), "stored": Fill(0, 0)}),
    }
    assert [finding.what for finding in examine(change(HEALTHY, machines=machines))] == [
        "edge {a} of node 1 is at 100% of its limit for Redis connections: 9 of 9",
        "the cluster is at 90% of its limit for added apps: 900 of 1,000",
        "node 1 is at 85% of its limit for Redis connections: 85 of 100",
    ]
    assert [(each.name, each.share) for each in gauges(machines.values())] == [("connections", 1), ("apps", 0.9)]


@pytest.mark.parametrize(
    ("reported", "trouble", "what"),
    [
        (
            {"budgets": {"stored": Fill(85, 100)}},
            "history_nearly_full",
            "history on disk takes 85% of limits.stored",
        ),
        ({"budgets": {"files": Fill(900, 1024)}}, "files", "node 1 has 900 of 1024 file descriptors open"),
        ({"budgets": {"memory": Fill(39 * 10**8, 4 * 10**9)}}, "memory", "node 1 uses 3.6 of 3.7 GiB of memory"),
        (
            {"gateways": [GatewayStatus("worker-2", True, budgets={"files": Fill(900, 1024)})]},
            "gateway_files",
            "worker-2 of node 1 has 900 of 1024 file descriptors open",
        ),
    ],
)
def test_disk_files_and_memory_have_findings_of_their_own(reported, trouble: str, what: str) -> None:
    assert [(each.trouble, each.what) for each in examine(with_node("1", **reported))] == [(trouble, what)]


@pytest.mark.parametrize("largest", LOOP_REMEDIES)
def test_a_full_loop_is_shown_at_once_and_is_a_finding_when_it_lasts(largest: str) -> None:
    work = dict.fromkeys(LOOP_REMEDIES, 0.2) | {largest: 0.21}
    burst = with_node("2", now=change(BUSY, work=work), lasting_work=dict.fromkeys(LOOP_REMEDIES, 0.2))
    assert examine(burst) == []
    screen = Screen()
    screen.show(burst)
    [line] = [line for line in text_of(screen, 80, 24).splitlines() if line.startswith("event loop")]
    assert " ".join(line.split()).startswith(f"event loop node 2 {largest} 21%")
    assert line.endswith("61%")
    [finding] = examine(with_node("2", lasting_work=work))
    assert finding.cure.startswith(LOOP_REMEDIES[largest])


@pytest.mark.parametrize(
    ("reported", "largest"),
    [
        ({"budgets": {"retained": Fill(85, 100)}}, "shop"),
        ({"budgets": {"memory": Fill(95, 100)}}, "shop"),
        ({"budgets": {"stored": Fill(85, 100)}}, "blog"),
        ({"budgets": {"disk": Fill(85, 100)}}, "blog"),
        ({"why_disk_full": "no space"}, "blog"),
        ({"disk_full_s": 60.0}, "blog"),
        ({"budgets": {"files": Fill(85, 100)}}, None),
    ],
)
def test_a_finding_about_memory_or_disk_names_the_largest_app(reported: dict[str, object], largest: str | None) -> None:
    facts = with_node("1", largest_apps={"memory": " (shop)", "disk": " (blog)"}, **reported)
    [finding] = examine(facts)
    texts = [finding.what, *(gauge.amount for gauge in gauges(facts.machines.values()) if gauge.is_nearly_full)]
    for text in texts:
        assert [name for name in ("shop", "blog") if name in text] == ([largest] if largest else [])

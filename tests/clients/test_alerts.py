"""Prometheus' own promtool reads the alert rules and the dashboard's queries.

A healthy cluster fires no alert, and each fires when it should. Each panel of the dashboard shows something.
"""

from __future__ import annotations

import asyncio
import json
import subprocess
import time
from collections.abc import Mapping
from pathlib import Path

import pytest
from prometheus_client.parser import text_string_to_metric_families

from riverbus.core.model.budgets import BUDGETS
from riverbus.runtime.admin.dashboard import ALERTS, alerts_text, dashboard
from tests.docs.guides import block
from tests.kit.cluster import KEEP_EVERYTHING
from tests.kit.deadlines import deadline
from tests.kit.edges import with_edges

pytestmark = pytest.mark.needs("promtool")

Series = dict[str, str]  # a series, and its values, one a minute
MINUTES = 60
AT = '{job="riverbus", instance="a"'
BACKUP = "riverbus_node_backup_timestamp_seconds"
GOOD_BACKUP = f"riverbus_backup_success_timestamp_seconds{AT}}}"
BACKUP_PERIOD = f"riverbus_backup_period_seconds{AT}}}"
BEGINS = {"RiverbusNoBackup": 1440, "RiverbusBackupOverdue": 70}  # minutes until what is planted is a trouble
ABOUT_SPEED = ("RiverbusSlowDisk", "RiverbusLoopHeld", "RiverbusSlowPublishes")

# Of a healthy cluster that no backend asks, and that runs no scripts.
EMPTY = {"Drops 0", "riverbus_api_answers_total 0", "riverbus_slow_path_scripts_total 0"}
EMPTY |= {"Refusals by app 0", "riverbus_app_refusals_total 0"}

# No browser comes, so it is never called.
IDLE_WEBHOOK = """
[[app]]
id = "1"
key = "key"
secret = "a secret of the tests"
[[app.webhooks]]
url = "http://127.0.0.1:1/"
"""


def filled(budget: str, percent: int) -> Series:
    labels = f'{AT}, budget="{budget}"}}'
    return {f"riverbus_budget_used{labels}": f"{percent}x60", f"riverbus_budget_limit{labels}": "100x60"}


PLANTED: dict[str, Series] = {
    "RiverbusNotReady": {f"riverbus_node_ready{AT}}}": "0x60"},
    "RiverbusNodeDown": {f'riverbus_peer_up{AT}, peer="3"}}': "0x60"},
    "RiverbusAllDown": {f"riverbus_node_ready{AT}}}": "1x10"},
    "RiverbusLinkBroken": {
        f'riverbus_peer_up{AT}, peer="3"}}': "0x60",
        'riverbus_peer_up{job="riverbus", instance="b", peer="3"}': "1x60",
    },
    "RiverbusDiskFull": {f"riverbus_node_disk_full{AT}}}": "1x60"},
    "RiverbusReplicasDiffer": {f"riverbus_node_replicas_differ{AT}}}": "1x60"},
    "RiverbusWarning": {f"riverbus_node_warnings{AT}}}": "1x60"},
    "RiverbusClockApart": {f"riverbus_node_clock_ahead_seconds{AT}}}": "-2x60"},
    "RiverbusSlowDisk": {
        f"riverbus_log_sync_seconds_total{AT}}}": "0+30x60",
        f"riverbus_log_syncs_total{AT}}}": "0+100x60",
    },
    "RiverbusFollowerBehind": {
        f'riverbus_shard_commit_index{AT}, shard="0"}}': "50000x60",
        f'riverbus_shard_applied_index{AT}, shard="0"}}': "50000x60",
        'riverbus_shard_applied_index{job="riverbus", instance="b", shard="0"}': "10000x60",
    },
    "RiverbusGatewayBehind": {f"riverbus_gateways_lagging{AT}}}": "1x60"},
    "RiverbusWorkersRestart": {f"riverbus_workers_restarts_total{AT}}}": "0+1x60"},
    "RiverbusEdgeLost": {f"riverbus_edges_lost{AT}}}": "1x60"},
    "RiverbusEdgeNotReady": {f"riverbus_edge_ready{AT}}}": "0x60"},
    "RiverbusLoopHeld": {
        f'riverbus_loop_lag_seconds_bucket{AT}, le="0.25"}}': "0+90x60",
        f'riverbus_loop_lag_seconds_bucket{AT}, le="0.5"}}': "0+100x60",
        f'riverbus_loop_lag_seconds_bucket{AT}, le="+Inf"}}': "0+100x60",
    },
    "RiverbusSlowPublishes": {
        f'riverbus_publish_acknowledge_seconds_bucket{AT}, le="0.524288"}}': "0+90x60",
        f'riverbus_publish_acknowledge_seconds_bucket{AT}, le="1.048576"}}': "0+100x60",
        f'riverbus_publish_acknowledge_seconds_bucket{AT}, le="+Inf"}}': "0+100x60",
    },
    "RiverbusUnknownOutcomes": {f'riverbus_shard_unknown_outcomes_total{AT}, shard="0"}}': "0+1x60"},
    "RiverbusSubscribersLose": {f'riverbus_dropped_total{AT}, reason="window_passed"}}': "0+1x60"},
    "RiverbusClientsCutOff": {f'riverbus_dropped_total{AT}, reason="replies_unread"}}': "0+1x60"},
    "RiverbusHistoryShort": {f'riverbus_history_cut_total{AT}, reason="memory"}}': "0+1x60"},
    "RiverbusHistoryNearlyFull": filled("stored", 90),
    "RiverbusBudgetNearlyFull": filled("presence", 80),
    "RiverbusLoopNearlyFull": {
        f'riverbus_loop_work_seconds_total{AT}, part="applying"}}': "0+15x60",
        f'riverbus_loop_work_seconds_total{AT}, part="scripts"}}': "0+25x60",
    },
    "RiverbusWritesRefused": {f'riverbus_writes_refused_total{AT}, reason="disk"}}': "0+1x60"},
    "RiverbusHistoryDamaged": {f"riverbus_history_damaged{AT}}}": "1x60"},
    "RiverbusSnapshotsFail": {f'riverbus_shard_snapshots_failed_total{AT}, shard="0"}}': "0+1x60"},
    "RiverbusFewDescriptors": {
        f"process_open_fds{AT}}}": "950x60",
        f"process_max_fds{AT}}}": "1000x60",
        f"riverbus_node_ready{AT}}}": "1x60",
    },
    "RiverbusOtherCluster": {
        f'riverbus_cluster_info{AT}, id="old"}}': "1x10",
        f'riverbus_cluster_info{AT}, id="new"}}': "_x30 1x30",
    },
    "RiverbusNoBackup": {f"{BACKUP}{AT}}}": "0 60x10 0x1600"},  # the node was started again after its backup
    "RiverbusBackupFailing": {
        f'riverbus_backup_failure_timestamp_seconds{AT}, reason="storing"}}': "90x60",
        GOOD_BACKUP: "60x60",
    },
    "RiverbusBackupOverdue": {GOOD_BACKUP: "1x150", BACKUP_PERIOD: "600x150"},
    "RiverbusOutboxSilent": {f'riverbus_outbox_silent_seconds{AT}, outbox="shop"}}': "0+60x60"},
    "RiverbusOutboxBehind": {f'riverbus_outbox_oldest_row_seconds{AT}, outbox="shop"}}': "90x60"},
    "RiverbusWebhooksBehind": {f'riverbus_webhook_oldest_seconds{AT}, app="7"}}': "90x60"},
    "RiverbusOutboxRefusedRows": {f'riverbus_outbox_refused_rows{AT}, outbox="shop"}}': "1x60"},
    "RiverbusVersionsDiffer": {
        f'riverbus_build_info{AT}, version="1"}}': "1x1500",
        'riverbus_build_info{job="riverbus", instance="b", version="2"}': "1x1500",
    },
}


def story(series: Mapping[str, str], answers: Mapping[str, int | None], minutes: int = MINUTES) -> dict[str, object]:
    """A test of promtool: after so many minutes each query answers with a number, or with nothing."""
    return {
        "interval": "1m",
        "input_series": [{"series": name, "values": values} for name, values in series.items()],
        "promql_expr_test": [
            {
                "expr": query,
                "eval_time": f"{minutes}m",
                "exp_samples": [] if answer is None else [{"labels": "{}", "value": answer}],
            }
            for query, answer in answers.items()
        ],
    }


def check(path: Path, *stories: Mapping[str, object]) -> None:
    (path / "rules.yml").write_text(alerts_text())
    # YAML can be JSON.
    (path / "tests.yml").write_text(json.dumps({"rule_files": ["rules.yml"], "tests": stories}))
    for words in (["check", "rules", "rules.yml"], ["test", "rules", "tests.yml"]):
        done = subprocess.run(
            ["promtool", *words], cwd=path, capture_output=True, text=True, timeout=deadline(60), check=False
        )
        assert done.returncode == 0, done.stdout + done.stderr


def test_each_alert_fires_when_its_trouble_is_there(tmp_path: Path) -> None:
    assert PLANTED.keys() == {alert.name for alert in ALERTS}
    check(
        tmp_path,
        *(
            story(PLANTED[alert.name], {f'count(ALERTS{{alertname="{alert.name}", alertstate="firing"}})': 1}, minutes)
            for alert in ALERTS
            for minutes in [max(MINUTES, BEGINS.get(alert.name, 0) + alert.minutes + 10)]
        ),
    )


def test_each_budget_fires_one_alert_which_has_its_remedy(tmp_path: Path) -> None:
    below = [story(filled(name, 79), {"ALERTS": None}, 15) for name in BUDGETS]
    above = [story(filled(name, 90), {"count(ALERTS)": 1}, 15) for name in BUDGETS]
    expected = {
        "exp_labels": {"job": "riverbus", "budget": "apps", "severity": "warning"},
        "exp_annotations": {
            "summary": "riverbus is at 85% of its limit for apps.",
            "description": f"What to do: {BUDGETS['apps'].remedy}. See docs/operate/growing.md.",
        },
    }
    worded = {"eval_time": "15m", "alertname": "RiverbusBudgetNearlyFull", "exp_alerts": [expected]}
    check(tmp_path, *below, *above, story(filled("apps", 85), {}) | {"alert_rule_test": [worded]})


@pytest.mark.parametrize(("budget", "largest"), [("retained", "shop"), ("disk", "blog")])
def test_an_alert_about_memory_or_disk_names_the_largest_app(tmp_path: Path, budget: str, largest: str) -> None:
    sizes = {("shop", "memory"): 5, ("blog", "memory"): 2, ("blog", "disk"): 4, ("(outside)", "memory"): 9}
    stored = {
        f'riverbus_app_stored_bytes{AT}, app_id="{app_id}", medium="{medium}"}}': f"{size}x60"
        for (app_id, medium), size in sizes.items()
    }
    instance = {"instance": "a"} if budget == "disk" else {}
    where = instance.get("instance", "riverbus")
    expected = {
        "exp_labels": {"job": "riverbus", "budget": budget, "severity": "warning", **instance},
        "exp_annotations": {
            "summary": f"{where} is at 85% of its limit for {budget} (the largest app is {largest}).",
            "description": f"What to do: {BUDGETS[budget].remedy}. See docs/operate/growing.md.",
        },
    }
    worded = {"eval_time": "15m", "alertname": "RiverbusBudgetNearlyFull", "exp_alerts": [expected]}
    check(tmp_path, story(filled(budget, 85) | stored, {}) | {"alert_rule_test": [worded]})


def test_the_manuals_query_for_invoices_sums_all_processes(tmp_path: Path) -> None:
    name, query = "riverbus_app_deliveries_total", block("monitoring", "increase(").strip()
    series = {f'{name}{{app_id="7", instance="{at}"}}': "0+10x10" for at in "ab"}
    check(tmp_path, story(series, {f"sum({query})": 200}, 10))


def test_no_backup_is_missed_if_there_never_was_one_or_another_node_served_it(tmp_path: Path) -> None:
    other = {f'{BACKUP}{{job="riverbus", instance="b"}}': "0x1000 60000x600"}
    cases = {f"{BACKUP}{AT}}}": "0x1600"}, PLANTED["RiverbusNoBackup"] | other
    check(tmp_path, *(story(series, {"ALERTS": None}, 1600) for series in cases))


def test_a_weekly_backup_is_not_missed_after_a_day(tmp_path: Path) -> None:
    weekly = PLANTED["RiverbusNoBackup"] | {GOOD_BACKUP: "60x1600", BACKUP_PERIOD: "604800x1600"}
    check(tmp_path, story(weekly, {"ALERTS": None}, 1600))


def test_a_cluster_is_not_down_while_one_node_reports(tmp_path: Path) -> None:
    other = {'riverbus_node_ready{job="riverbus", instance="b"}': "1x60"}
    check(tmp_path, story(PLANTED["RiverbusAllDown"] | other, {"ALERTS": None}))


def test_a_fast_node_fires_no_alert_about_speed(tmp_path: Path) -> None:
    series = {name: "0+1000x60" for alert in ABOUT_SPEED for name in PLANTED[alert]}
    series[f"riverbus_log_sync_seconds_total{AT}}}"] = "0+5x60"
    series[f'riverbus_publish_acknowledge_seconds_bucket{AT}, le="0.016384"}}'] = "0+1000x60"
    check(tmp_path, story(series, {"ALERTS": None}))


def panels() -> dict[str, str]:
    """Queries by title, as Grafana sends them."""
    found = {}
    for panel in dashboard()["panels"]:
        for each in panel.get("panels", [panel]):
            for at, target in enumerate(each["targets"]):
                query = target["expr"].replace("$job", ".*").replace("$__rate_interval", "5m")
                found[f"{each['title']} {at}"] = query
    return found


async def test_a_healthy_cluster_under_load_fires_nothing_and_fills_the_dashboard(tmp_path: Path, is_long) -> None:
    """What two scrapes show goes on for an hour. The long form needs a fast, quiet machine."""

    async def scrape() -> dict[str, float]:
        found = {}
        for node in (*cluster.nodes, *edges):
            for family in text_string_to_metric_families((await node.get("/metrics"))[1].decode()):
                for sample in family.samples:
                    labels = {**sample.labels, "job": "riverbus", "instance": str(node.id)}
                    text = ", ".join(f"{name}={json.dumps(value)}" for name, value in sorted(labels.items()))
                    found[f"{sample.name}{{{text}}}"] = sample.value
        return found

    config = KEEP_EVERYTHING + IDLE_WEBHOOK
    async with with_edges(tmp_path, config=config) as (cluster, edges), cluster.connect() as bus:
        begun, before = time.monotonic(), await scrape()
        for _ in range(20):
            await asyncio.gather(*(bus.publish(f"alerts {number}", b"x" * 100) for number in range(200)))
        await bus.execute("XADD", "1:jobs", "*", "a", "b")
        await bus.execute("XRANGE", "1:jobs", "-", "+")
        await bus.execute("BUS.OUTBOX", "PUBLISH", "shop", 1, "token", "RESET", 0, 0)
        minutes, after = (time.monotonic() - begun) / 60, await scrape()
    series = {}
    for name, value in after.items():
        is_total = name.partition("{")[0].endswith(("_total", "_bucket", "_count", "_sum"))
        step = (value - before.get(name, value)) / minutes if is_total else 0
        series[name] = f"{value}+{step}x{MINUTES}"
    assert any("publish_acknowledge" in name and not value.endswith("+0.0x60") for name, value in series.items())
    shown = {f"count({query}) > bool 0": 1 for title, query in panels().items() if title not in EMPTY}
    alerts = "ALERTS" if is_long else f'ALERTS{{alertname!~"{"|".join(ABOUT_SPEED)}"}}'
    check(tmp_path, story(series, {f"count by (alertname) ({alerts})": None, **shown}))

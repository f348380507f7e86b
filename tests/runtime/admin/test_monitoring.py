"""The dashboard and the alerts are about metrics, commands and settings that there are."""

from __future__ import annotations

import json
import re
from collections.abc import Iterator
from typing import Any

import yaml
from typer.main import get_command

from riverbus.cli.main import app
from riverbus.runtime.admin import metrics
from riverbus.runtime.admin.dashboard import ALERTS, alerts_text, dashboard
from riverbus.runtime.config.config import Config

ROWS = (
    *(*metrics.BUDGETS, *metrics.BACKUPS, metrics.BACKUP_FAILURE, *metrics.OUTBOXES, *metrics.WEBHOOKS),
    *(*metrics.NODE, *metrics.SHARDS, *metrics.SESSIONS, *metrics.LOG, *metrics.LABELLED, metrics.PEERS),
    *(*metrics.APPS, *metrics.HISTORY, *metrics.HISTOGRAMS, *metrics.LATENCIES, *metrics.GATEWAYS, *metrics.EDGE),
    *metrics.APP_PARTS,
)
OTHERS = {"riverbus_build_info", "riverbus_cluster_info", *(f"process_{name}" for name in ("open_fds", "max_fds"))}
OTHERS |= {"process_cpu_seconds_total", "process_resident_memory_bytes"}
LABELS = {
    "job",
    "instance",
    "shard",
    "peer",
    "app_id",
    "version",
    "id",
    "le",
    *(row.label for row in ROWS if row.label),
}


def panels() -> Iterator[dict[str, Any]]:
    for panel in dashboard()["panels"]:
        yield panel
        yield from panel.get("panels", ())


def queries() -> list[str]:
    return [each["expr"] for panel in panels() for each in panel.get("targets", ())] + [each.query for each in ALERTS]


def test_every_name_in_a_query_is_one_that_a_node_has() -> None:
    known = {row.name for row in ROWS} | {f"{row.name}_bucket" for row in (*metrics.HISTOGRAMS, *metrics.LATENCIES)}
    named = {name for query in queries() for name in re.findall(r"\b(?:riverbus|process)_\w+", query)}
    assert named - known - OTHERS == set()
    labels = {
        label
        for query in queries()
        for some in re.findall(r"(?:by|on) \(([^)]*)\)", query)
        for label in some.split(", ")
    }
    assert labels - LABELS == set()


def test_the_dashboard_has_every_metric_and_no_panel_lies_on_another() -> None:
    text = json.dumps(dashboard())
    assert [row.name for row in ROWS if row.name not in text] == []
    assert len({panel["id"] for panel in panels()}) == len(list(panels()))
    for group in (dashboard()["panels"], *(panel["panels"] for panel in panels() if panel.get("panels"))):
        taken = [
            (x, y)
            for place in (panel["gridPos"] for panel in group)
            for x in range(place["x"], place["x"] + place["w"])
            for y in range(place["y"], place["y"] + place["h"])
        ]
        assert len(taken) == len(set(taken))


def test_every_alert_names_commands_and_settings_that_there_are() -> None:
    [group] = yaml.safe_load(alerts_text())["groups"]
    assert [rule["alert"] for rule in group["rules"]] == [alert.name for alert in ALERTS]
    commands = get_command(app).commands
    for rule in group["rules"]:
        summary, cure = rule["annotations"]["summary"], rule["annotations"]["description"]
        assert summary.endswith(".")
        assert cure.endswith(".")
        for command in re.findall(r"`riverbus (\w+)", cure):
            assert command in commands
        for section, name in re.findall(r"\b(limits|node|log)\.(\w+)", cure):
            assert name in Config.model_fields[section].annotation.model_fields

"""The metrics, as the exporter describes them for a status in which every field is set."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any

from prometheus_client.parser import text_string_to_metric_families

from riverbus.core.counters import Counters
from riverbus.runtime.admin import metrics
from riverbus.runtime.turn import Histogram
from tools.reference.markdown import code, table

_HEAD = """# Metrics

Each node serves these at `/metrics` on its admin port, with the standard `process_*` metrics. A metric with labels
appears once it has a value. [Monitoring](../operate/monitoring.md) has a dashboard and alerts."""


def page() -> str:
    histograms = {row.field: Histogram((1.0,)) for row in metrics.HISTOGRAMS}
    exported = metrics.Metrics(_status, histograms, Counters).render().decode()
    rows = []
    for family in text_string_to_metric_families(exported):
        if family.name.startswith("riverbus_"):
            name = f"{family.name}_total" if family.type == "counter" else family.name
            labels = ", ".join(code(label) for label in family.samples[0].labels if label != "le")
            rows.append((code(name), family.type, labels, family.documentation))
    return f"{_HEAD}\n\n{table(('metric', 'type', 'labels', 'meaning'), sorted(rows))}"


def _status() -> dict[str, Any]:
    status = _fields(metrics.NODE) | {"version": "0", "cluster_id": "0", "node": 1, "voters": [1, 2]}
    status["shards"] = [_fields(metrics.SHARDS) | {"shard": 0, "role": "leader"}]
    status["sessions"] = _fields(metrics.SESSIONS)
    status["apps"] = {"1": _fields(metrics.APPS)}
    status["log"] = _fields(metrics.LOG)
    for each in metrics.LABELLED:
        (status[each.part] if each.part else status)[each.field] = {"any": 0}
    return status


def _fields(rows: Iterable[metrics.Row]) -> dict[str, Any]:
    return {row.field: 0 for row in rows}

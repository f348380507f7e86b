"""What Grafana and Prometheus need: `riverbus config dashboard` and `riverbus config alerts`.

The dashboard's first panels answer the most urgent questions. Then each table of metrics.py is a closed row with a
panel for every metric, so that a new metric needs nothing here. The alerts are those of console/troubles.py.
"""

from __future__ import annotations

import json
from collections.abc import Iterable, Iterator, Sequence
from typing import Any, NamedTuple

from riverbus.console.detectors import Alert
from riverbus.console.troubles import TABLE
from riverbus.runtime.admin import metrics
from riverbus.runtime.admin.metrics import Row

_SCHEMA = 39  # the schema version of Grafana 11
_WIDTH, _HEIGHT = 8, 7  # three in a line
_LINE = 24
_SOURCE = {"type": "prometheus", "uid": "${source}"}
_UNITS = {"seconds": "s", "bytes": "bytes"}
_ALL = 'job=~"$job"'
# An alert knows less than doctor does. These stand for the fields of a cure.
_FIELDS = {"node": "{{ $labels.instance }}", "number": "NODE", "admit": "", "cure": "", "outbox": "NAME", "app": "APP"}


class Panel(NamedTuple):
    title: str
    queries: tuple[tuple[str, str], ...]  # PromQL, and what its lines are called
    unit: str = "short"
    text: str = ""


def rate(name: str) -> str:
    return f"rate({name}{{{_ALL}}}[$__rate_interval])"


def quantile(share: float, name: str, by: str = "le") -> str:
    return f"histogram_quantile({share}, sum by ({by}) ({rate(f'{name}_bucket')}))"


def _of_nodes(name: str) -> str:
    """Restricts a metric that all processes have to the nodes."""
    return f"{name} and on (job, instance) riverbus_node_ready{{{_ALL}}}"


def _by_node(title: str, query: str, unit: str = "short", text: str = "") -> Panel:
    return Panel(title, ((query, "{{instance}}"),), unit, text)


def _latency(title: str, name: str) -> Panel:
    return Panel(title, tuple((quantile(share, name), f"p{share * 100:g}") for share in (0.5, 0.99)), "s")


def _top_apps(title: str, query: str, unit: str, legend: str = "{{app_id}}") -> Panel:
    return Panel(title, ((f"topk(10, {query} > 0)", legend),), unit)


FIRST = (
    Panel("Nodes that can commit", ((f"sum(riverbus_node_ready{{{_ALL}}})", "ready"),)),
    Panel(
        "Messages",
        (
            (f"sum({rate('riverbus_messages_published_total')})", "published"),
            (f"sum({rate('riverbus_messages_delivered_total')})", "delivered"),
        ),
        "ops",
    ),
    Panel(
        "Drops",
        ((f"sum by (reason) ({rate('riverbus_dropped_total')}) > 0", "{{reason}}"),),
        "ops",
        "Dropped messages and connections, by reason. The panel is empty if nothing was dropped.",
    ),
    _latency("Latency from publish to acknowledgement", "riverbus_publish_acknowledge_seconds"),
    _latency("Latency from the log to subscribers", "riverbus_publish_deliver_seconds"),
    _by_node(
        "Average disk flush time",
        f"{rate('riverbus_log_sync_seconds_total')} / {rate('riverbus_log_syncs_total')}",
        "s",
    ),
    _by_node("Clients", f"riverbus_clients_connected{{{_ALL}}}"),
    _by_node(
        "Shard leadership",
        f"sum by (instance) (riverbus_shard_leader{{{_ALL}}})",
        text="Number of shards that each node leads.",
    ),
    _by_node(
        "Entries behind the leader",
        f"max by (instance) (max by (job, shard) (riverbus_shard_commit_index{{{_ALL}}}) - on (job, shard) "
        f"group_right () riverbus_shard_applied_index{{{_ALL}}})",
    ),
    _by_node("CPU usage", _of_nodes(rate("process_cpu_seconds_total")), "percentunit"),
    _by_node("Memory", _of_nodes(f"process_resident_memory_bytes{{{_ALL}}}"), "bytes"),
    _by_node("Event loop lag, p99", quantile(0.99, "riverbus_loop_lag_seconds", "le, instance"), "s"),
    Panel(
        "Usage of limits (budgets)",
        ((f"max by (budget) (riverbus_budget_used{{{_ALL}}} / riverbus_budget_limit{{{_ALL}}})", "{{budget}}"),),
        "percentunit",
    ),
    _by_node(
        "Event loop time spent on load-dependent work",
        f"sum by (instance) ({rate('riverbus_loop_work_seconds_total')})",
        "percentunit",
    ),
    _top_apps("Apps that publish the most", f"sum by (app_id) ({rate('riverbus_app_published_events_total')})", "ops"),
    _top_apps("Apps with the most deliveries", f"sum by (app_id) ({rate('riverbus_app_deliveries_total')})", "ops"),
    _top_apps(
        "Apps that store the most",
        f"sum by (app_id) (max by (job, app_id, medium) (riverbus_app_stored_bytes{{{_ALL}}}))",
        "bytes",
    ),
    _top_apps(
        "Refusals by app",
        f"sum by (app_id, reason) ({rate('riverbus_app_refusals_total')})",
        "ops",
        "{{app_id}} {{reason}}",
    ),
)
ROWS: dict[str, Sequence[Row]] = {
    "Node": (*metrics.NODE, metrics.PEERS, *metrics.HISTOGRAMS, *metrics.LATENCIES),
    "Clients and messages": (*metrics.SESSIONS, *metrics.LABELLED),
    "Workers and edges": (*metrics.GATEWAYS, *metrics.EDGE),
    "Budgets": metrics.BUDGETS,
    "Apps": (*metrics.APPS, *metrics.APP_PARTS),
    "Webhooks": metrics.WEBHOOKS,
    "Outboxes": metrics.OUTBOXES,
    "Shards": metrics.SHARDS,
    "History on disk": metrics.HISTORY,
    "Backups": (*metrics.BACKUPS, metrics.BACKUP_FAILURE),
    "Log": metrics.LOG,
}


def panel_of(row: Row) -> Panel:
    """A panel for any metric: its rate if it is a total, the slowest of a hundred if it is a histogram."""
    name = row.name
    labels = "{{instance}}" + (f" {{{{{row.label}}}}}" if row.label else "")
    if row in metrics.SHARDS:
        labels += " {{shard}}"
    elif row in ROWS["Apps"]:
        labels += " {{app_id}}"
    elif row is metrics.PEERS:
        labels += " to {{peer}}"
    if row in metrics.HISTOGRAMS or row in metrics.LATENCIES:
        return Panel(name, ((quantile(0.99, name, "le, instance"), labels),), "s", f"p99: {row.help}")
    stem = name.removesuffix("_total")
    unit = next((unit for end, unit in _UNITS.items() if stem.endswith((end, f"{end}_max"))), "short")
    if stem == name:
        return Panel(name, ((f"{name}{{{_ALL}}}", labels),), unit, row.help)
    return Panel(name, ((rate(name), labels),), {"bytes": "Bps", "s": "percentunit"}.get(unit, "ops"), row.help)


def dashboard() -> dict[str, Any]:
    """The JSON that Grafana imports."""
    panels = list(_laid_out(FIRST, 0))
    top = -(-len(FIRST) // (_LINE // _WIDTH)) * _HEIGHT
    for title, rows in ROWS.items():
        inside = list(_laid_out([panel_of(row) for row in rows], top + 1))
        position = {"x": 0, "y": top, "w": _LINE, "h": 1}
        panels.append({"type": "row", "title": title, "collapsed": True, "gridPos": position, "panels": inside})
        top += 1
    numbered = [panel for each in panels for panel in (each, *each.get("panels", ()))]
    for number, panel in enumerate(numbered, 1):
        panel["id"] = number
    return {
        "title": "Riverbus",
        "uid": "riverbus",
        "tags": ["riverbus"],
        "schemaVersion": _SCHEMA,
        "refresh": "10s",
        "time": {"from": "now-1h", "to": "now"},
        "templating": {"list": [_SOURCES, _JOBS]},
        "panels": panels,
    }


_SOURCES = {"name": "source", "label": "Prometheus", "type": "datasource", "query": "prometheus"}
_JOBS = {
    "name": "job",
    "label": "Cluster",
    "type": "query",
    "datasource": _SOURCE,
    "query": "label_values(riverbus_node_ready, job)",
    "refresh": 2,
    "includeAll": True,
    "current": {"text": "All", "value": "$__all"},
}


def _laid_out(panels: Iterable[Panel], top: int) -> Iterable[dict[str, Any]]:
    for at, panel in enumerate(panels):
        line, column = divmod(at, _LINE // _WIDTH)
        targets = [
            {"refId": chr(ord("A") + number), "datasource": _SOURCE, "expr": query, "legendFormat": legend}
            for number, (query, legend) in enumerate(panel.queries)
        ]
        yield {
            "type": "timeseries",
            "title": panel.title,
            "description": panel.text,
            "datasource": _SOURCE,
            "gridPos": {"x": column * _WIDTH, "y": top + line * _HEIGHT, "w": _WIDTH, "h": _HEIGHT},
            "fieldConfig": {"defaults": {"unit": panel.unit, "custom": {"axisSoftMin": 0}}, "overrides": []},
            "targets": targets,
        }


def _alerts() -> Iterator[Alert]:
    """Yields the alerts of the table of troubles.

    Each alert's advice begins with the cure of its trouble, unless only doctor can work that out.
    """
    for row in TABLE:
        if isinstance(row, Alert):
            yield row
        elif (alert := row.alert) is not None:
            if cure := row.cure.format(**_FIELDS):
                sentences = f"What to do: {cure}.", alert.advice, "`riverbus doctor` has the details."
                alert = alert._replace(advice=" ".join(filter(None, sentences)))
            yield alert


ALERTS = tuple(_alerts())


def alerts_text() -> str:
    """A file for Prometheus' rule_files."""
    return "\n".join(_rule_lines()) + "\n"


def _rule_lines() -> Iterator[str]:
    yield "# Generated by `riverbus config alerts`. List this file under rule_files in prometheus.yml."
    yield "groups:"
    yield "  - name: riverbus"
    yield "    rules:"
    for alert in ALERTS:
        yield f"      - alert: {alert.name}"
        yield f"        expr: {json.dumps(alert.query)}"
        yield f"        for: {alert.minutes}m"
        yield f"        labels: {{severity: {alert.severity}}}"
        yield "        annotations:"
        yield f"          summary: {json.dumps(alert.summary)}"
        yield f"          description: {json.dumps(alert.advice)}"

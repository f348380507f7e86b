"""The metrics, as the exporter describes them for a status in which every field is set."""

from __future__ import annotations

from prometheus_client.parser import text_string_to_metric_families

from riverbus.core.model.budgets import BUDGETS, OF_CLUSTER, Budget, Fill
from riverbus.core.model.counters import Counters
from riverbus.core.model.status import OutboxStatus, SessionsStatus, ShardStatus, Status, WebhookStatus
from riverbus.runtime.admin import metrics
from riverbus.runtime.turn import Histogram
from tools.reference.markdown import code, table

_HEAD = """# Metrics

Each node serves these Prometheus metrics at `/metrics` on its admin port, together with the standard `process_*`
metrics. A metric with labels appears only after it has a value. [Monitoring](../operate/monitoring.md) explains how to
set up the dashboard and the alerts.

A node's metrics include the activity of its workers. An edge has its own `/metrics` endpoint, which serves the metrics
about the edge's clients and the `riverbus_edge_*` metrics."""

_BUDGETS = """## Budgets

A budget is a limited resource, such as memory or connections. `riverbus_budget_used` and `riverbus_budget_limit` report
the usage and the limit of each budget, and this table lists the values of their `budget` label.
[Diagnostics](diagnostics.md#headroom) explains what each budget counts."""


def page() -> str:
    histograms = {row.field: Histogram((1.0,)) for row in metrics.HISTOGRAMS}
    exporters = [metrics.Metrics(each, histograms, Counters) for each in (_status, lambda: Status(is_gateway=True))]
    families = {it.name: it for each in exporters for it in text_string_to_metric_families(each.render().decode())}
    rows = []
    for family in families.values():
        if family.name.startswith("riverbus_"):
            name = f"{family.name}_total" if family.type == "counter" else family.name
            labels = ", ".join(code(label) for label in family.samples[0].labels if label != "le")
            rows.append((code(name), family.type, labels, family.documentation))
    budgets = table(("budget", "resource", "scope", "remedy"), [_budget_row(budget) for budget in BUDGETS.values()])
    return "\n\n".join(
        (_HEAD, table(("metric", "type", "labels", "meaning"), sorted(rows)).rstrip(), _BUDGETS, budgets)
    )


def _budget_row(budget: Budget) -> tuple[str, ...]:
    what = f"{budget.title}, in bytes" if budget.is_bytes else budget.title
    return code(budget.name), what, "the cluster" if budget in OF_CLUSTER else "a process", budget.remedy


def _status() -> Status:
    some = {"any": 0}
    return Status(
        cluster_id="0",
        voters=[1],
        learner_lag_s=0.0,
        shards=[ShardStatus()],
        sessions=SessionsStatus(
            subscriptions=some, commands=some, api_answers=some, dropped=some, slow_path_scripts=some
        ),
        apps={"1": {row.field: 0 for row in (*metrics.APPS, *metrics.APP_PARTS)}},
        log={row.field: 0 for row in metrics.LOG},
        history_cut=some,
        budgets={"any": Fill()},
        webhooks={"1": WebhookStatus()},
        outboxes={"any": OutboxStatus()},
        loop_work_s={"any": 0.0},
        writes_refused=some,
    )

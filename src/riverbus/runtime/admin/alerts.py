"""Writes the alerts of console/troubles.py as rules for Prometheus, for `riverbus config alerts`."""

from __future__ import annotations

import json
from collections.abc import Iterator

from riverbus.console.signs import Alert
from riverbus.console.troubles import TABLE

# An alert knows less than doctor does. These stand for the fields of a cure.
_FIELDS = {"node": "{{ $labels.instance }}", "number": "NODE", "admit": "", "cure": ""}


def _alerts() -> Iterator[Alert]:
    """Each alert's advice begins with the cure of its trouble, unless only doctor can work that out."""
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
    return "\n".join(_lines()) + "\n"


def _lines() -> Iterator[str]:
    yield "# Made by `riverbus config alerts`. Name this file in rule_files of prometheus.yml."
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

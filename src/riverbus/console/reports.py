"""Registers the reports that only the console asks for."""

from __future__ import annotations

from functools import partial

from riverbus.console import channels, groups, history
from riverbus.core.sessions.registry import Registry


def add_reports(registry: Registry) -> None:
    """Each function's docstring says what may be asked, and what the answer has."""
    reports = {
        "channels": channels.find,
        "channel": channels.describe,
        "history": history.read,
        "group": groups.describe,
    }
    for report_name, report in reports.items():
        registry.reports.add(report_name, partial(report, registry))

"""What the console asks the nodes, beside what others ask, too."""

from __future__ import annotations

from functools import partial

from riverbus.console import channels, groups, history
from riverbus.core.sessions.registry import Registry


def add_reports(registry: Registry) -> None:
    """Each function's docstring says what may be asked, and what is told."""
    tells = {
        "channels": channels.find,
        "channel": channels.describe,
        "history": history.read,
        "group": groups.describe,
    }
    for report_name, tell in tells.items():
        registry.reports.add(report_name, partial(tell, registry))

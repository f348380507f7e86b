"""The types of the rows in troubles.py."""

from __future__ import annotations

from typing import Literal, NamedTuple

from riverbus.console.signs import Poll

Severity = Literal["broken", "warning", "note"]  # the worst first


class Alert(NamedTuple):
    name: str
    query: str  # PromQL
    minutes: int  # the condition must hold for so long before anybody is called
    summary: str
    advice: str = ""  # follows the cure of its trouble, if it has one
    severity: Literal["critical", "warning"] = "warning"


class Trouble(NamedTuple):
    name: str
    poll: Poll  # yields the fields of the three texts, once for each case
    what: str
    effect: str
    cure: str
    severity: Severity = "warning"
    alert: Alert | None = None

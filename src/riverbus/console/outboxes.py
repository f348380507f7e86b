"""Judges outboxes by the last reports of their relays. troubles.py has the rows."""

from __future__ import annotations

from collections.abc import Iterator

from riverbus.console.detectors import Fields, span
from riverbus.console.facts import Facts
from riverbus.core.model.status import OutboxStatus
from riverbus.core.sessions.relay_problems import RELAY_OF
from riverbus.quoting import shell_word

SILENT_S = 30  # an idle relay reports six times as often
BEHIND_S = 30


def failing(facts: Facts) -> Iterator[Fields]:
    """Yields the problems that relays have reported to any node."""
    warnings = [each for machine in facts.machines.values() for each in machine.warnings.items()]
    for problem in sorted({text for subject, text in warnings if subject.startswith(RELAY_OF)}):
        yield {"problem": problem}


def silent(facts: Facts) -> Iterator[Fields]:
    """Yields the outboxes without a recent report, once their relays have had the time to reach a node."""
    could_report = any(not each.unready and each.up_s >= SILENT_S for each in facts.machines.values())
    for name, outbox in _newest(facts).items():
        if could_report and _is_silent(outbox):
            yield {"outbox": shell_word(name), "time": span(outbox.silent_ms / 1000)}


def behind(facts: Facts) -> Iterator[Fields]:
    for name, outbox in _newest(facts).items():
        if outbox.oldest_ms > 1000 * BEHIND_S and not _is_silent(outbox):
            yield {"outbox": shell_word(name), "time": span(outbox.oldest_ms / 1000)}


def refused(facts: Facts) -> Iterator[Fields]:
    for name, outbox in _newest(facts).items():
        if outbox.refused:
            yield {"outbox": shell_word(name), "count": outbox.refused}


def _is_silent(outbox: OutboxStatus) -> bool:
    return outbox.silent_ms > 1000 * SILENT_S


def _newest(facts: Facts) -> dict[str, OutboxStatus]:
    """Returns the newest report of each outbox. A node that lags has older ones."""
    newest: dict[str, OutboxStatus] = {}
    for machine in facts.machines.values():
        for name, outbox in machine.outboxes.items():
            if name not in newest or outbox.silent_ms < newest[name].silent_ms:
                newest[name] = outbox
    return newest

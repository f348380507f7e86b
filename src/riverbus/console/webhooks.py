"""Finds the webhooks that fail, have lost events, or are late. troubles.py has the rows."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator

from riverbus.console.detectors import Fields, span
from riverbus.console.facts import Facts
from riverbus.core.model.status import WebhookFailures, WebhookStatus

BEHIND_S = 15  # more than a request that times out, and the pause before its retry


def _statuses(facts: Facts) -> list[tuple[str, WebhookStatus]]:
    """Returns the apps' statuses, the latest last. Every leader of a shard reports its own part."""
    statuses = [each for machine in facts.machines.values() for each in machine.webhooks.items()]
    return sorted(statuses, key=lambda each: each[1].oldest_ms)


def _failures(facts: Facts) -> list[tuple[tuple[str, str], WebhookFailures]]:
    return [((app, each.url), each) for app, status in _statuses(facts) for each in status.failures]


def _errors(facts: Facts) -> dict[tuple[str, str], str]:
    """Returns the last error of each failing webhook, by app and URL."""
    return {webhook: each.last_error or "no response yet" for webhook, each in _failures(facts) if each.is_failing}


def failing(facts: Facts) -> Iterator[Fields]:
    for (app, url), error in _errors(facts).items():
        parts = [each for webhook, each in _failures(facts) if webhook == (app, url)]
        waiting, oldest_ms = sum(each.waiting for each in parts), max(each.oldest_ms for each in parts)
        yield {"app": app, "url": url, "error": error, **_backlog(waiting, oldest_ms)}


def dropping(facts: Facts) -> Iterator[Fields]:
    counts, details = Counter[tuple[str, str]](), {}
    for webhook, each in _failures(facts):
        if each.dropped:
            counts[webhook] += each.dropped
            error = each.last_error or "none, so the queue was full"
            details[webhook] = {"error": error, "channel": each.dropped_channel}
    for (app, url), count in counts.items():
        yield {"app": app, "url": url, "count": f"{count:,}", **details[app, url]}


def behind(facts: Facts) -> Iterator[Fields]:
    errors, statuses = _errors(facts), _statuses(facts)
    for app, status in dict(statuses).items():
        if status.oldest_ms > 1000 * BEHIND_S and (app, status.url) not in errors:
            waiting = sum(each.waiting for other, each in statuses if (other, each.url) == (app, status.url))
            yield {"app": app, "url": status.url, **_backlog(waiting, status.oldest_ms)}


def _backlog(waiting: int, oldest_ms: int) -> dict[str, str]:
    return {"waiting": f"{waiting:,}", "time": span(oldest_ms / 1000)}

"""Judges the apps' webhooks by their oldest waiting events. troubles.py has the row."""

from __future__ import annotations

from collections.abc import Iterator

from riverbus.console.detectors import Fields, span
from riverbus.console.facts import Facts
from riverbus.core.model.status import WebhookStatus

BEHIND_S = 15  # more than a request that times out, and the pause before its retry


def behind(facts: Facts) -> Iterator[Fields]:
    """Yields each app whose webhooks are late, once: every leader of a shard reports its own part."""
    slowest: dict[str, WebhookStatus] = {}
    for machine in facts.machines.values():
        for app, webhook in machine.webhooks.items():
            if app not in slowest or webhook.oldest_ms > slowest[app].oldest_ms:
                slowest[app] = webhook
    for app, webhook in slowest.items():
        if webhook.oldest_ms > 1000 * BEHIND_S:
            cause = (
                "requests are failing" if webhook.is_failing else "events arrive faster than the backend accepts them"
            )
            yield {"app": app, "url": webhook.url, "time": span(webhook.oldest_ms / 1000), "cause": cause}

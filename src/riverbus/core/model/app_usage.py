"""Counts the published messages, deliveries and refusals of each tenant (tenants.py) in one process.

Exactly one process counts each of them, so the sum over all processes is the cluster's figure:

- A published message is counted by the node that submitted its batch, from what the committed entry has appended
  (turn/host.py). A duplicate appends nothing, and a replayed entry was submitted by an earlier process. A node also
  counts for its gateways. Messages of durability `none` are in no entry, and are counted where they are relayed from.
- A delivery or a refusal is counted by the process that sends it to the client.

The Rust base class counts the messages by the prefix of their channel, so they cost no Python call.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping

from riverbus._native import MessageCounts
from riverbus.core.model.shortages import shortage_in
from riverbus.core.model.tenants import NO_APPS, OUTSIDE, Tenants, tenant_of
from riverbus.limits import REFUSAL_SERIES_MAX
from riverbus.messages.pusher import App
from riverbus.messages.refusals import Reason

# The keys of a tenant's figures. A key with a dot continues with a reason, or with `memory` or `disk`.
PUBLISHED, DELIVERIES, REFUSALS, STORED = "published_events", "deliveries", "refusals.", "stored_bytes."
OTHER_REASONS = "other"


def parts_of(figures: Mapping[str, int], prefix: str) -> dict[str, int]:
    """Returns the figures whose keys begin with REFUSALS or STORED, by the rest of their keys."""
    return {key.removeprefix(prefix): value for key, value in figures.items() if key.startswith(prefix)}


class AppTotals:
    """Counters by tenant, with at most REFUSAL_SERIES_MAX pairs of a tenant and a reason for refusals."""

    def __init__(self) -> None:
        self.by_app: dict[str, dict[str, int]] = {}
        self._series = 0

    def add(self, app_id: str, key: str, more: int) -> None:
        figures = self.by_app.setdefault(app_id, {})
        if key not in figures and key.startswith(REFUSALS):
            if self._series >= REFUSAL_SERIES_MAX:
                key = REFUSALS + OTHER_REASONS
            self._series += key not in figures
        figures[key] = figures.get(key, 0) + more


class AppUsage(MessageCounts):
    """The usage of the apps that this process serves, and of everything outside them, since the process started."""

    def __init__(self) -> None:
        self._tenants = NO_APPS
        self._totals = AppTotals()

    def follow(self, apps: Iterable[App]) -> None:
        """Charges further messages to these apps."""
        self.totals()
        self._tenants = Tenants([tenant_of(app) for app in apps])
        self.assign(self._tenants.owners)

    def totals(self) -> dict[str, dict[str, int]]:
        """Returns the counters that are not 0, by tenant. The caller must not change them."""
        for number, published, delivered in self.take():
            for key, more in ((PUBLISHED, published), (DELIVERIES, delivered)):
                if more:
                    self._totals.add(self._tenants.ids[number], key, more)
        return self._totals.by_app

    def shown_as(self, tenant_id: str) -> str:
        """Returns the tenant that is charged for one of the state machine's tenants.

        The state machine does not know the built-in app, whose empty prefix covers everything outside the other apps.
        """
        return tenant_id or self._tenants.owner_of(b"")

    def count_refusal(self, app_id: str, reason: Reason, times: int = 1) -> None:
        """Counts refused requests, commands or connections of an app, or of OUTSIDE if the app is unknown."""
        shortage = shortage_in(reason)
        self._refuse(app_id, reason.cause.code if shortage is None else shortage.lack.value, times)

    def count_error(self, text: str, times: int) -> None:
        """Counts an error reply to a Redis client, if it says that a tenant has no room."""
        if (shortage := shortage_in(text)) is not None:
            self._refuse(self.shown_as(shortage.app_id), shortage.lack.value, times)

    def _refuse(self, app_id: str, reason: str, times: int) -> None:
        self._totals.add(app_id if app_id in self._tenants.by_id else OUTSIDE, REFUSALS + reason, times)

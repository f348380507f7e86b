"""Says whose a request is, and how much of a shared resource an app or a user may hold.

A share is a multiple of what is still free, and no fixed part. So something is always left, however many tenants there
are, and however many processes each grant a share (decision 58).
"""

from __future__ import annotations

from collections import Counter
from typing import TypeAlias

from riverbus import limits
from riverbus.core.access.tokens import Grant
from riverbus.messages.tokens import Rights

Tenant: TypeAlias = tuple[str, str | Rights | None]  # an app's id, and a user of it. None: the whole app


def tenants_of(app_id: str, grant: Grant | None) -> tuple[Tenant, ...]:
    """Returns the tenants that a write counts for.

    Tokens without a user are one user if they have the same rights, so a renewed token gets no new share.
    """
    if grant is None:
        return ((app_id, None),)
    return (app_id, grant.user or grant.claims.rights), (app_id, None)


def share_of(tenant: Tenant, free: int) -> float:
    """Returns how much a tenant may hold while so much is free."""
    _, user = tenant
    return free * (limits.APP_SHARE_OF_FREE if user is None else limits.USER_SHARE_OF_FREE)


def refusal_of(tenant: Tenant, resource: str) -> str:
    _, user = tenant
    who = "app" if user is None else "user"
    return f"this {who} has its share of {resource}, and must leave the rest unless the app has stream_shares = false"


class Slots:
    """Counts what each tenant holds of something that this process has a number of, such as connections."""

    def __init__(self) -> None:
        self._held = Counter[Tenant]()

    def at_share(self, tenants: tuple[Tenant, ...], free: int) -> Tenant | None:
        """Returns the first of the tenants that may take no more, if any."""
        for tenant in tenants:
            if self._held[tenant] >= max(limits.SHARE_SLOTS_MIN, share_of(tenant, free)):
                return tenant
        return None

    def take(self, tenants: tuple[Tenant, ...]) -> None:
        self._held.update(tenants)

    def release(self, tenants: tuple[Tenant, ...]) -> None:
        for tenant in tenants:
            self._held[tenant] -= 1
            if not self._held[tenant]:
                del self._held[tenant]

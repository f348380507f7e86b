"""Identifies the tenants (the app and user) of a stream request, and decides whether they may use more resources.

A tenant may use a resource freely until only a reserve for other tenants is left. The quota rule in
core/model/shares.py applies only to that reserve.
"""

from __future__ import annotations

from typing import TypeAlias

from riverbus import limits
from riverbus.core.access.tokens import Grant
from riverbus.core.model.shares import Shares, is_within_share
from riverbus.messages.tokens import Rights

Tenant: TypeAlias = tuple[str, str | Rights | None]  # an app's id, and a user of it. None: the whole app


def tenants_of(app_id: str, grant: Grant | None) -> tuple[Tenant, ...]:
    """Returns the tenants that a write counts for.

    Tokens without a user are one user if they have the same rights, so a renewed token gets no new share.
    """
    if grant is None:
        return ((app_id, None),)
    return (app_id, grant.user or grant.claims.rights), (app_id, None)


def may_take(tenant: Tenant, held: int, free: int, limit: int) -> bool:
    """True if a tenant that holds so much may take more of a limit, of which so much is free."""
    _, user = tenant
    reserve = limits.APP_RESERVE if user is None else limits.USER_RESERVE
    multiple = limits.APP_SHARE_OF_FREE if user is None else limits.USER_SHARE_OF_FREE
    return free > reserve * limit or is_within_share(held, free, multiple)


def kind_of(tenant: Tenant) -> str:
    _, user = tenant
    return "app" if user is None else "user"


def may_wait(waiting: Shares, tenant: Tenant, free: int, limit: int) -> bool:
    """True if a tenant may have one more live reader or waiting renewal, while there is room for `free` more."""
    held = waiting.held_by(tenant)
    return held < limits.SHARE_SLOTS_MIN or may_take(tenant, held, free, limit)

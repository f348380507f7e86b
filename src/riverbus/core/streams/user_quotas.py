"""Decides whether one user of an app may use more of a resource, so that a single browser cannot exhaust it.

A user may use a resource freely until only a reserve for other users is left. In that reserve, the user may hold a
fraction of what is still free. Apps share the resources by the rule of core/model/shares.py instead.
"""

from __future__ import annotations

from typing import TypeAlias

from riverbus import limits
from riverbus.core.access.tokens import Grant
from riverbus.core.model.shares import equal_share
from riverbus.messages.pusher import App
from riverbus.messages.tokens import Rights

User: TypeAlias = tuple[str, str | Rights]  # an app's id, and a user of that app


def user_of(app: App, grant: Grant) -> User | None:
    """Returns the user whose quota a write counts toward, or None if the app has turned quotas off.

    Tokens without a user are one user if they have the same rights, so a renewed token gets no new quota.
    """
    if app.stream_shares is False:
        return None
    return app.id, grant.user or grant.claims.rights


def may_take(held: int, free: int, limit: int) -> bool:
    """True if a user who holds so much may take more of a limit, of which so much is free."""
    return free > limits.USER_RESERVE * limit or held < limits.USER_SHARE_OF_FREE * free


def may_wait(held: int, of_app: int, total: int, limit: int, apps: int) -> bool:
    """True if a user who has `held` live readers or waiting renewals may have one more.

    If other apps have filled the limit, the quota applies to the equal share of the user's app instead.
    """
    share = equal_share(limit, apps)
    return (
        held < limits.SHARE_SLOTS_MIN or may_take(held, limit - total, limit) or may_take(held, share - of_app, share)
    )

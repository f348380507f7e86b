"""Verifies the signed URLs of event streams, and decides which of them a withdrawal of access has invalidated.

A signed URL is treated like a token without a user, so a withdrawal invalidates all URLs for the channel that were
signed earlier. That is exact for a URL that states its time of issue.

Without `issued`, only the expiry time tells an old URL from a new one. Each process therefore records the longest
lifetime that it has seen in an app's URLs. After a withdrawal, the latest expiry time that an existing URL can have is
stored in a second row of the revocation table, and only URLs that expire later are accepted. If that row is missing,
because it is still being written or no such URL was seen, all URLs without `issued` are rejected.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import TYPE_CHECKING

from riverbus import limits
from riverbus.commands import WithdrawAccess
from riverbus.core.access.revocations import Revocations, derived_id
from riverbus.core.access.tokens import Grant
from riverbus.core.pusher.signatures import auth_refusal, signer_of
from riverbus.messages.refusals import Cause, Reason
from riverbus.messages.tokens import Claims, Rights

if TYPE_CHECKING:
    from riverbus.messages.pusher import App

UNDATED = -1  # the `iat` of a URL without `issued`
_LATEST_S = 2**53  # later expiry times count as this one, so that they fit into a row
_ROWS = "~"  # marks the app id of the rows with expiry times


def grant_of(app: App, name: str, query: Mapping[str, str], now_s: float) -> Grant | Reason:
    """Returns what a URL's signature grants for one channel, or why it is rejected."""
    auth, expires, issued = query.get("auth", ""), query.get("expires", ""), query.get("issued")
    rest = name if issued is None else f"{issued}:{name}"
    if (secret := signer_of(app, auth, f"sse:{expires}:{rest}")) is None:
        return auth_refusal(app, auth, f"sse:{expires or 'EXPIRES'}:{rest}")
    if not expires.isdecimal() or (expires_s := min(int(expires[:20]), _LATEST_S)) <= now_s:
        return Cause.AUTH_EXPIRED()
    issued_s = UNDATED
    if issued is not None:
        issued_s = int(issued[:20]) if issued.isdecimal() else 0
        if issued_s > now_s + limits.TOKEN_AHEAD_S or expires_s - issued_s > limits.TOKEN_TTL_S_MAX:
            return Cause.SSE_ISSUED_INVALID(ahead=limits.TOKEN_AHEAD_S, most=limits.TOKEN_TTL_S_MAX)
    return Grant(app.id, secret, Claims(issued_s, expires_s, rights=Rights(subscribe=(name,), history=(name,))))


def row_for(app_id: str, scope: str, expire_s: int) -> WithdrawAccess:
    """Returns the row that rejects the undated URLs that expire up to `expire_s`, and admits all others again."""
    return WithdrawAccess(derived_id(_ROWS, app_id), "", expire_s, scope)


def may_predate_withdrawal(table: Revocations, grant: Grant, scope: str) -> bool:
    """True if an undated URL may have been signed before the last withdrawal of this scope from any user."""
    withdrawn, _ = table.last_withdrawal(grant.app_id, scope)
    stamp, expire_s = table.last_withdrawal(derived_id(_ROWS, grant.app_id), scope)
    return stamp < withdrawn or grant.claims.exp <= expire_s

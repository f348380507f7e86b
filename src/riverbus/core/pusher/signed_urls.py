"""Verifies the signed URLs of event streams, and decides which of them a withdrawal of access has invalidated.

A signed URL is treated like a token without a user, so a withdrawal invalidates all URLs for the channel that were
signed earlier. That is exact for a URL that states its time of issue.

A URL without `issued` can never prove that it is newer than a withdrawal, because a backend produces the same bytes
whether it signs a long-lived URL early or a short-lived URL late. An app's first ban or removal therefore writes a
permanent row to the revocation table, which rejects all of the app's undated URLs (docs/decisions/0065).
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import TYPE_CHECKING

from riverbus import limits
from riverbus.commands import RevokeTokens
from riverbus.core.access.revocations import Revocations, derived_id
from riverbus.core.access.tokens import Grant
from riverbus.core.pusher.signatures import auth_refusal, signer_of
from riverbus.messages.refusals import Cause, Reason
from riverbus.messages.tokens import Claims, Rights

if TYPE_CHECKING:
    from riverbus.messages.pusher import App

UNDATED = -1  # the `iat` of a URL without `issued`
_LATEST_S = 2**53  # a time that never comes; later expiry times count as this one
_ROWS = "~"  # marks the app id of the row that rejects undated URLs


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


def row_against_undated(app_id: str) -> RevokeTokens:
    """Returns the row that rejects an app's URLs without `issued`. The row never expires."""
    return RevokeTokens(derived_id(_ROWS, app_id), "", _LATEST_S)


def rejects_undated(table: Revocations, app_id: str) -> bool:
    """True if the app has ever banned or removed a user."""
    return table.refuses(derived_id(_ROWS, app_id), "", UNDATED)

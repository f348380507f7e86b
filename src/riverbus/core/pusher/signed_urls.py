"""Verifies the signed URLs of event streams, and decides which of them a removal from a channel has invalidated.

A signed URL is treated like a token without a user and without `rights.history`. A removal therefore invalidates all
URLs for its channel that were signed earlier. That is exact for a URL that states its time of issue.

A URL without `issued` can never prove that it is newer than a removal, because a backend produces the same bytes
whether it signs a long-lived URL early or a short-lived URL late. A channel's first removal therefore writes a
permanent row to the revocation table, which rejects the undated URLs of that channel (docs/decisions/0065).
"""

from __future__ import annotations

from collections.abc import Mapping
from hashlib import blake2b
from typing import TYPE_CHECKING

from riverbus import limits
from riverbus.commands import RevokeTokens
from riverbus.core.access.revocations import NEVER_S, UNDATED_URLS, Revocations, derived_id
from riverbus.core.access.tokens import Grant
from riverbus.core.model.levels import CHANNEL_URLS
from riverbus.core.pusher.signatures import auth_refusal, signer_of
from riverbus.messages.refusals import Cause, Reason
from riverbus.messages.tokens import Claims, Rights

if TYPE_CHECKING:
    from riverbus.messages.pusher import App

UNDATED = -1  # the `iat` of a URL without `issued`
_ALL_CHANNELS = ""


def grant_of(app: App, name: str, query: Mapping[str, str], now_s: float) -> Grant | Reason:
    """Returns what a URL's signature grants for one channel, or why it is rejected."""
    auth, expires, issued = query.get("auth", ""), query.get("expires", ""), query.get("issued")
    rest = name if issued is None else f"{issued}:{name}"
    if (secret := signer_of(app, auth, f"sse:{expires}:{rest}")) is None:
        return auth_refusal(app, auth, f"sse:{expires or 'EXPIRES'}:{rest}")
    if not expires.isdecimal() or (expires_s := min(int(expires[:20]), NEVER_S)) <= now_s:
        return Cause.AUTH_EXPIRED()
    issued_s = UNDATED
    if issued is not None:
        issued_s = int(issued[:20]) if issued.isdecimal() else 0
        if issued_s > now_s + limits.TOKEN_AHEAD_S or expires_s - issued_s > limits.TOKEN_TTL_S_MAX:
            return Cause.SSE_ISSUED_INVALID(ahead=limits.TOKEN_AHEAD_S, most=limits.TOKEN_TTL_S_MAX)
    return Grant(app.id, secret, Claims(issued_s, expires_s, rights=Rights(subscribe=(name,))))


def row_against_undated(table: Revocations, app_id: str, name: str, level: int) -> RevokeTokens:
    """Returns the row that rejects a channel's URLs without `issued`. The row never expires."""
    rows_id, digest = derived_id(UNDATED_URLS, app_id), _digest_of(name)
    has_own_row = level >= CHANNEL_URLS and table.count_like(rows_id, digest) < limits.UNDATED_CHANNELS_MAX
    return RevokeTokens(rows_id, digest if has_own_row else _ALL_CHANNELS, NEVER_S)


def rejects_undated(table: Revocations, app_id: str, name: str) -> bool:
    """True if a user may ever have been removed from the channel."""
    rows_id = derived_id(UNDATED_URLS, app_id)
    return table.refuses(rows_id, _ALL_CHANNELS, UNDATED) or table.refuses(rows_id, _digest_of(name), UNDATED)


def _digest_of(name: str) -> str:
    return blake2b(name.encode(), digest_size=8).hexdigest()  # a name may be longer than a row's user

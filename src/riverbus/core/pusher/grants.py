"""Tracks the tokens that authorize a Pusher connection, and handles their renewal and revocation.

A *grant* is the access that a verified token confers. A session stores the grant that authorized each of its
subscriptions, and the grant that signed the client in.

If any of these grants expires or is revoked, the whole connection is closed with code 4200. Ending only the affected
subscription would not work, because pusher-js reconnects after code 4200 but never retries an individual subscription.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from functools import partial
from typing import TYPE_CHECKING

from msgspec import UNSET

from riverbus import limits
from riverbus.commands import RevokeTokens, WithdrawAccess
from riverbus.core.access.revocations import long_term
from riverbus.core.access.tokens import Grant, is_token
from riverbus.core.access.users import USERS_SHARD
from riverbus.core.model.counters import WEB_UNSIGNED
from riverbus.core.ports.writes import submit_one
from riverbus.core.pusher import signed_urls
from riverbus.messages import BusError, ErrorReply
from riverbus.messages.pusher import App, Failure, Renew
from riverbus.messages.refusals import Cause, Reason

if TYPE_CHECKING:
    from riverbus.core.access.revocations import Revocations
    from riverbus.core.ports.interfaces import Backend
    from riverbus.core.pusher.session import WebSession

SIGN_IN = ""  # in `WebSession.grants`; no channel has this name
_REFUSED, _LAPSED = 4009, 4200
_EXPIRY_LATE_S = 0.01  # the wall clock is read in whole milliseconds


def grant_of(session: WebSession, token: str) -> Grant | Reason:
    """Checks a token, and returns its grant or why it is refused."""
    return session.pusher.tokens.check(session.app, token, session.backend.wall_ms() / 1000)


def url_token(query: Mapping[str, str]) -> str | None:
    """Returns the token in the URL of an event stream, or None."""
    return query.get("token") or (auth if is_token(auth := query.get("auth", "")) else None)


def keep(session: WebSession, name: str, grant: Grant) -> None:
    """Records the grant by which the client gets a channel.

    Call it before the client gets the channel. What it has by a signature, or as another user, stays as it is. A
    request that still waits for history is replaced by a later one, and so is its grant.
    """
    held = session.grants.get(name)
    if not _has(session, name) or (held is not None and held.user == grant.user):
        session.grants[name] = grant
        _watch_expiry(session, grant)


def _watch_expiry(session: WebSession, grant: Grant) -> None:
    """Schedules a check for the moment when a grant expires, if the session's next poll could be too late."""
    backend = session.backend
    left_s = grant.claims.exp - backend.wall_ms() / 1000
    if left_s < 2 * limits.WEB_POLL_S:
        at = backend.time() + left_s
        if not backend.time() < session.checks_grants_at <= at + _EXPIRY_LATE_S:
            session.checks_grants_at = at + _EXPIRY_LATE_S / 2
            backend.schedule(session.checks_grants_at, partial(_check, session))


def _check(session: WebSession) -> None:
    has_lapsed(session)


def release(session: WebSession, name: str) -> None:
    """Forgets the grant of a channel that the client has left, or was refused.

    A refusal does not end a subscription that it has already.
    """
    if name in session.grants and not _has(session, name) and session.app.prefix + name.encode() not in session.joining:
        del session.grants[name]


def _has(session: WebSession, name: str) -> bool:
    if name == SIGN_IN:
        return session.signed_in is not None
    channel = session.app.prefix + name.encode()
    return channel in session.subscribed["bus"] or channel in session.member_of or channel in session.delayed


def renew(session: WebSession, said: Renew) -> None:
    """Replaces the grants of the new token's user, for all that the token covers.

    Subscriptions and members don't notice.
    """
    grant = grant_of(session, said.token)
    if isinstance(grant, Grant):
        user = grant.user
        own = [name for name, held in session.grants.items() if held.user == user]
        if own or not session.grants:
            session.grants.update({name: grant for name in own if name == SIGN_IN or _covers(session, grant, name)})
            _watch_expiry(session, grant)
            return
        grant = Cause.TOKEN_USER_CHANGED()
    refuse(session, grant, "token")


def _covers(session: WebSession, grant: Grant, name: str) -> bool:
    return grant.may_subscribe(name) and withdrawal_of(session.backend.view.revocations, grant, name) is None


def refuse(session: WebSession, reason: Reason, what: str = "signin") -> None:
    """Sends the client an error for a refused sign-in or token, and counts it. The client goes on with what it has."""
    session.counters.drop(WEB_UNSIGNED, session.label)
    session.fail(Failure(_REFUSED, reason, stays=True), what)


def has_lapsed(session: WebSession) -> bool:
    """Ends the connection and returns True if one of its grants no longer holds."""
    if session.is_closed:
        return True
    now_s = session.backend.wall_ms() / 1000
    for grant in dict.fromkeys(session.grants.values()):
        if reason := session.pusher.tokens.lapse(session.app, grant, now_s):
            session.send_away(Failure(_LAPSED, reason), "token")
            return True
        _watch_expiry(session, grant)
    return False


def write_revocation(
    backend: Backend, app: App, row: RevokeTokens | WithdrawAccess, done: Callable[[object], None]
) -> None:
    """Writes a row of revocations, and a second one if the app's tokens can outlast it. A failure ends it."""

    def on_first(outcome: object) -> None:
        if isinstance(outcome, ErrorReply | BusError):
            done(outcome)
            return
        app_id, until_s = long_term(row.app_id, row.until_s)
        second = row._replace(app_id=app_id, until_s=until_s)
        backend.schedule(backend.time(), partial(submit_one, backend, USERS_SHARD, second, done))

    has_long_tokens = app.provider is not UNSET and app.provider.rules.ttl_s_max > limits.TOKEN_TTL_S_MAX
    submit_one(backend, USERS_SHARD, row, on_first if has_long_tokens else done)


def present_second(backend: Backend, sent_s: int) -> int:
    """Returns the highest `iat` of the tokens that were issued up to now.

    `sent_s` is the time of the app's backend. If that is ahead, so is the `iat` of the tokens that it has issued.
    """
    now_s = backend.wall_ms() // 1000
    return max(now_s, min(sent_s, now_s + limits.TOKEN_AHEAD_S))


def is_removed(table: Revocations, grant: Grant | None, name: str) -> bool:
    """True if the token's user was removed from the channel since the token was issued."""
    return grant is not None and grant.is_revoked(table, (name,))


def outdated_reason(table: Revocations, grant: Grant | None, name: str) -> Reason | None:
    """Returns a reason if a token or signed URL names no user, and may predate a removal from this channel."""
    if grant is None or grant.user is not None:
        return None
    if grant.claims.iat == signed_urls.UNDATED:
        return Cause.SSE_ISSUED_MISSING() if signed_urls.rejects_undated(table, grant.app_id, name) else None
    return Cause.AUTH_OUTDATED() if grant.predates_removal(table, name) else None


def withdrawal_of(table: Revocations, grant: Grant, name: str) -> Reason | None:
    """Returns why a token has lost a channel that it covers, or None."""
    if is_removed(table, grant, name):
        return Cause.USER_REMOVED(channel=name)
    return outdated_reason(table, grant, name)


def private_channel_of(app: App, key: bytes) -> str | None:
    """Returns the app's private channel that has the name of a stream's key, and so may share the stream's log.

    With the default `stream_prefix`, there is none.
    """
    name = key.removeprefix(app.prefix)
    is_private = name.startswith((b"private-", b"presence-")) and key.startswith(app.prefix)
    return name.decode(errors="replace") if is_private else None

"""Tracks each user's connections on this process, and ends their access when the app withdraws it.

A connection belongs to every user that one of its credentials has named, whether in a sign-in, as a presence member or
in a token's `sub` claim. The association lasts until the connection ends.

Message delivery performs no access checks. Instead, a withdrawal ends the affected subscriptions as soon as its row
arrives in the revocation table (core/access/revocations.py). Credentials that are older than the withdrawal cannot
start new subscriptions.

A Pusher signature contains no timestamp, but it is valid for only one socket. It is therefore treated as being as old
as its connection, and each connection records the revocation number (`stamp`) that was current when it started. If a
signature may predate a withdrawal, the client must reconnect. Asking for a new signature would not help, because the
backend would produce the same bytes for the same socket.

A ban concerns only the user's own connections. A removal also concerns the channel's subscribers that belong to no
user (unidentified.py).
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable
from math import inf
from typing import TYPE_CHECKING, Protocol
from zlib import crc32

import msgspec

from riverbus import limits
from riverbus.core.pusher.unidentified import UnidentifiedSessions
from riverbus.messages.pusher import decode_json, failure_of
from riverbus.messages.refusals import Cause, Reason
from riverbus.messages.revocations import EVERYTHING, ONLY_TOKENS

if TYPE_CHECKING:
    from riverbus.core.access.tokens import Grant
    from riverbus.core.pusher.session import WebSession
    from riverbus.core.sessions.registry import Registry
    from riverbus.messages import BusError
    from riverbus.messages.pusher import App, BadRequest

TERMINATED = failure_of(Cause.USER_BANNED())
OUTDATED = failure_of(Cause.ACCESS_CHANGED())
UNKNOWN_USER = ""  # holds the live readers whose stream is also a private channel, and whose token names no user
_TOO_MANY_USERS = failure_of(Cause.USERS_TOO_MANY())


class AccessHolder(Protocol):
    """A web client's session, or a live reader of a stream."""

    access_stamp: int  # `Revocations.stamp` when it began

    def withdraw(self, scope: str) -> None:
        """Takes away the channel of this name, EVERYTHING, or with ONLY_TOKENS what revoked tokens have granted."""


class StreamReader(AccessHolder, Protocol):
    """A live reader of a stream (core/streams/reading.py)."""

    def check_access(self) -> bool:
        """Ends the reader and returns False if its credential or its app is no longer valid."""

    def send_away(self, drop_reason: str, error: BusError | BadRequest) -> None:
        """Ends the reader with this error, and counts the drop reason."""

    def is_connection_of(self, app_id: str) -> bool:
        """True if the reader counts as a connection of this app. An event stream's session counts in its place."""

    def on_lease_regained(self) -> None:
        """Reads what has arrived while the access lease was lapsed."""


class _Named(msgspec.Struct):
    user_id: int | str


_named = msgspec.json.Decoder(_Named)


class AccessHolders:
    def __init__(self, registry: Registry) -> None:
        self._backend = registry.backend
        self._lease = registry.access_lease
        self.unidentified = UnidentifiedSessions(registry)
        self.readers: dict[StreamReader, None] = {}
        self._last_stamps: dict[int, float] = {}  # by `_slot`: the newest withdrawal, even if its row has expired
        self.followed_stamp = self._backend.view.revocations.stamp  # all access up to this withdrawal has ended here
        # By app id and user. Most users have one connection, and a list takes a third of a dict's memory.
        self._holders = defaultdict[str, dict[str, list[AccessHolder]]](dict)
        self.apps_with_tokens: set[str] = set()  # the ids of the apps that have used tokens with a user here

    def on_token(self, grant: Grant, name: str) -> None:
        """Notes that a client has presented a token or a signed URL for this channel, so that withdrawals wait."""
        if grant.claims.sub is None:
            self.unidentified.on_token(grant, name)
        else:
            self.apps_with_tokens.add(grant.app_id)

    def add(self, app_id: str, user: str, holder: AccessHolder) -> None:
        self._holders[app_id].setdefault(user, []).append(holder)

    def remove(self, app_id: str, user: str, holder: AccessHolder) -> None:
        of_app = self._holders[app_id]
        of_app[user].remove(holder)
        if not of_app[user]:
            del of_app[user]

    def withdraw(self, app: App, user: str, scope: str, stamp: float = inf) -> None:
        """Takes a scope from the connections that began before `stamp`, and that are or may be this user's."""
        of_app, is_removal = self._holders[app.id], scope not in (ONLY_TOKENS, EVERYTHING)
        for owner in (user, UNKNOWN_USER) if is_removal else (user,):
            for holder in list(of_app.get(owner, ())):
                if holder.access_stamp < stamp:
                    holder.withdraw(scope)
            if scope != ONLY_TOKENS:
                self._last_stamps[_slot(app.id, owner, scope)] = min(stamp, self._backend.view.revocations.stamp)
        if is_removal:
            self.unidentified.remove_from(app, scope, stamp)

    def admit(self, session: WebSession, scope: str, grant: Grant | None) -> bool:
        """Records that a valid token, or else a signature, grants a channel or with EVERYTHING a sign-in.

        Returns False if the client must reconnect instead, because the credential may predate a withdrawal.
        """
        if self._lease.has_lapsed_since(session.began_at):
            session.withhold_output()
        if grant is None and self._has_outlived_rows(session, (scope, EVERYTHING)):
            session.send_away(OUTDATED)
            return False
        if not session.users:
            if grant is None and self._predates_a_withdrawal(session):
                last_stamp, _ = self._backend.view.revocations.last_withdrawal(session.app.id, scope)
                if last_stamp > session.access_stamp:
                    self.unidentified.turn_away(session, scope)
                    return False
            self.unidentified.add(session)
        return True

    def _has_outlived_rows(self, session: WebSession, scopes: Iterable[str]) -> bool:
        """True if the connection may have lost one of these scopes in a withdrawal whose row has expired."""
        return self._backend.time() - session.began_at > limits.TOKEN_TTL_S_MAX and any(
            self._last_stamps.get(_slot(session.app.id, user, scope), 0) > session.access_stamp
            for scope in scopes
            for user in session.users or (UNKNOWN_USER,)
        )

    def identify(self, session: WebSession, user: str) -> bool:
        """Records that a connection is this user's. Returns False if that has ended it.

        While nobody knew its user, it may have got a channel that was withdrawn from the user.
        """
        if user in session.users:
            return True
        if len(session.users) > session.app.channels_max:
            session.end_access(_TOO_MANY_USERS)
            return False
        session.users += (user,)
        self.add(session.app.id, user, session)
        self.unidentified.discard(session)
        if self._last_stamps and (names := session.private_names()):
            scopes = EVERYTHING, *names
            if self.is_outdated(session, scopes) or self._has_outlived_rows(session, scopes):
                session.send_away(OUTDATED)
                return False
        return True

    def is_outdated(self, session: WebSession, scopes: Iterable[str]) -> bool:
        """True if one of these scopes was withdrawn from a user of the connection since that began."""
        if not session.withdrawn and not self._predates_a_withdrawal(session):
            return False
        table = self._backend.view.revocations
        return any(
            scope in session.withdrawn or table.stamp_of(session.app.id, user, scope) > session.access_stamp
            for scope in scopes
            for user in session.users
        )

    def _predates_a_withdrawal(self, session: WebSession) -> bool:
        return session.access_stamp < self._backend.view.revocations.stamp


def _slot(app_id: str, user: str, scope: str) -> int:
    return crc32(f"{app_id}\n{user}\n{scope}".encode()) % limits.WITHDRAWAL_SLOTS


def user_named_in(channel_data: str | None) -> str | None:
    """Returns the `user_id` of signed `channel_data`, or None. That of a private channel may be any text."""
    if not channel_data:
        return None
    try:
        user = str(decode_json(_named, channel_data).user_id)
    except ValueError, RecursionError:
        return None
    return user if 0 < len(user) <= limits.WEB_USER_LENGTH_MAX else None


def removal_of(name: str) -> dict[str, object]:
    """Returns the data of the event by which a client learns that its user was removed from a channel."""
    return subscription_error("Removed", Cause.USER_REMOVED(channel=name))


def subscription_error(kind: str, reason: Reason) -> dict[str, object]:
    """Returns the data of `pusher:subscription_error`."""
    return {"type": kind, "error": str(reason), "status": reason.cause.status, "error_code": reason.cause.code}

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
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable
from math import inf
from typing import TYPE_CHECKING, Protocol

import msgspec

from riverbus import limits
from riverbus.messages.pusher import decode_json, failure_of
from riverbus.messages.refusals import Cause, Reason
from riverbus.messages.revocations import EVERYTHING

if TYPE_CHECKING:
    from riverbus.core.ports.interfaces import Backend
    from riverbus.core.pusher.session import WebSession

TERMINATED = failure_of(Cause.USER_BANNED())
OUTDATED = failure_of(Cause.ACCESS_CHANGED())
_TOO_MANY_USERS = failure_of(Cause.USERS_TOO_MANY())


class AccessHolder(Protocol):
    """A web client's session, or a live reader of a stream."""

    access_stamp: int  # `Revocations.stamp` when it began

    def withdraw(self, scope: str) -> None:
        """Takes away the channel of this name, or EVERYTHING."""


class _Named(msgspec.Struct):
    user_id: int | str


_named = msgspec.json.Decoder(_Named)


class AccessHolders:
    def __init__(self, backend: Backend) -> None:
        self._backend = backend
        # By app id and user. Most users have one connection, and a list takes a third of a dict's memory.
        self._holders = defaultdict[str, dict[str, list[AccessHolder]]](dict)
        self.apps_with_tokens: set[str] = set()  # the ids of the apps whose tokens this process has accepted

    def add(self, app_id: str, user: str, holder: AccessHolder) -> None:
        self._holders[app_id].setdefault(user, []).append(holder)

    def remove(self, app_id: str, user: str, holder: AccessHolder) -> None:
        of_app = self._holders[app_id]
        of_app[user].remove(holder)
        if not of_app[user]:
            del of_app[user]

    def withdraw(self, app_id: str, user: str, scope: str, stamp: float = inf) -> None:
        """Takes a channel, or EVERYTHING, from the user's connections that began before `stamp`."""
        for holder in list(self._holders[app_id].get(user, ())):
            if holder.access_stamp < stamp:
                holder.withdraw(scope)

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
        if self._predates_a_withdrawal(session):
            names = session.private_names()
            if names and self.is_outdated(session, (EVERYTHING, *names)):
                session.end_access(OUTDATED)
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


def user_named_in(channel_data: str | None) -> str | None:
    """Returns the `user_id` of signed `channel_data`, or None. That of a private channel may be any text."""
    if not channel_data:
        return None
    try:
        user = str(decode_json(_named, channel_data).user_id)
    except (ValueError, RecursionError):
        return None
    return user if 0 < len(user) <= limits.WEB_USER_LENGTH_MAX else None


def removal_of(name: str) -> dict[str, object]:
    """Returns the data of the event by which a client learns that its user was removed from a channel."""
    return subscription_error("Removed", Cause.USER_REMOVED(channel=name))


def subscription_error(kind: str, reason: Reason) -> dict[str, object]:
    """Returns the data of `pusher:subscription_error`."""
    return {"type": kind, "error": str(reason), "status": reason.cause.status, "error_code": reason.cause.code}

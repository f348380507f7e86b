"""Implements Pusher user sign-in, which lets a backend reach all clients of a user and lets users see who is online.

Each user has a dedicated channel, `#server-to-user-ID`, to which only that user's clients may subscribe. A user is
online while this channel has a replicated presence member.

members.py maintains that member like any other. The app's grace period therefore applies, and the users of a crashed
node go offline when the node's other members are removed.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Sequence
from functools import partial

import msgspec

from riverbus import limits
from riverbus.core.access.tokens import is_token
from riverbus.core.loop.cold_reads import fetching
from riverbus.core.loop.steps import Task
from riverbus.core.model.presence import MemberChange
from riverbus.core.ports.queries import PresenceMembers
from riverbus.core.pusher import grants
from riverbus.core.pusher.members import Presence, member_of
from riverbus.core.pusher.session import WebSession
from riverbus.core.pusher.signatures import auth_refusal
from riverbus.core.pusher.user_connections import OUTDATED, TERMINATED
from riverbus.core.pusher.watches import SIGNIN
from riverbus.core.sessions.registry import Registry
from riverbus.messages.pusher import USER_CHANNEL, App, BadRequest, Failure, SignIn, decode_json, failure_of
from riverbus.messages.refusals import Cause, Reason
from riverbus.messages.revocations import EVERYTHING

_REFUSED = 4009
_USER = b""  # the only member of a user's channel
WATCHLIST = "pusher_internal:watchlist_events"


class _SignedUser(msgspec.Struct):
    """`user_data`, as an app's backend signs it."""

    id: int | str
    user_info: msgspec.Raw = msgspec.Raw(b"null")
    watchlist: tuple[int | str, ...] | None = None


_signed = msgspec.json.Decoder(_SignedUser)


def channel_of(app: App, user: str) -> bytes:
    return app.prefix + USER_CHANNEL.encode() + user.encode()


class SignedIn:
    def __init__(self, presence: Presence, registry: Registry) -> None:
        self._presence = presence
        self._registry = registry
        self._backend = registry.backend
        self._watchers: defaultdict[bytes, dict[WebSession, str]] = defaultdict(dict)  # by the watched user's channel

    def sign_in(self, session: WebSession, said: SignIn) -> None:
        """Signs a client in as the user of its signature or token, and starts its watchlist.

        A refused client goes on without a user.
        """
        user_data, grant = said.user_data, None
        if is_token(said.auth):
            found = grants.grant_of(session, said.auth)
            if isinstance(found, Reason):
                grants.refuse(session, found)
                return
            if found.user is None:
                grants.refuse(session, Cause.TOKEN_USER_MISSING(purpose="a sign-in"))
                return
            grant = found
            session.pusher.holders.on_token(grant, grants.SIGN_IN)
            user_data = msgspec.json.encode({"id": grant.user, "user_info": grant.claims.info}).decode()
        elif not session.accepts(said.auth, text := f"{session.socket_id}::user::{user_data}"):
            grants.refuse(session, auth_refusal(session.app, said.auth, text))
            return
        try:
            signed = decode_json(_signed, user_data)
            member = member_of(signed.id, signed.user_info, session.app.member_bytes_max)
        except BadRequest as error:
            _refuse(session, error.reason.about("user_data"))
            return
        except (ValueError, RecursionError) as error:
            _refuse(session, Cause.USER_DATA_INVALID(problem=error))
            return
        user = member[0].decode()
        if session.signed_in is not None and session.signed_in[0] != member[0]:
            _refuse(session, Cause.USER_CHANGED())
            return
        if not session.pusher.holders.identify(session, user):
            return
        if grant is None and session.pusher.holders.is_outdated(session, [EVERYTHING]):
            session.end_access(OUTDATED)
            return
        if not session.pusher.holders.admit(session, EVERYTHING, grant):
            return
        if grant is not None:
            grants.keep(session, grants.SIGN_IN, grant)
        session.notify("pusher:signin_success", {"user_data": user_data})
        if session.signed_in is None:
            session.signed_in = member
            if session.pusher.debug.watches:
                session.pusher.debug.note(session, SIGNIN, "signed_in", payload=member[1])
            self._presence.hold(session, channel_of(session.app, user), _USER)
            self._watch(session, list(map(str, signed.watchlist or ())))

    def disconnect(self, channel: bytes) -> None:
        """Closes the connections that have signed in as the user of this channel."""
        for session in self._presence.web_clients_of((channel, _USER)):
            session.end_access(TERMINATED)

    # --- who is online ------------------------------------------------------------------------------------------------

    def _watch(self, session: WebSession, users: Sequence[str]) -> None:
        if len(users) > limits.WEB_WATCHED_MAX:
            session.fail(failure_of(Cause.WATCHLIST_TOO_LONG(most=limits.WEB_WATCHED_MAX, got=len(users))))
            return
        for user in users:
            self._watchers[channel_of(session.app, user)][session] = user
        session.watched = tuple(dict.fromkeys(users))
        self.notify_all(session)

    def on_writable(self, session: WebSession) -> None:
        """Sends a client the state of its watchlist, if it missed a change while its socket was full."""
        if _USER in session.missed_members:
            self.notify_all(session)

    def notify_all(self, session: WebSession) -> None:
        """Sends a client which users of its watchlist are online now, and which are not."""
        reads = session.registry.reads
        checks = [partial(self._is_online, session.app, user) for user in session.watched]

        def notify() -> Task[None]:
            try:
                found = yield from fetching(
                    reads.volume, lambda: [check() for check in checks], checks, is_patient=True
                )
            except OSError as error:
                session.on_unreadable(reads.report(error))
                return
            by_event: dict[str, list[str]] = {"online": [], "offline": []}
            for user, is_online in zip(session.watched, found, strict=True):
                by_event["online" if is_online else "offline"].append(user)
            _send_events(session, by_event)

        reads.drive(notify())

    def _is_online(self, app: App, user: str) -> bool:
        channel = channel_of(app, user)
        return bool(self._backend.query(self._backend.shard_of(channel), PresenceMembers(channel)))

    def is_watched(self, channel: bytes) -> bool:
        return channel in self._watchers

    def on_changes(self, changes: Iterable[MemberChange]) -> None:
        """Notifies the watchers of users that have come online or gone offline."""
        changed: dict[WebSession, dict[str, list[str]]] = {}
        for change in changes:
            for session, user in self._watchers.get(change.channel, {}).items():
                by_event = changed.setdefault(session, {})
                by_event.setdefault("online" if change.has_come else "offline", []).append(user)
        for session, by_event in changed.items():
            if session.is_blocked:
                session.missed_members[_USER] = None
            else:
                _send_events(session, by_event)

    def on_state_replaced(self, shard: int) -> None:
        """Sends all watchers of the shard's users their whole watchlist after a snapshot, whose changes are unknown."""
        if self._watchers:
            self._registry.spawn(self._notify_watchers(shard))

    def _notify_watchers(self, shard: int) -> Task[None]:
        notified: set[WebSession] = set()
        for channel in list(self._watchers):
            sessions = list(self._watchers.get(channel, ())) if self._backend.shard_of(channel) == shard else []
            for session in sessions:
                if session not in notified and not session.is_closed:
                    notified.add(session)
                    self.notify_all(session)
                    yield 30 + 5 * len(session.watched)
            yield 2 + len(sessions)

    def on_end(self, session: WebSession) -> None:
        for user in session.watched:
            channel = channel_of(session.app, user)
            del self._watchers[channel][session]
            if not self._watchers[channel]:
                del self._watchers[channel]


def _send_events(session: WebSession, by_event: dict[str, list[str]]) -> None:
    if events := [{"name": name, "user_ids": users} for name, users in by_event.items() if users]:
        session.notify(WATCHLIST, {"events": events})


def _refuse(session: WebSession, reason: Reason) -> None:
    session.fail(Failure(_REFUSED, reason, stays=True), SIGNIN)

"""Makes connections that have identified no user authorize again when access is withdrawn from any user.

A plain Pusher signature, a token without `sub` and a signed URL do not say whom they were issued to, so any connection
that has only such credentials might belong to the removed user. Each of them stops receiving events at once, and is
closed with code 4200. Its client reconnects, and the backend decides again.

To keep a series of bans from causing a reconnect storm, a process closes an app's connections in waves that are at
least REAUTHORIZE_GAP_S apart. A connection that waits for the next wave receives nothing, and resumes afterward.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Container, Iterable, Mapping
from math import inf
from typing import TYPE_CHECKING, Protocol, cast

from riverbus import limits
from riverbus.messages.pusher import App, Failure, failure_of
from riverbus.messages.refusals import Cause
from riverbus.messages.revocations import EVERYTHING

if TYPE_CHECKING:
    from riverbus.core.sessions.registry import Registry

_REAUTHORIZE = failure_of(Cause.AUTH_OUTDATED())


class UnidentifiedSession(Protocol):
    """What this module needs of a `WebSession`."""

    app: App
    access_stamp: int

    @property
    def grants(self) -> Mapping[str, object]: ...

    @property
    def joining(self) -> Container[bytes]: ...

    @property
    def is_starting(self) -> bool: ...

    def private_names(self) -> list[str]: ...

    def send_away(self, failure: Failure, refused: str = "", close_at: float = 0.0) -> None: ...


class UnidentifiedSessions:
    """This process's connections that have been admitted to a private channel without identifying a user."""

    def __init__(self, registry: Registry) -> None:
        self._fanout = registry.fanout
        self._backend = registry.backend
        self._sessions = defaultdict[str, dict[UnidentifiedSession, None]](dict)  # by app id
        # The sessions among them whose subscriptions may not have reached the fan-out yet.
        self._joining = defaultdict[str, dict[UnidentifiedSession, None]](dict)
        self._wave_at: dict[str, float] = {}  # the app's last wave, or its next one

    def add(self, session: UnidentifiedSession) -> None:
        self._sessions[session.app.id][session] = self._joining[session.app.id][session] = None

    def discard(self, session: UnidentifiedSession) -> None:
        self._sessions[session.app.id].pop(session, None)
        self._joining[session.app.id].pop(session, None)

    def withdraw(self, app_id: str, prefix: bytes, scope: str, stamp: float) -> None:
        """Sends away the sessions from before `stamp` that have this channel, or with EVERYTHING any private one."""
        if not self._sessions.get(app_id):
            return
        for session in self._holding_any(app_id) if scope == EVERYTHING else self._holding(app_id, prefix, scope):
            if session.access_stamp < stamp:
                self.send_away(session)

    def _holding_any(self, app_id: str) -> list[UnidentifiedSession]:
        return [session for session in self._sessions[app_id] if session.grants or session.private_names()]

    def _holding(self, app_id: str, prefix: bytes, name: str) -> list[UnidentifiedSession]:
        """Finds a channel's sessions without visiting all of the app's, because removals may come by the thousand."""
        channel, known = prefix + name.encode(), self._sessions[app_id]
        joining = {session: None for session in self._joining[app_id] if session.is_starting}
        self._joining[app_id] = joining
        groups = [members for _, members in self._fanout.receiving([channel])]
        subscribers = [each for members in groups for each in cast("Iterable[UnidentifiedSession]", members)]
        starting = [each for each in joining if channel in each.joining or name in each.grants]
        return [each for each in subscribers if each in known] + starting

    def send_away(self, session: UnidentifiedSession) -> None:
        """Stops a session's events now, and closes its connection with the app's next wave."""
        self.discard(session)
        now, app_id = self._backend.time(), session.app.id
        wave_at = self._wave_at.get(app_id, -inf)
        if wave_at < now:
            wave_at = self._wave_at[app_id] = max(now, wave_at + limits.REAUTHORIZE_GAP_S)
        if session.grants:  # a token that is issued within the second of the withdrawal would be rejected
            wave_at = max(wave_at, now + 1 + limits.WITHDRAWAL_SKEW_S)
        session.send_away(_REAUTHORIZE, close_at=wave_at)

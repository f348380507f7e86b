"""Makes a channel's subscribers that have identified no user authorize again when a user is removed from the channel.

A plain Pusher signature, a token without `sub` and a signed URL do not say whom they were issued to, so any subscriber
that has only such credentials might be the removed user. Its connection is closed with code 4200 as soon as the removal
arrives. The client reconnects, and the backend decides again. A ban never concerns these connections.

A client needs some time without a removal to connect, fetch a signature and subscribe. A process therefore remembers
the channels whose clients it has just sent away, and asks for a *gap* between their next removals. The requests wait
for that gap before they write anything (withdrawals.py), so no process ever has to delay a removal that it knows.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Container, Iterable, Mapping
from typing import TYPE_CHECKING, Protocol, cast

from riverbus import limits
from riverbus.messages.pusher import App, Failure, failure_of
from riverbus.messages.refusals import Cause

if TYPE_CHECKING:
    from riverbus.core.access.tokens import Grant
    from riverbus.core.sessions.registry import Registry

# Each gap is a multiple of the shorter ones, so that removals that wait for different gaps still arrive together.
GAPS_S = limits.REAUTHORIZE_GAP_S, 2 * limits.REAUTHORIZE_GAP_S, 4 * limits.REAUTHORIZE_GAP_S
_REAUTHORIZE = failure_of(Cause.AUTH_OUTDATED())


class UnidentifiedSession(Protocol):
    """What this module needs of a `WebSession`."""

    app: App
    access_stamp: int
    began_at: float
    grace_s: float | None

    @property
    def grants(self) -> Mapping[str, object]: ...

    @property
    def joining(self) -> Container[bytes]: ...

    @property
    def delayed(self) -> Container[bytes]: ...

    @property
    def is_starting(self) -> bool: ...

    def send_away(self, failure: Failure) -> None: ...


class UnidentifiedSessions:
    """This process's connections that have been admitted to a private channel without identifying a user."""

    def __init__(self, registry: Registry) -> None:
        self._fanout = registry.fanout
        self._backend = registry.backend
        self._sessions = defaultdict[str, dict[UnidentifiedSession, None]](dict)  # by app id
        # The sessions among them whose subscriptions may not have reached the fan-out yet.
        self._joining = defaultdict[str, dict[UnidentifiedSession, None]](dict)
        # By app id and channel: the gap that its clients need, and until when. The least recently noted is first.
        self._gaps: dict[tuple[str, str], tuple[float, float]] = {}
        self.apps_with_tokens: set[str] = set()  # their clients have presented signed URLs, or tokens without a user

    def add(self, session: UnidentifiedSession) -> None:
        self._sessions[session.app.id][session] = self._joining[session.app.id][session] = None

    def discard(self, session: UnidentifiedSession) -> None:
        self._sessions[session.app.id].pop(session, None)
        self._joining[session.app.id].pop(session, None)

    def remove_from(self, app: App, name: str, stamp: float) -> None:
        """Sends away the sessions from before `stamp` that have this channel."""
        if not self._sessions.get(app.id):
            return
        for session in self._holding(app.id, app.prefix, name):
            if session.access_stamp < stamp:
                self._send_away(session, name, GAPS_S[0])

    def _holding(self, app_id: str, prefix: bytes, name: str) -> list[UnidentifiedSession]:
        """Finds a channel's sessions without visiting all of the app's, because removals may come by the thousand."""
        channel, known = prefix + name.encode(), self._sessions[app_id]
        joining = {session: None for session in self._joining[app_id] if session.is_starting}
        self._joining[app_id] = joining
        groups = [members for _, members in self._fanout.receiving([channel])]
        subscribers = [each for members in groups for each in cast("Iterable[UnidentifiedSession]", members)]
        starting = [
            each for each in joining if channel in each.joining or channel in each.delayed or name in each.grants
        ]
        return [each for each in subscribers if each in known] + starting

    def turn_away(self, session: UnidentifiedSession, name: str) -> None:
        """Sends away a session whose signature has arrived only after a removal from the channel.

        Its next attempt may begin in the middle of a gap, so it asks for twice the time that this attempt took. An
        older connection was merely idle, and its age says nothing about its backend.
        """
        took_s = self._backend.time() - session.began_at
        self._send_away(session, name, next((gap_s for gap_s in GAPS_S if gap_s > 2 * took_s), GAPS_S[0]))

    def _send_away(self, session: UnidentifiedSession, name: str, gap_s: float) -> None:
        self.discard(session)
        self._ask_for_gap(session.app.id, name, gap_s)
        session.grace_s = max(session.app.grace_s, limits.REAUTHORIZE_S)  # or webhooks would report a vacated channel
        session.send_away(_REAUTHORIZE)

    def on_token(self, grant: Grant, name: str) -> None:
        """Notes that a client has presented a signed URL or a token without a user, whether or not it is outdated."""
        self.apps_with_tokens.add(grant.app_id)
        if grant.predates_removal(self._backend.view.revocations, name):
            self._ask_for_gap(grant.app_id, name, GAPS_S[0])

    def _ask_for_gap(self, app_id: str, name: str, gap_s: float) -> None:
        now, gaps = self._backend.time(), self._gaps
        while gaps and gaps[oldest := next(iter(gaps))][1] <= now:
            del gaps[oldest]
        if gap_s >= self.gap_of(app_id, name):
            gaps.pop((app_id, name), None)
            gaps[app_id, name] = gap_s, now + 2 * GAPS_S[-1]

    def gap_of(self, app_id: str, name: str) -> float:
        """Returns the seconds that this process's clients need between two removals from the channel, or 0."""
        gap_s, until = self._gaps.get((app_id, name), (0.0, 0.0))
        return gap_s if self._backend.time() < until else 0.0

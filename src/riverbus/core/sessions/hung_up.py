"""Finishes executing the commands of clients that have already closed their connection.

Programs often publish and then exit without reading the reply. Redis executes all of their commands before it notices
the closed connection. In Riverbus, some commands may still be waiting at that point, such as a write queued behind a
read, or the parts of a transaction for later shards. The session is therefore kept until those commands have run.

Waiting commands are dropped in two cases:

- A shard has no leader. The client may already be retrying the commands at another node.
- The commands have made no progress for HUNG_UP_S. This case is counted in the statistics.
"""

from __future__ import annotations

from typing import NamedTuple

from riverbus.core.delivery.subscriber import Subscriber
from riverbus.core.model.counters import COMMANDS_ABANDONED
from riverbus.core.ports.interfaces import Backend
from riverbus.limits import HUNG_UP_S


class _Progress(NamedTuple):
    """The size of a session's output so far, and when it got there."""

    taken_bytes: int
    at: float


class HungUp:
    """Keeps the sessions of clients that have hung up, until their commands are carried out."""

    def __init__(self, backend: Backend) -> None:
        self._backend = backend
        self.sessions: dict[Subscriber, _Progress | None] = {}  # None: the client may still read

    def on_half_closed(self, session: Subscriber) -> None:
        """Notes a client that sends nothing more, so that its socket is closed once all is answered."""
        self.sessions[session] = None

    def on_lost(self, session: Subscriber) -> None:
        """Ends a session whose socket is gone: at once if it only listens, else when its commands are done."""
        if session.is_subscriber:
            if session.is_done:
                session.on_closed()
            else:
                session.unsubscribe_all()
        if session.is_blocked and not session.is_closed:
            session.on_writable()  # replies go nowhere, and must not wait for room
        self.sessions[session] = _Progress(session.taken_bytes, self._backend.time())

    def settle(self) -> None:
        """Ends the sessions that have nothing more to do. Call it at the end of a turn, before output is written."""
        now = self._backend.time()
        for session, progress in list(self.sessions.items()):
            if session.is_closed or session.is_done:
                del self.sessions[session]
                if progress is not None:
                    session.on_closed()
                elif not session.is_closed:
                    session.finish()
            elif progress is not None:
                self._check_progress(session, progress, now)

    def _check_progress(self, session: Subscriber, progress: _Progress, now: float) -> None:
        """Ends a session that has neither made a reply nor taken a command for too long."""
        if session.taken_bytes > progress.taken_bytes:
            self.sessions[session] = _Progress(session.taken_bytes, now)
        elif now >= max(progress.at, session.active_at) + HUNG_UP_S:
            del self.sessions[session]
            session.count_drop(COMMANDS_ABANDONED)
            session.on_closed()

"""Clients that have hung up: what they have sent is still carried out.

Programs often publish and exit without reading the reply. Some of their commands may still wait then, such as a write
behind a read, or the later shards of a transaction. Redis has done all that before it sees that the connection ended.

But while a shard has no leader, the waiting commands are dropped: their client may be retrying at another node by now.
"""

from __future__ import annotations

from riverbus.core.delivery.subscriber import Subscriber
from riverbus.core.ports.interfaces import Backend
from riverbus.limits import HUNG_UP_S


class HungUp:
    def __init__(self, backend: Backend) -> None:
        self._backend = backend
        self.sessions: dict[Subscriber, float | None] = {}  # the deadline of each. None: the client may still read

    def on_half_closed(self, session: Subscriber) -> None:
        """The client sends nothing more. Its socket is closed once all is answered."""
        self.sessions[session] = None

    def on_lost(self, session: Subscriber) -> None:
        """The socket is gone. A client that only listens ends at once; others at the end of the turn, or later."""
        if session.is_subscriber:
            if session.is_done:
                session.on_closed()
            else:
                session.unsubscribe_all()
        if session.is_blocked and not session.is_closed:
            session.on_writable()  # replies go nowhere, and must not wait for room
        self.sessions[session] = self._backend.time() + HUNG_UP_S

    def settle(self) -> None:
        """Ends the sessions that have nothing more to do. Call it at the end of a turn, before output is written."""
        now = self._backend.time()
        for session, until in list(self.sessions.items()):
            if session.is_closed or session.is_done or (until is not None and now >= until):
                del self.sessions[session]
                if until is not None:
                    session.on_closed()
                elif not session.is_closed:
                    session.finish()

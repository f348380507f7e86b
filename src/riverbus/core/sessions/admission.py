"""Lets in the writes of clients that pipeline: as many as can be committed within their time.

A shard is full when it has as much of this node's writes under way as it gets done in a part of that time
(core/consensus/pace.py). A write for a full shard waits where no clock runs: in its session's backlog and, as the
session is not read meanwhile, in the client's socket. A command's time begins when it is let in.

A connection with nothing under way is always let in, so a client that sends one command after the other never waits
behind clients that send thousands. The others go on in turns, when their shard has room again.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from riverbus.core.delivery.subscriber import Subscriber
    from riverbus.core.ports.interfaces import Backend
    from riverbus.core.sessions.inflight import InFlight


class Admission:
    """`line`: the sessions that are held back, in order, each with the shard that it waits for."""

    def __init__(self, backend: Backend) -> None:
        self._backend = backend
        self.line: dict[Subscriber, int] = {}

    def holds_back(self, session: Subscriber, inflight: InFlight, names: tuple[bytes, ...]) -> bool:
        """Must a write of these names wait? Only asked while some shard is full."""
        if not inflight.commands:
            return False
        backend = self._backend
        for key in names:
            if (shard := backend.shard_of(key)) in backend.view.full_shards:
                self.line.setdefault(session, shard)
                return True
        return False

    def wake(self) -> None:
        """Puts the sessions whose shard has room into the run queue."""
        for session, shard in list(self.line.items()):
            if session.is_closed:
                del self.line[session]
            elif shard not in self._backend.view.full_shards:
                session.want_resume()

    def let_in(self, session: Subscriber) -> None:
        """The session runs. It keeps its position in line if those before it have filled the shard again."""
        if session in self.line and self.line[session] not in self._backend.view.full_shards:
            del self.line[session]

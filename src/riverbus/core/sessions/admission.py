"""Lets in the writes of clients that pipeline: as many as can be committed within their time.

A shard is full when it has as much of this node's writes under way as it gets done in a part of that time
(core/consensus/pace.py). A write for a full shard waits where no clock runs: in its session's backlog and, as the
session is not read meanwhile, in the client's socket. A command's time begins when it is let in.

A connection with nothing under way is always let in, so a client that sends one command after the other never waits
behind clients that send thousands. The others go on in turns, when their shard has room again.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from riverbus.limits import LET_IN_COMMANDS, LET_IN_COMMANDS_MIN

if TYPE_CHECKING:
    from riverbus.core.delivery.subscriber import Subscriber
    from riverbus.core.ports import Backend
    from riverbus.core.sessions.inflight import InFlight

_ANY = -1  # the session waits for no shard: the others only have their turn first


class Admission:
    """`line`: the sessions that are held back, in order, each with the shard that it waits for."""

    def __init__(self, backend: Backend) -> None:
        self._backend = backend
        self.line: dict[Subscriber, int] = {}
        self.share = LET_IN_COMMANDS  # commands that a session may go on with in one turn

    def holds_back(self, session: Subscriber, inflight: InFlight, names: tuple[bytes, ...]) -> bool:
        """Must a write of these names wait? Only asked while some shard is full."""
        if not inflight.commands:
            return False
        backend = self._backend
        for key in names:
            if (shard := backend.shard_of(key)) in backend.full_shards:
                self.line.setdefault(session, shard)
                return True
        return False

    def give_way(self, session: Subscriber) -> None:
        """The session has had its share of this turn."""
        self.line[session] = _ANY

    def let_in(self) -> bool:
        """Resumes waiting sessions at the end of a turn. True if some could go on in another turn."""
        line, full = self.line, self._backend.full_shards
        self.share = max(LET_IN_COMMANDS_MIN, LET_IN_COMMANDS // len(line))
        for session, shard in list(line.items()):
            if shard not in full:
                del line[session]  # a session that is held back again goes to the end
                session.resume()
        return any(shard not in full for shard in line.values())

"""The parts of a link to another node: its connection, its outbox, and its problems.

links.py decides when a link begins and ends.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Protocol

import structlog

from riverbus.core.model.levels import MEMBERSHIP
from riverbus.core.model.membership import Membership
from riverbus.messages.peer import PeerMessage
from riverbus.runtime.peers.connection import PeerConnection
from riverbus.wire.peers.frame_types import Hello, JoinRequest, Known, Refusal, Waits

log = structlog.get_logger("riverbus.peers")

STRANGER = 0  # stands for an unknown node: no node has this id
_STRANGERS_LOG_S = 1.0  # at most one line a second, because anybody who reaches the port can cause one


class PeerHandler(Protocol):
    """The node that uses the links. Its methods are called on the event loop."""

    def on_bootstrapped(self) -> None:
        """The cluster is founded, and the directory says so: Raft may run. This is called once."""
        ...

    def on_up(self, peer: int) -> None: ...

    def on_down(self, peer: int) -> None: ...

    def on_messages(self, peer: int, messages: list[PeerMessage]) -> None: ...

    def on_refused(self, code: Refusal, reason: str, fatal: bool) -> None:
        """Another node refuses this one. If `fatal`, it always will, so the process has to stop."""
        ...

    def on_membership(self, membership: Membership) -> None:
        """A peer knows of changes of the members."""
        ...

    def on_join_request(self, theirs: Hello, request: JoinRequest, answer: Callable[[Known | Waits], None]) -> None:
        """A node wants to be let in, or has another address. Call `answer` once."""
        ...


class Link:
    """A connection whose handshake is done, and the messages that wait to be written to it."""

    def __init__(self, connection: PeerConnection, theirs: Hello) -> None:
        self.connection = connection
        self.peer = theirs.peer
        self.process = theirs.process
        self.incarnation = theirs.incarnation
        self.newest_level = theirs.newest
        self.level = (
            MEMBERSHIP if theirs.membership > 0 else 1
        )  # the level of its cluster, until it sends its membership
        self.has_record = theirs.is_bootstrapped
        self.is_up = False  # the handler's `on_up` was called
        self.takes_messages = False  # it is up, and will not be dropped
        self.outbox: list[bytes] = []
        self.outbox_bytes = 0
        self.unsent_bytes = 0  # in the transport's buffer after the last write

    @property
    def backlog_bytes(self) -> int:
        if self.unsent_bytes:
            self.unsent_bytes = self.connection.backlog_bytes()
        return self.outbox_bytes + self.unsent_bytes

    def flush(self) -> None:
        parts, size = self.outbox, self.outbox_bytes
        self.outbox, self.outbox_bytes = [], 0
        self.unsent_bytes = self.connection.write(parts, size)


class Troubles:
    """Logs a problem with a peer once, and not again until the problem changes."""

    def __init__(self, time: Callable[[], float]) -> None:
        self._time = time
        self._said: dict[int, str] = {}
        self._quiet_until = 0.0

    def say(self, peer: int, event: str, reason: str, **details: object) -> bool:
        """True if the problem is new. `peer` is a node that has authenticated or was dialed, or STRANGER."""
        text = f"{event}: {reason}"
        if self._said.get(peer) == text or (peer == STRANGER and self._time() < self._quiet_until):
            return False
        if peer == STRANGER:
            self._quiet_until = self._time() + _STRANGERS_LOG_S
        self._said[peer] = text
        log.warning(event, peer=peer or None, reason=reason, **details)
        return True

    def last(self, peer: int) -> str:
        """The peer's last problem, or "" if there was none since `forget`."""
        return self._said.get(peer, "")

    def forget(self, peer: int) -> None:
        self._said.pop(peer, None)

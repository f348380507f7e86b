"""What a node keeps about other nodes: the link to each, their addresses, their problems, and whom it has refused.

links.py decides when a link begins and ends.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import NamedTuple, Protocol

import structlog

from riverbus.core.access.logins import host_of
from riverbus.core.model.levels import LEVEL_MIN
from riverbus.core.model.membership import Member, Membership, node_of
from riverbus.limits import VISITOR_S, VISITORS_MAX
from riverbus.messages.peer import PeerMessage
from riverbus.runtime.config.units import Address, parse_address
from riverbus.runtime.disk.identity import Identity
from riverbus.runtime.peers.connection import PeerConnection
from riverbus.wire.peers.frame_types import Founded, Hello, JoinRequest, Known, Refusal, Waits

log = structlog.get_logger("riverbus.peers")

STRANGER = 0  # stands for an unknown node: no node has this id
_STRANGERS_LOG_S = 1.0  # at most one line a second, because anybody who reaches the port can cause one


class PeerHandler(Protocol):
    """The node that uses the links. Its methods are called on the event loop."""

    def on_bootstrapped(self) -> None:
        """The cluster is founded, and the directory says so: Raft may run. This is called once."""

    def on_up(self, peer: int) -> None: ...

    def on_down(self, peer: int) -> None: ...

    def on_messages(self, peer: int, messages: list[PeerMessage]) -> None: ...

    def on_large_frame(self, peer: int) -> None:
        """Called again and again while a large message is arriving."""

    def on_refused(self, code: Refusal, reason: str, fatal: bool) -> None:
        """Another node refuses this one. If `fatal`, it always will, so the process has to stop."""

    def on_membership(self, membership: Membership) -> None:
        """Called when a peer has sent the membership that it knows, which may be newer."""

    def on_join_request(self, theirs: Hello, request: JoinRequest, answer: Callable[[Known | Waits], None]) -> None:
        """A node wants to be let in, or has another address. Call `answer` once."""


class Link:
    """A connection whose handshake is done, and the messages that wait to be written to it."""

    def __init__(self, connection: PeerConnection, theirs: Hello) -> None:
        self.connection = connection
        self.peer = theirs.peer
        self.process = theirs.process
        self.incarnation = theirs.incarnation
        self.newest_level = theirs.newest
        self.founding = Founded(theirs.cluster_id, theirs.known)  # as its HELLO states it
        self.level = LEVEL_MIN  # of its cluster, until it sends its membership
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


class PeerProblemLog:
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


class AddressBook:
    """The addresses of the other nodes. The configuration and the membership may name different ones.

    Either may be out of date, so when one does not answer, the other is tried. A join request shows where a node is
    now. `configured` has addresses by node. The membership has those of all others, by peer.
    """

    def __init__(self, identity: Identity, configured: Mapping[int, Address]) -> None:
        self.configured = dict(configured)
        self._identity = identity
        self._present = dict(configured)  # by peer
        self.follow_membership()

    def get(self, peer: int) -> Address | None:
        return self._present.get(peer)

    def follow_membership(self) -> None:
        """Prefers the configured address, because it is this machine's own view of the network.

        An address at which a member was found is kept, as long as the configuration or the membership names it.
        """
        for member in self._members:
            known = [
                each for each in (self.configured.get(node_of(member.peer)), _advertised(member)) if each is not None
            ]
            if known and self._present.get(member.peer) not in known:
                self._present[member.peer] = known[0]

    def found_at(self, peer: int, address: Address) -> None:
        """A join request has shown the member's address. The membership follows later, because that needs a leader."""
        if peer in self._identity.others:
            self._present[peer] = address

    def turn(self, peer: int, tried: Address | None) -> None:
        """Switches to the peer's other address, because nobody, or another node, was at the one that was tried."""
        if self._present.get(peer) != tried:  # it was found elsewhere meanwhile
            return
        advertised = next((_advertised(member) for member in self._members if member.peer == peer), None)
        configured = self.configured.get(node_of(peer))
        if (other := (advertised if tried == configured else configured) or advertised) is not None:
            self._present[peer] = other

    @property
    def _members(self) -> tuple[Member, ...]:
        return () if self._identity.membership is None else self._identity.membership.members


def _advertised(member: Member) -> Address | None:
    return parse_address(member.address) if member.address else None


class RefusedPeer(NamedTuple):
    node: int  # the number that it gives itself; 0 if it gave none
    host: str
    reason: str
    version: int | None = None  # the version of the membership that does not have the node; a later one may


class RefusedPeers:
    """The nodes that this node has refused, and why. An operator sees them in `riverbus member list`.

    Anybody who reaches the port can get into this list. So it is short, and a line stays for VISITOR_S.
    """

    def __init__(self, time: Callable[[], float]) -> None:
        self._time = time
        self._refused: dict[tuple[int, str], tuple[float, RefusedPeer]] = {}  # the latest ones last

    def refuse(self, node: int, address: str, reason: str, version: int | None = None) -> None:
        key = node, host_of(address)
        self._refused.pop(key, None)
        self._refused[key] = self._time(), RefusedPeer(*key, reason, version)
        if len(self._refused) > VISITORS_MAX:
            del self._refused[next(iter(self._refused))]

    def let_in(self, node: int) -> None:
        for key in [key for key in self._refused if key[0] == node]:
            del self._refused[key]

    def present(self) -> list[RefusedPeer]:
        since = self._time() - VISITOR_S
        return [visitor for at, visitor in self._refused.values() if at > since]

    def report(self) -> list[dict[str, object]]:
        return [visitor._asdict() for visitor in self.present()]

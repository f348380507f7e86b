"""The state that a node keeps about its peers: links, addresses, logged problems and refused nodes.

A `Link` carries the Raft messages and forwarded writes for one peer. Messages collect in the link's outbox during a
turn, and `Link.flush` sends them together, so that many messages share one socket write. links.py decides when links
are opened and closed, and reports incoming messages to a `PeerHandler`.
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

STRANGER = 0  # stands for an unidentified peer, since no node has ID 0
_STRANGERS_LOG_S = 1.0  # log at most once a second, because anyone who can reach the port can cause a log line


class PeerHandler(Protocol):
    """The callbacks through which the links report to their node. All are called on the event loop."""

    def on_bootstrapped(self) -> None:
        """Called once, when the data directory records that the cluster is bootstrapped. Raft may run from then on."""

    def on_up(self, peer: int) -> None: ...

    def on_down(self, peer: int) -> None: ...

    def on_messages(self, peer: int, messages: list[PeerMessage]) -> None: ...

    def on_large_frame(self, peer: int) -> None:
        """Called repeatedly while a large message is arriving, as evidence that the peer is alive."""

    def on_refused(self, code: Refusal, reason: str, fatal: bool) -> None:
        """Called when another node refuses this node. If `fatal`, the refusal is permanent and the process must
        stop.
        """

    def on_membership(self, membership: Membership) -> None:
        """Called when a peer sends its view of the membership, which may be newer than this node's view."""

    def on_join_request(self, theirs: Hello, request: JoinRequest, answer: Callable[[Known | Waits], None]) -> None:
        """Called when a node asks to join, or announces a new address. The handler must call `answer` exactly once."""


class Link:
    """A peer connection that has completed its handshake, and the outbox of messages waiting to be written to it."""

    def __init__(self, connection: PeerConnection, theirs: Hello) -> None:
        self.connection = connection
        self.peer = theirs.peer
        self.process = theirs.process
        self.incarnation = theirs.incarnation
        self.newest_level = theirs.newest
        self.founding = Founded(theirs.cluster_id, theirs.known)  # as stated in the peer's HELLO
        # The format version of the peer's cluster; the minimum until the peer sends its membership.
        self.level = LEVEL_MIN
        self.has_record = theirs.is_bootstrapped
        self.is_up = False  # the handler's `on_up` has been called
        self.takes_messages = False  # the link is up and is not about to be dropped
        self.outbox: list[bytes] = []
        self.outbox_bytes = 0
        self.unsent_bytes = 0  # bytes left in the transport's buffer after the last write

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
    """Logs each problem with a peer once, and stays silent until the problem changes."""

    def __init__(self, time: Callable[[], float]) -> None:
        self._time = time
        self._said: dict[int, str] = {}
        self._quiet_until = 0.0

    def say(self, peer: int, event: str, reason: str, **details: object) -> bool:
        """Logs a problem unless it is a repetition or is rate-limited. Returns True if the problem was logged.

        `peer` is a node that has authenticated or that this node dialed, or else STRANGER.
        """
        text = f"{event}: {reason}"
        if self._said.get(peer) == text or (peer == STRANGER and self._time() < self._quiet_until):
            return False
        if peer == STRANGER:
            self._quiet_until = self._time() + _STRANGERS_LOG_S
        self._said[peer] = text
        log.warning(event, peer=peer or None, reason=reason, **details)
        return True

    def last(self, peer: int) -> str:
        """Returns the peer's most recent problem, or "" if there has been none since `forget`."""
        return self._said.get(peer, "")

    def forget(self, peer: int) -> None:
        self._said.pop(peer, None)


class AddressBook:
    """Tracks the address at which to dial each peer.

    The configuration and the replicated membership may name different addresses, and either may be out of date. If one
    address does not answer, the other is tried. A join request reveals a node's current address.

    `configured` holds the addresses from the configuration, by node number. The membership holds the addresses of all
    other members, by peer number.
    """

    def __init__(self, identity: Identity, configured: Mapping[int, Address]) -> None:
        self.configured = dict(configured)
        self._identity = identity
        self._present = dict(configured)  # the address to dial next, by peer number
        self.follow_membership()

    def get(self, peer: int) -> Address | None:
        return self._present.get(peer)

    def follow_membership(self) -> None:
        """Updates the addresses after the membership has changed.

        The configured address is preferred, because it reflects this machine's view of the network. An address at which
        a member was already found is kept as long as the configuration or the membership still names it.
        """
        for member in self._members:
            known = [
                each for each in (self.configured.get(node_of(member.peer)), _advertised(member)) if each is not None
            ]
            if known and self._present.get(member.peer) not in known:
                self._present[member.peer] = known[0]

    def found_at(self, peer: int, address: Address) -> None:
        """Records the address from a member's join request. The membership is updated later, since that needs a
        leader.
        """
        if peer in self._identity.others:
            self._present[peer] = address

    def turn(self, peer: int, tried: Address | None) -> None:
        """Switches to the peer's other address, because nobody or the wrong node answered at `tried`."""
        if self._present.get(peer) != tried:  # the peer has been found at another address in the meantime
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
    node: int  # the node number that the peer claimed, or 0 if it claimed none
    host: str
    reason: str
    version: int | None = None  # the membership version that lacks the node; a later version may include it


class RefusedPeers:
    """The nodes that this node has recently refused, with the reasons, for `riverbus member list`.

    Anyone who can reach the port can add an item, so the list is limited to VISITORS_MAX items, and each item expires
    after VISITOR_S.
    """

    def __init__(self, time: Callable[[], float]) -> None:
        self._time = time
        self._refused: dict[tuple[int, str], tuple[float, RefusedPeer]] = {}  # ordered from oldest to newest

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

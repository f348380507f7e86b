"""The frames between nodes, except for the messages of messages/peer.py.

There are three groups: the handshake (who is it?), the link (is it alive?) and the transfer of snapshots. frames.py
encodes them. Incarnations and ids of clusters are 32 hex digits.
"""

from __future__ import annotations

from enum import IntEnum
from typing import Final, NamedTuple, TypeAlias

from riverbus.messages.peer import PeerMessage


class Role(IntEnum):
    """What a connection is for."""

    LINK = 1
    BULK = 2
    JOINER = 3  # a node that wants to belong to the cluster, or has another address than the others know


class Refusal(IntEnum):
    """Why a node refuses another one. A number is never used again for another reason."""

    VERSION = 1
    SECRET = 2
    UNKNOWN_NODE = 3
    WRONG_NODE = 4
    SHARDS = 5
    MEMBERS = 6
    WIPED = 7
    OTHER_CLUSTER = 8
    DUPLICATE = 9
    NOT_READY = 10
    BUSY = 11
    REMOVED = 12


# --- handshake frames -------------------------------------------------------------------------------------------------


class Hello(NamedTuple):
    """A node introduces itself. Node ids are unsigned 32 bits."""

    role: int
    node_id: int
    to: int  # the node that the dialer means to reach, or that the acceptor answers
    shards: int
    incarnation: str
    process: str  # 16 hex digits, new at each start, so a reconnect differs from a second process with this identity
    nonce: bytes  # 32 bytes
    cluster_id: str  # empty until bootstrapped
    members: tuple[int, ...]  # of its configuration, rising, itself included; only itself in a join request
    known: tuple[tuple[int, str], ...]  # incarnations of the founders, rising; empty until bootstrapped
    oldest: int = 1  # the lowest level that the node can work at (core/model/levels.py)
    newest: int = 1  # the highest level that it can work at
    disk_number: int = 0  # how often the node's disk was replaced: see core/model/membership.py
    membership: int = 0  # the version of the membership that the node knows
    rest: bytes = b""  # the fields that a later version adds

    @property
    def peer(self) -> int:
        """The id that Raft knows the node by."""
        return self.disk_number << 32 | self.node_id

    @property
    def is_bootstrapped(self) -> bool:
        return bool(self.cluster_id)


class OtherVersion(NamedTuple):
    """A HELLO of another protocol version. Nothing else of it was understood. It is never sent."""

    version: int


class Proof(NamedTuple):
    digest: bytes  # 32 bytes


class Accepted(NamedTuple): ...


class Refused(NamedTuple):
    code: int
    reason: str


# --- link and bulk frames ---------------------------------------------------------------------------------------------


class Ping(NamedTuple):
    time_us: int  # the sender's own clock, handed back in the Pong


class Pong(NamedTuple):
    time_us: int


class Founded(NamedTuple):
    """The sender has founded or joined the cluster by now. It is the first frame of a link that began before that."""

    cluster_id: str
    known: tuple[tuple[int, str], ...]


class JoinRequest(NamedTuple):
    """Where a node that asks to join can be reached, by other nodes and by clients. HOST:PORT, or empty."""

    address: str
    client_address: str
    release: str


class Known(NamedTuple):
    """The members as the sender knows them.

    It goes to a node that knows less, and to a member that has asked to join.
    """

    table: bytes


class Waits(NamedTuple):
    """Why a node that asked to join does not belong to the cluster yet. It may ask again."""

    reason: str


class BulkRequest(NamedTuple):
    shard: int
    log_index: int


class BulkOffer(NamedTuple):
    """The size of the snapshot, and the xxh3_128 of all of it. Two nodes cut the same state into different slices."""

    size: int
    digest: bytes


class BulkTree(NamedTuple):
    """From level 9 on. The serving node names a tree of the snapshot with it, and the other sends it back to get it."""

    id: int
    is_segment: bool
    first_flush: int
    last_flush: int
    size: int  # of its files

    @property
    def flushes(self) -> tuple[int, int]:
        return self.first_flush, self.last_flush


class BulkMissing(NamedTuple):
    reason: str


class BulkStart(NamedTuple):
    offset: int


class BulkChunk(NamedTuple):
    offset: int
    checksum: int  # xxh3_64 of data
    data: bytes


HandshakeFrame: TypeAlias = Hello | OtherVersion | Proof | Accepted | Refused
Control: TypeAlias = Ping | Pong | Founded | JoinRequest | Known | Waits
BulkFrame: TypeAlias = BulkRequest | BulkOffer | BulkMissing | BulkStart | BulkChunk | BulkTree
Frame: TypeAlias = PeerMessage | Control | HandshakeFrame | BulkFrame
CONTROL: Final = frozenset((Ping, Pong, Founded, JoinRequest, Known, Waits))

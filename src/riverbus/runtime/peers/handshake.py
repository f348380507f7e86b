"""The handshake of two nodes. They say who they are, prove that they know the cluster's secret, and then may refuse.

    dialer                          acceptor
    HELLO            ------------>
                     <------------  HELLO
    PROOF            ------------>                     the dialer proves itself first
                     <------------  PROOF, ACCEPTED    or PROOF, REFUSED
    ACCEPTED         ------------>                     or REFUSED

A proof is an HMAC over both HELLOs with their nonces, so it works in no other conversation. A later version may change
all frames except REFUSED and the start of HELLO. Without TLS, frames after the handshake are neither encrypted nor
authenticated. This file does no I/O; connection.py does.
"""

from __future__ import annotations

import hashlib
import hmac
import re
from collections.abc import Callable, Collection, Iterable
from enum import Enum, auto
from typing import NamedTuple

from riverbus.core.model.levels import OURS, RELEASES, too_old
from riverbus.core.model.membership import Member, Membership, name_of, uninvited
from riverbus.runtime.config.passwords import normalized
from riverbus.runtime.disk.identity import Identity
from riverbus.wire.peers.frame_types import Accepted, Frame, Hello, OtherVersion, Proof, Refusal, Refused, Role
from riverbus.wire.peers.frames import PROTOCOL_VERSION, FrameError, encode

TLS_RECORD = re.compile(rb"[\x15\x16]\x03[\x01-\x04]")  # the first bytes of TLS, which no frame has
_SIDES = {True: b"riverbus peer: dialer\n", False: b"riverbus peer: acceptor\n"}  # by whether the side dials


class State(Enum):
    """What this side is waiting for."""

    HELLO = auto()
    PROOF = auto()
    VERDICT = auto()
    DONE = auto()
    REFUSED = auto()


class Verdict(NamedTuple):
    """Why a handshake failed. `is_proven`: the node that refuses has proved that it knows the secret."""

    code: Refusal
    reason: str
    by_us: bool
    is_proven: bool

    @property
    def is_fatal(self) -> bool:
        """The cluster will never accept this node, so it stops."""
        return self.code == Refusal.REMOVED and self.is_proven


class Transcript(NamedTuple):
    """The two HELLOs of a connection, as they were sent. It makes and checks the proofs of nodes and of edges.

    `side` names the protocol and who proves, so that no proof can be sent back.
    """

    dialers_hello: bytes
    acceptors_hello: bytes

    def proof(self, side: bytes, secret: bytes) -> bytes:
        return hmac.digest(secret, side + self.dialers_hello + self.acceptors_hello, hashlib.sha256)

    def proven_secret(self, side: bytes, proof: bytes, secrets: Iterable[bytes]) -> bytes | None:
        """The first of the secrets that gives this proof."""
        return next((secret for secret in secrets if hmac.compare_digest(proof, self.proof(side, secret))), None)


Judge = Callable[[Hello], Refused | None]


class Handshake:
    """The handshake of one connection. `receive` returns the frames to send."""

    def __init__(self, mine: Hello, secret: bytes, dials: bool, judge: Judge) -> None:
        self.mine = mine
        self.theirs: Hello | None = None
        self.verdict: Verdict | None = None
        self.state = State.HELLO
        self._secret = normalized(secret)
        self.dials = dials
        self._judge = judge

    @property
    def is_over(self) -> bool:
        return self.state in (State.DONE, State.REFUSED)

    @property
    def other(self) -> int:
        """The node that was dialed, or that has authenticated; 0 if it is unknown."""
        if self.dials:
            return self.mine.to
        is_proven = self.state in (State.VERDICT, State.DONE) or (self.verdict is not None and self.verdict.is_proven)
        return self.theirs.node_id if self.theirs is not None and is_proven else 0

    def start(self) -> list[Frame]:
        return [self.mine] if self.dials else []

    def receive(self, frame: Frame) -> list[Frame]:
        """Handles a frame of the other node, and returns the frames to send.

        Raises FrameError for a frame that is not allowed in this state.
        """
        match self.state, frame:
            case State.HELLO, Hello() as hello:
                return self._on_hello(hello)
            case State.HELLO, OtherVersion(version):
                reason = (
                    f"it speaks protocol version {version}, this node {PROTOCOL_VERSION}: "
                    "install the same release on both"
                )
                return self._refuse(Refused(Refusal.VERSION, reason))
            case State.PROOF, Proof(digest):
                return self._on_proof(digest)
            case State.VERDICT, Accepted():
                return self._on_accepted()
            case _, Refused() as refused if not self.is_over and (self.dials or self.state is not State.HELLO):
                return self._refuse(refused, by_us=False)
        raise FrameError(
            f"a {type(frame).__name__} while waiting for {self.state.name}: "
            "check that the peer is a node of a compatible release"
        )

    def _on_hello(self, frame: Hello) -> list[Frame]:
        self.theirs = frame
        if frame.newest < OURS.low or frame.oldest > OURS.high:
            able = f"{frame.oldest} to {frame.newest}, this node at {OURS.low} to {OURS.high}"
            return self._refuse(
                Refused(Refusal.VERSION, f"its release can work at levels {able}: upgrade the older one")
            )
        if (reason := too_old(f"node {frame.node_id}", frame.newest)) is not None:
            return self._refuse(Refused(Refusal.VERSION, reason))
        if self.dials:
            self.state = State.PROOF
            return [self._proof(by_dialer=True)]
        self.mine = self.mine._replace(role=frame.role, to=frame.node_id)
        self.state = State.PROOF
        return [self.mine]

    def _on_proof(self, digest: bytes) -> list[Frame]:
        assert self.theirs is not None
        if self._transcript().proven_secret(_SIDES[not self.dials], digest, [self._secret]) is None:
            return self._refuse(
                Refused(Refusal.SECRET, "the peer has a different cluster secret: all nodes must use the same secret")
            )
        self.state = State.VERDICT
        if self.dials:
            return []
        refused = self._judge(self.theirs)
        proof = self._proof(by_dialer=False)
        return [proof, Accepted()] if refused is None else [proof, *self._refuse(refused)]

    def _on_accepted(self) -> list[Frame]:
        assert self.theirs is not None
        if self.theirs.role != self.mine.role:
            raise FrameError(
                f"it answers a {Role(self.mine.role).name} with a {Role(self.theirs.role).name}: "
                "check that the peer is a node of a compatible release"
            )
        refused = self._judge(self.theirs) if self.dials else None
        if refused is not None:
            return self._refuse(refused)
        self.state = State.DONE
        return [Accepted()] if self.dials else []

    def _refuse(self, refused: Refused, by_us: bool = True) -> list[Frame]:
        self.verdict = Verdict(Refusal(refused.code), refused.reason, by_us, is_proven=self.state is State.VERDICT)
        self.state = State.REFUSED
        return [refused] if by_us else []

    def _proof(self, by_dialer: bool) -> Proof:
        return Proof(self._transcript().proof(_SIDES[by_dialer], self._secret))

    def _transcript(self) -> Transcript:
        assert self.theirs is not None
        dialer, acceptor = (self.mine, self.theirs) if self.dials else (self.theirs, self.mine)
        return Transcript(encode(dialer), encode(acceptor))


def hello_of(identity: Identity, role: Role, to: int, process: str, nonce: bytes) -> Hello:
    """Returns this node's HELLO. `to` is the number of a node, 0 for whoever answers."""
    return Hello(
        role=role,
        node_id=identity.node_id,
        to=to,
        shards=identity.shards,
        incarnation=identity.incarnation,
        process=process,
        nonce=nonce,
        cluster_id=identity.cluster_id,
        members=identity.members,
        known=tuple(identity.incarnations.items()),
        oldest=OURS.low,
        newest=OURS.high,
        disk_number=identity.disk_number,
        membership=0 if identity.membership is None else identity.membership.version,
    )


def judge(
    identity: Identity, theirs: Hello, expected: int | None, departing: Collection[int] | None = ()
) -> Refused | None:
    """A refusal, or None if this node accepts the other one. `expected` is the node that was dialed.

    `departing` are peers that were removed, and have to stay until all shards can do without them. None: not known yet.
    """
    node, here = theirs.node_id, identity.node_id
    if identity.membership is not None and (fault := _level_fault(identity.membership.level, theirs)) is not None:
        return Refused(Refusal.VERSION, fault)
    if _was_removed(identity, theirs):
        if departing is None:
            return Refused(Refusal.NOT_READY, f"node {here} is starting")
        if theirs.peer not in departing:
            return _removed(identity, theirs)
    if theirs.role == Role.JOINER:
        return _judge_joiner(identity, theirs)
    if theirs.peer == identity.peer:
        return Refused(
            Refusal.DUPLICATE,
            f"node id {here} is used twice, or a node's address leads back to itself: check node.id and node.cluster",
        )
    if identity.membership is None and node not in identity.members:
        return Refused(
            Refusal.UNKNOWN_NODE,
            f"node {node} is not one of this cluster's ({_ids(identity.members)}): "
            "node.cluster must be the same on all nodes",
        )
    if theirs.to != here or (expected is not None and theirs.peer != expected):
        called, answered = (theirs.to, here) if expected is None else (name_of(expected), name_of(theirs.peer))
        return Refused(
            Refusal.WRONG_NODE,
            f"node {called} was expected at this address, but node {answered} answered: check the addresses",
        )
    if theirs.shards != identity.shards:
        # A new node learns the cluster's number from its join request, or is refused there.
        code = Refusal.SHARDS if theirs.is_bootstrapped == identity.is_bootstrapped else Refusal.NOT_READY
        return Refused(
            code,
            f"node {node} has {theirs.shards} shards, node {here} has {identity.shards}: "
            "node.shards must be the same on all nodes",
        )
    if theirs.role == Role.BULK and not (identity.is_bootstrapped and theirs.is_bootstrapped):
        return Refused(Refusal.NOT_READY, "there are no snapshots before the cluster is founded")
    if identity.membership is None:
        return _judge_fresh(identity, theirs)
    return _judge_member(identity, identity.membership, theirs)


def _level_fault(level: int, theirs: Hello) -> str | None:
    if theirs.oldest <= level <= theirs.newest:
        return None
    able = f"node {theirs.node_id} can work at levels {theirs.oldest} to {theirs.newest}, and {level} is in force"
    if theirs.newest < level:
        return f"{able}: install Riverbus {RELEASES[level]} or newer on it"
    return f"{able}: install an older release on it, and finish that upgrade first"


def _judge_joiner(identity: Identity, theirs: Hello) -> Refused | None:
    """Returns a refusal for a node that comes with a join request, or None.

    The other node has proved that it knows the secret. The membership says whether it is invited.
    """
    if not identity.is_bootstrapped:
        return Refused(Refusal.NOT_READY, f"node {identity.node_id} does not belong to a cluster yet")
    if theirs.shards != identity.shards:
        reason = f"the cluster has {identity.shards} shards: unset node.shards, or set it to that in an empty directory"
        return Refused(Refusal.SHARDS, reason)
    return _of_another_cluster(theirs) if theirs.cluster_id not in ("", identity.cluster_id) else None


def _judge_member(identity: Identity, membership: Membership, theirs: Hello) -> Refused | None:
    """Returns a refusal unless the other node is a member with the same directory, or may have just become one."""
    if not theirs.is_bootstrapped:
        return _judge_new(identity, membership, theirs)
    name = name_of(theirs.peer)
    member = next((member for member in membership.listed if member.peer == theirs.peer), None)
    if member is None or not member.incarnation:
        # It may know of changes that have not arrived here yet. If so, it will send them.
        if theirs.cluster_id == identity.cluster_id and theirs.membership > membership.version:
            return None
        nodes = ", ".join(name_of(each.peer) for each in membership.members)
        reason = f"node {name} is not one of this cluster's ({nodes}): a new node starts with --join"
        return Refused(Refusal.UNKNOWN_NODE, reason)
    if theirs.cluster_id != identity.cluster_id:
        return _of_another_cluster(theirs)
    return None if theirs.incarnation == member.incarnation else _wiped(member, theirs)


def _judge_new(identity: Identity, membership: Membership, theirs: Hello) -> Refused | None:
    """Returns a refusal for a node whose directory knows no cluster, or None to accept it.

    A founder may have missed the founding; anybody else has to send a join request.
    """
    node = theirs.node_id
    member = membership.member_of(node)
    if member is None:
        return Refused(Refusal.UNKNOWN_NODE, uninvited(node))
    if member.incarnation not in ("", theirs.incarnation):
        return _wiped(member, theirs)
    if not member.incarnation or member.peer != theirs.peer:
        return Refused(Refusal.NOT_READY, f"node {name_of(member.peer)} has sent no join request yet")
    if node == min(identity.incarnations):
        # The founder writes its directory's record first. If it has none, somebody restored an old copy.
        reason = f"node {node} founded this cluster, but has no record of that: its data directory is an old copy"
        return Refused(Refusal.WIPED, reason)
    return None


def _wiped(member: Member, theirs: Hello) -> Refused:
    reason = (
        f"node {name_of(member.peer)} had another data directory: if the old one is lost, run `riverbus member replace "
    )
    return Refused(Refusal.WIPED, f"{reason}{theirs.node_id}`")


def _was_removed(identity: Identity, theirs: Hello) -> bool:
    listed = (
        () if identity.membership is None or theirs.cluster_id != identity.cluster_id else identity.membership.listed
    )
    return any(member.peer == theirs.peer and member.role == "gone" for member in listed)


def _removed(identity: Identity, theirs: Hello) -> Refused:
    """The refusal of a removed node. Another disk may have replaced it."""
    node, name = theirs.node_id, name_of(theirs.peer)
    successor = None if identity.membership is None else identity.membership.member_of(node)
    if successor is None:
        reason = "was removed from this cluster; to add it again, start it with an empty directory and "
        reason += f"run `riverbus member add {node}`"
    elif successor.incarnation:
        reason = f"was replaced by {name_of(successor.peer)}, which has another data directory: start it with that one"
    else:
        reason = "was replaced, and must rejoin: start it with an empty data directory"
    return Refused(Refusal.REMOVED, f"node {name} {reason}")


def _of_another_cluster(theirs: Hello) -> Refused:
    return Refused(
        Refusal.OTHER_CLUSTER,
        f"node {theirs.node_id} belongs to another cluster ({theirs.cluster_id}): "
        "check its address and its data directory",
    )


def _judge_fresh(identity: Identity, theirs: Hello) -> Refused | None:
    """Returns a refusal if the two nodes name different founders. It applies until this node knows its cluster."""
    members = tuple(node for node, _ in theirs.known) if theirs.is_bootstrapped else theirs.members
    if members != identity.members:
        both = f"node {theirs.node_id} has {_ids(members)}, node {identity.node_id} has {_ids(identity.members)}"
        return Refused(
            Refusal.MEMBERS, f"two configurations name different nodes: {both}. Give all nodes the same node.cluster"
        )
    return None


def _ids(nodes: tuple[int, ...]) -> str:
    return ", ".join(map(str, nodes))

"""Types of native/src/raft/. The contract is in native/src/lib.rs."""

from collections.abc import Iterator, Sequence
from typing import final

from riverbus._native import Log
from riverbus.messages.peer import PeerMessage, RaftMessage

class RaftError(Exception): ...

class NotLeader(RaftError):
    """`args[0]` is the leader's node id, 0 if unknown."""

class ProposalDropped(RaftError): ...
class BadMessage(RaftError): ...
class RaftPanic(RaftError): ...

FOLLOWER: int
CANDIDATE: int
LEADER: int
PRE_CANDIDATE: int
ENTRY_NORMAL: int
ENTRY_CONF_CHANGE: int

@final
class Ready:
    """`role` is one of the constants above; snapshot is (index, term, data), committed (index, term, kind, data)."""

    send_now: list[tuple[int, bytes]]
    committed: list[tuple[int, int, int, bytes]]
    snapshot: tuple[int, int, bytes] | None
    read_states: list[tuple[int, bytes]]
    leader: int
    role: int
    term: int
    must_sync: bool

@final
class Raft:
    """One node of one group. A node that joins opens a group that was never bootstrapped, with `applied=0`.

    It waits for the leader's snapshot, and may start again at any time. `applied` is 0 until that snapshot is on disk,
    and then the snapshot's index.
    """

    def __init__(
        self,
        log: Log,
        group: int,
        node: int,
        *,
        seed: int,
        applied: int,
        election_ticks: int,
        heartbeat_ticks: int,
        max_size_per_msg: int,
        max_inflight_msgs: int,
        max_uncommitted_size: int,
        max_committed_size_per_ready: int,
    ) -> None: ...
    @staticmethod
    def bootstrap(log: Log, group: int, voters: list[int], *, index: int = 5, term: int = 5) -> bytes:
        """Begin a log whose next entry follows `index`, where all voters have the same state. Returns its ConfState."""
    @staticmethod
    def is_bootstrapped(log: Log, group: int) -> bool: ...
    @staticmethod
    def peek(raft_message: bytes) -> tuple[int, int, int, int]: ...
    @staticmethod
    def peek_snapshot(raft_message: bytes) -> tuple[int, int, bytes] | None: ...
    def tick(self) -> bool: ...
    def step(self, raft_message: bytes, sender: int) -> bool:
        """As of `tick`: True if something is ready now."""
    def propose(self, data: bytes) -> tuple[int, int]: ...
    def propose_conf(self, changes: list[tuple[str, int]], context: bytes) -> tuple[int, int]:
        """Changes are ("voter" | "learner" | "remove", node); none at all leaves a joint membership."""
    def apply_conf(self, index: int, kind: int, data: bytes) -> bytes: ...
    def conf_state(self, index: int) -> bytes | None:
        """The membership as of an applied entry, for a snapshot. None while a restarted node knows a later one."""
    def read_index(self, context: bytes) -> bool: ...
    def transfer(self, to: int) -> None:
        """RaftError if that node has no vote."""
    def campaign(self) -> None:
        """Does nothing on a node without a vote, or while its disk is behind in a way that forbids an election."""
    def ready(self) -> Ready | None: ...
    def persisted(self, batch: int) -> list[tuple[int, bytes]]: ...
    def applied(self, index: int) -> None: ...
    def pause_apply(self, is_paused: bool) -> None:
        """While paused, committed entries stay in the log."""
    def offer_snapshot(self, index: int, term: int, conf_state: bytes, data: bytes) -> None: ...
    def snapshot_wanted(self) -> int | None: ...
    def report(self, peer: int, what: str) -> None: ...
    def compact(self, index: int) -> None: ...
    def term_of(self, index: int) -> int | None: ...
    def hard_state(self) -> tuple[int, int, int, int, int]:
        """Term, vote, commit index, last index and the last entry's term (0 if it is not known)."""
    def status(self) -> dict[str, object]:
        """Keys: node, role, term, vote, leader, commit, persisted, applied, first, last, election_timeout, transferee,
        has_committed_in_term, has_pending_conf, has_pending_snapshot, voters, learners, voters_outgoing, learners_next,
        and progress: on the leader {node: {matched, next, state, paused, recent_active, pending_snapshot}}, else empty.
        """

@final
class Groups:
    """All groups of a node, numbered from 0. Nobody else may call their `ready` and `persisted`."""

    def __new__(cls, rafts: Sequence[Raft]) -> Groups: ...
    def step(self, peer: int, messages: Iterator[PeerMessage]) -> PeerMessage | None:
        """Give a peer's messages to their groups, up to the first one that the caller has to handle, which it returns.

        That is a snapshot, a call for an election, or a message that is not Raft's. None: there are no more.
        Raises BadMessage; the next call goes on behind that message.
        """
    def tick(self, resting: set[int]) -> None:
        """For the groups that are `resting`, no time passes. Their leaders still send heartbeats."""
    def persisted(self, batch: int) -> list[tuple[int, int]]:
        """Batches up to this one are durable. Returns the groups that waited, each with its last entry on disk."""
    def touch(self, group: int) -> None:
        """The group's `Raft` was given an input of its own, such as a proposal."""
    def take(self) -> tuple[list[tuple[int, RaftMessage]], list[tuple[int, Ready]]] | None:
        """Queue for the log what the inputs have left. Returns (peer, message) to send now, and (group, news).

        None if there is neither. After acting on news, call it again.
        """
    def outgoing(self) -> list[tuple[int, RaftMessage]]:
        """The messages that `persisted` has let go. Otherwise `take` returns them."""
    def awaited_batch(self, group: int) -> int:
        """The log's last batch with anything of the group."""
    def in_batch(self, batch: int) -> list[tuple[int, bool]]:
        """The groups that have something in the log's next batch, and whether an answer to a heartbeat waits for it."""

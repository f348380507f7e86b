"""The messages between nodes, one in each frame. `wire/peers/frames.py` encodes them, and the engine handles them.

All travel in order over the one link of a pair of nodes, but for a snapshot's bulk, which has a connection of its own.
Imports nothing of the package.
"""

from __future__ import annotations

from enum import IntEnum
from typing import NamedTuple, TypeAlias


class RaftMessage(NamedTuple):
    """A raft-rs message of one shard, opaque here."""

    shard: int
    data: bytes


class CheckedForward(NamedTuple):
    """A batch of commands for the shard's leader, which proposes it only in the term that its sender believes in.

    The term keeps a client's order: a batch that waited in a socket while leadership went and came back is refused.
    Its writes were judged by the users as of `users_index` (core/consensus/batch_numbers.py).
    """

    shard: int
    term: int
    seq: int
    users_index: int
    batch: bytes


class Proposed(NamedTuple):
    """Answers `CheckedForward`: the batch is in the leader's log at (index, term). It may not be committed yet."""

    shard: int
    seq: int
    log_index: int
    term: int


class Rejected(NamedTuple):
    """Answer to `CheckedForward`: the batch was not proposed. `code` is a `BusError.code`."""

    shard: int
    seq: int
    code: str
    reason: str


class Ask(NamedTuple):
    """A question to another node about its sessions (PUBSUB NUMSUB, CHANNELS), answered once."""

    id: int
    question: bytes


class Answer(NamedTuple):
    id: int
    answer: bytes


class SnapshotStatus(NamedTuple):
    """A follower's report to the leader that offered a snapshot: installed, or failed and to be offered again."""

    shard: int
    is_ok: bool


class StateCopy(NamedTuple):
    """A damaged replica asks for a copy of the shard's state, with the index 0. The answer has that of a snapshot."""

    shard: int
    log_index: int


class Stage(IntEnum):
    """Whether a node starts, serves or drains. Nobody hands leadership to a node that does not serve."""

    SERVES = 0
    STARTS = 1  # it is not ready yet
    LEAVES = 2  # it was asked to stop, and drains


class Health(NamedTuple):
    """A node sends this once a second. A node that is not writable (its disk is full) hands leadership to one that is.

    `origin` names this boot of the node, as in the log. `linked` are the peers, rising, that it has had in reach for
    some seconds. It is empty if there are none, and below the level that has it.
    """

    is_writable: bool
    stage: int = Stage.SERVES
    origin: int = 0
    linked: tuple[int, ...] = ()


class FlushTime(NamedTuple):
    """How long the sender's log takes for a flush. It is sent at each tick while that is slow, and then once with 0."""

    ms: int


class KeysRead(NamedTuple):
    """The keys that the sender's clients have lately read, and those that they missed: two lists, in msgpack."""

    names: bytes


class Relay(NamedTuple):
    """The messages that the sender's clients published in one turn to channels of durability none."""

    batch: bytes


class Received(NamedTuple):
    """A follower's log is, in memory, the leader's of this term up to here. On disk it may not be yet."""

    shard: int
    term: int
    log_index: int


class Held(NamedTuple):
    """The leader notifies the nodes that forwarded to it that a majority has its log in memory up to here."""

    shard: int
    term: int
    log_index: int


class Recall(NamedTuple):
    """The sender has restarted, and may have forgotten entries that it had `Received`. Repeated until it recovers."""

    shard: int


class Recalled(NamedTuple):
    """The leader answers `Recall` with the end of its log. A node that has that entry has forgotten nothing."""

    shard: int
    term: int
    log_index: int


class AskPromise(NamedTuple):
    """A leader asks a voter to elect nobody for PROMISE_S. `asked_us` is the time by the leader's own clock."""

    shard: int
    term: int
    asked_us: int


class Promised(NamedTuple):
    """Answers `AskPromise`, and repeats its fields."""

    shard: int
    term: int
    asked_us: int


class ReleasePromise(NamedTuple):
    """The leader no longer relies on the promises that it has asked for up to this time."""

    shard: int
    term: int
    asked_us: int


class ReadRequest(NamedTuple):
    """A follower asks the leader of its current term for a read index. `context` has 8 bytes."""

    shard: int
    term: int
    context: bytes
    may_use_lease: bool


class AskReadIndex(NamedTuple):
    """What a node of 0.9 sends for `ReadRequest` until its data reaches level 15. It always allows the lease."""

    shard: int
    context: bytes


class ReadIndexAnswer(NamedTuple):
    """Answers `ReadRequest`. The entry may not be committed yet."""

    shard: int
    term: int
    context: bytes
    log_index: int


class Watch(IntEnum):
    STOP = 0
    CONTINUE = 1
    RESYNC = 2


class WatchCounts(NamedTuple):
    """Asks for a node's subscriber counts: the next piece of its table, and all changes. `mode` is a `Watch`."""

    mode: int


class Piece(IntEnum):
    """The bits of an answer to `WatchCounts`. Pushed changes have none."""

    FIRST = 1  # it replaces all earlier counts
    MORE = 2
    LAST = 4  # all counts have been sent


class SubscriberCounts(NamedTuple):
    """`counts` is msgpack: a list of (space, name, subscribers). The sender has subscribers of `names` names in all."""

    seq: int
    piece: int
    names: int
    counts: bytes


class AskWaiters(NamedTuple):
    """Asks for a node's blocked pops and consumers, and for all later changes."""


class Waiters(NamedTuple):
    """How long the sender's clients have waited for some keys. `rows` is msgpack (core/delivery/waiter_reports.py)."""

    is_first: bool  # it answers `AskWaiters`, and replaces all earlier rows
    rows: bytes


PeerMessage: TypeAlias = (
    RaftMessage
    | CheckedForward
    | Proposed
    | Rejected
    | Ask
    | Answer
    | SnapshotStatus
    | StateCopy
    | Health
    | FlushTime
    | KeysRead
    | Relay
    | Received
    | Held
    | Recall
    | Recalled
    | AskPromise
    | Promised
    | ReleasePromise
    | ReadRequest
    | AskReadIndex
    | ReadIndexAnswer
    | WatchCounts
    | SubscriberCounts
    | AskWaiters
    | Waiters
)


def bad_frame(error: object) -> str:
    """Words why a link to a node or a gateway ends."""
    return f"a bad frame: {error}. Check that both ends run the same release of Riverbus, and if so, report this bug"

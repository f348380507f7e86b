"""The protocols that separate the core from its environment, and the sessions from the engine.

The core must run both in production (`runtime/`) and in the deterministic simulator (`sim/`), so it reaches sockets,
peers and snapshot files only through protocols such as `Output`, `Links` and `Snapshots`. Each environment implements
them.

The other protocols are boundaries inside the core. The most important one is `Backend`, which is all that a session
sees of its node or gateway. This module holds only protocols and small value types.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import Any, NamedTuple, Protocol, overload

import msgspec

from riverbus.commands import Command, Eval, ScriptCall
from riverbus.core.access.users import Access
from riverbus.core.loop.permits import Permit
from riverbus.core.loop.steps import Steps, Task
from riverbus.core.model.libraries import LoadedFunction
from riverbus.core.model.status import Status
from riverbus.core.ports.queries import Answer, Query
from riverbus.core.ports.view import ClusterView
from riverbus.core.ports.writes import Write
from riverbus.messages import BusError, Encoded, ErrorReply, Message, MessageId, Reply
from riverbus.messages.history_pages import HistoryPage, HistoryQuery
from riverbus.messages.peer import PeerMessage


class ReplyEncoder(Protocol):
    """Encodes replies and delivered messages for one protocol. wire/redis/encoders.py provides RESP2 and RESP3."""

    def __hash__(self) -> int: ...

    @property
    def key(self) -> str:
        """Identifies the protocol. Sessions with the same key share one encoded copy of each delivery."""

    def encode(self, reply: Reply) -> bytes: ...

    def deliver(
        self, space: str, channel: bytes, pattern: bytes | None, first: MessageId, payloads: Sequence[bytes]
    ) -> bytes:
        """Encodes consecutive messages, with IDs counting up from `first`, for a subscription of the type `space`.

        The spaces "channel", "pattern" and "shard" produce Redis' message, pmessage and smessage. The space "bus"
        produces the format of BUS.SUBSCRIBE, which includes the IDs.
        """

    def gap(self, space: str, channel: bytes, pattern: bytes | None, after: MessageId, until: MessageId) -> bytes:
        """Encodes the notice that some messages with IDs in (after, until] are permanently lost to a subscriber."""


class Output(Protocol):
    """The destination of a session's bytes: a real socket, or a simulated one."""

    def write(self, data: bytes) -> None: ...

    def close(self) -> None:
        """Sends the buffered output, and then closes the connection."""

    def abort(self) -> None: ...

    def held_bytes(self) -> int:
        """Returns the size of the connection's buffers: unparsed input, plus unsent output that is not shared."""

    def shared_bytes(self) -> int:
        """Returns the part of `unsent_bytes` that is stored once for several connections."""

    def unsent_bytes(self) -> int:
        """Returns the number of written bytes that are still buffered because the client has not read them."""

    def acknowledged_bytes(self) -> int:
        """Returns a lower bound on the number of written bytes that the client's machine has acknowledged.

        Bytes that were written but never sent are not included, no matter how the connection ended.
        """


# Equivalent to calling `write` on each `Output`. An environment can supply a faster bulk version for its own outputs.
WriteEach = Callable[[Sequence[Any], Sequence[bytes]], None]


class Links(Protocol):
    """Ordered, authenticated connections to the peers. Messages to a peer without a link are dropped.

    Messages are buffered per peer, and written at `flush` or at the end of the turn.
    """

    def send(self, peer: int, message: PeerMessage) -> None: ...

    def is_up(self, peer: int) -> bool: ...

    def flush(self) -> None:
        """Writes the buffered messages now, so that the peers need not wait for the rest of this turn."""

    def backlog_bytes(self, peer: int) -> int:
        """Returns how many bytes for the peer are still buffered, or 0 if there is no link."""


class FeedLink(Protocol):
    """An ordered, authenticated connection between a gateway and its upstream node that preserves frame boundaries."""

    def send(self, frame: bytes) -> None: ...

    def backlog_bytes(self) -> int:
        """Returns how many sent bytes are still buffered."""

    def close(self, reason: str) -> None:
        """Closes the link. `reason` says why the core has abandoned it."""


class SnapshotFile(Protocol):
    """A snapshot that is being written by a background thread. The snapshot does not exist until it is committed."""

    @property
    def backlog_bytes(self) -> int:
        """The bytes that are queued but not yet written. The producer of slices pauses while this number is large."""

    def write(self, framed_slice: bytes) -> None: ...

    def commit(self, done: Callable[[str | None], None]) -> None:
        """Makes the file durable under its final name, and then calls `done` on the event loop.

        `done` receives None on success, or else the reason for the failure.
        """

    def abort(self) -> None: ...


class Snapshots(Protocol):
    """The node's snapshot files. There is one file per shard and log index, holding a sequence of framed slices."""

    def create(self, shard: int, index: int) -> SnapshotFile: ...

    def indexes(self, shard: int) -> list[int]:
        """Returns the log indexes of the shard's committed snapshots, in ascending order."""

    def read(self, shard: int, index: int) -> Iterator[bytes]:
        """Returns the framed slices of a committed snapshot, in order. Raises OSError."""

    def delete(self, shard: int, index: int) -> None: ...

    def fetch(self, peer: int, shard: int, index: int, done: Callable[[str | None], None]) -> Iterator[bytes] | None:
        """Downloads a peer's snapshot and the LSM trees that it refers to, and then calls `done` on the event loop.

        The download resumes where an earlier attempt stopped. The method may return an iterator over the slices as they
        arrive. That iterator yields b"" while the next slice is missing, and ends only after `done` was called.
        """


Done = Callable[[BusError | None], None]
AwaitReadIndex = Callable[[Iterable[int], Done], None]


class NodeAddress(NamedTuple):
    """The address at which clients reach a node."""

    node: int  # the node's peer number
    host: str
    port: int

    @classmethod
    def of(cls, node: int, address: str) -> NodeAddress:
        """Parses `host:port` or `[host]:port`. The port is 0 if it is missing."""
        host, _, port = address.rpartition(":")
        return cls(node, host.strip("[]"), int(port) if port.isdecimal() else 0)


class Topology(NamedTuple):
    """The cluster's layout, as reported to clients.

    `nodes` lists the nodes that are currently serving, and is never empty. Every node lists them in the same order,
    starting with the node that Sentinel reports as master. A learner appears only in its own list, at the end.
    """

    node: int  # this node's peer number
    nodes: list[NodeAddress]
    leaders: list[int]  # the leader of each shard as far as this node knows, or 0 if unknown
    is_majority: bool  # `nodes` includes a quorum of the voters
    sentinels: Sequence[NodeAddress] = ()  # the Sentinel ports of the `nodes` that have such a port
    # If `nodes` is only this node although it cannot deliver: the unreachable nodes, which may well have a quorum.
    fallbacks: Sequence[NodeAddress] = ()
    is_cut_off: bool = False  # this process reaches no quorum at the moment

    @property
    def advertised(self) -> list[NodeAddress]:
        """The nodes that clients should use."""
        return list(self.fallbacks) or self.nodes

    @property
    def is_led(self) -> bool:
        """True if every shard has a reachable leader."""
        return {self.node, *(each.node for each in self.nodes)}.issuperset(self.leaders)


class Cancellable(Protocol):
    """A scheduled callback. `cancel` is idempotent."""

    def cancel(self) -> None: ...


class Clock(Protocol):
    def time(self) -> float:
        """Returns the monotonic time in seconds. The value is constant during a turn."""

    def wall_ms(self) -> int:
        """Returns this machine's wall clock, which may be wrong. Use it only for display or to make values distinct."""

    @property
    def time_ms(self) -> Callable[[int], int]:
        """A function that returns a shard's current time, against which message ages and key expiry are measured."""

    def schedule(self, at: float, callback: Callable[[], None]) -> Cancellable:
        """Runs `callback` in the first turn at or after the time `at`. If `at` is now, it runs in the next turn."""


class Backend(Clock, Protocol):
    """The only interface through which sessions, delivery and Pusher clients use their node.

    It never exposes a state machine. Any callback may be called before the method that received it returns.
    """

    def submit(self, write: Write) -> None:
        """Submits a write to the log or, if its channel has durability `none`, directly to the subscribers.

        This method is the only entry point for either kind of write.
        """

    def await_read_index(self, numbers: Iterable[int], done: Done) -> None:
        """Waits for a read index in the given shards, which makes the following reads linearizable.

        After `done(None)`, local reads see every write that any node acknowledged before this call.
        """

    def note_arrival(self) -> AwaitReadIndex:
        """Returns an `await_read_index` for reads that have arrived by now, but that start later.

        Such a read needs no round trip if this process has meanwhile sent a write and applied it (decision 66).
        """

    def await_start_point(self, shard: int, done: Done) -> None:
        """Waits for the point in a shard's log at which a subscription that has arrived by now starts.

        `done(None)` is called after every message that was acknowledged before this call has been fanned out, and
        before any message that this process sends to the log after this call (core/delivery/starts.py).
        """

    def await_strict_read_index(self, numbers: Iterable[int], done: Done) -> None:
        """Waits for a read index that a quorum confirms. It never uses a leader lease, so it depends on no clock."""

    @property
    def wait_s(self) -> float:
        """The timeout in seconds for a write or a read index."""

    @overload
    def query(self, shard: int, query: Query[Answer]) -> Answer: ...

    @overload
    def query(self, shard: int, query: Command) -> Reply: ...

    @property
    def history(self) -> History: ...

    @property
    def view(self) -> ClusterView: ...

    def shard_of(self, channel: bytes, /) -> int: ...

    def leads(self, shard: int) -> bool: ...

    def topology(self) -> Topology: ...

    def ask_peers(self, question: bytes, done: Callable[[list[bytes]], None], enough: int | None = None) -> None:
        """Asks the reachable peers a question, and passes their answers to `done` in any order.

        If at least `enough` of those peers are voters, the learners may be skipped, because learners may be far away.
        """

    def status(self) -> Status: ...

    def access(self) -> Access: ...


class ReadResult(NamedTuple):
    """The messages returned by one read of a channel's history.

    If `gap_until` is set, the messages between the requested ID and `gap_until` have been dropped. If `more` is true,
    continue by reading after `cursor`.
    """

    gap_until: MessageId | None
    runs: list[tuple[int, MessageId, list[bytes]]]
    cursor: MessageId
    more: bool

    @property
    def is_at_restore(self) -> bool:
        """True if this read stopped at a gap in the history that was left by restoring a backup.

        This is the only case in which a read stops at the end of a gap although more messages follow.
        """
        return self.more and self.cursor == self.gap_until


class History(Protocol):
    """Reads the retained messages of channels, in memory or on disk, for delivery and for the Pusher protocol.

    Any read may need the disk, so call these methods through loop/cold_reads.py.
    """

    def read_after(self, channel: bytes, after: MessageId, bytes_max: int, kinds: int) -> ReadResult:
        """Reads about `bytes_max` bytes of the messages after an ID, and at least one message if any exists.

        `kinds` selects the kinds of message, as a bit mask of `1 << kind`.
        """

    def newest(self, channel: bytes, count: int) -> list[Message]:
        """Returns the last `count` messages, newest first."""

    def page(self, channel: bytes, query: HistoryQuery) -> Task[HistoryPage]:
        """Reads one page of a channel's events for an application backend."""

    def last_id(self, channel: bytes) -> MessageId: ...

    def end(self, channel: bytes) -> MessageId:
        """Returns the ID from which a new reader receives all future messages without being told of a gap."""

    def is_unknown(self, channel: bytes, id_: MessageId) -> bool:
        """True if the history that is applied so far cannot have given a reader of the channel this ID.

        For an ID that stands for a time (`is_time`), true if a rollback may have lost messages of that time.
        """

    def is_stream(self, channel: bytes, of_xadd: bool) -> bool:
        """True if the channel is also a stream key. With `of_xadd`, a key that only has consumer groups does
        not count.
        """


class Script(msgspec.Struct, gc=False):
    text: bytes
    digest: bytes
    call: Eval | ScriptCall | None  # if None, the script is only compiled
    protocol: int = 2  # the client's RESP version
    is_read_only: bool = False
    is_urgent: bool = False  # a shard's writes wait for this script, so it skips the script queue and must be short
    permit: Permit | None = None  # permission to use a lot of memory; without it, a script that needs more is aborted
    allows_oom: bool = False
    is_library: bool = False  # if `call` is None, the result is what the library registers (model/declarations.py)
    function: LoadedFunction | None = None  # the library function to call; `digest` then identifies its version


class RunningFunction(NamedTuple):
    duration_ms: int  # estimated from the number of executed steps
    name: bytes
    words: tuple[bytes, ...]  # the arguments of the FCALL command


class ScriptAborted(Exception):
    """Ends a script and discards all its effects. The script cannot catch this exception."""

    def __init__(self, error: ErrorReply) -> None:
        self.error = error


class Meter(Protocol):
    work: int  # in units of one small write


class Caller(Protocol):
    """Executes the Redis commands that a script calls."""

    @property
    def draft(self) -> Meter: ...

    def call(self, command: Command) -> Reply | Steps:
        """Executes one command for a script, and returns the reply or a task that produces the reply.

        An exception ends the script and propagates out of the script's task.
        """

    def is_allowed(self, command: Command) -> bool:
        """True if the script's user has permission to run this command. The command is not run."""


class Interpreter(Protocol):
    """The interface through which the engine runs Lua. core/sessions/lua.py implements it."""

    def run(self, script: Script, caller: Caller) -> Task[Encoded | ErrorReply]:
        """Returns a task that runs a script, and results in the script's reply or error.

        The task raises ScriptAborted if the script is aborted. Closing the task also aborts the script.
        """

    def stop(self, functions: bool = False) -> bool:
        """Aborts the running scripts or, with `functions`, the running functions. Returns False if there are none."""

    def running_function(self) -> RunningFunction | None:
        """Returns the function that has been running longest, or None if no function is running."""

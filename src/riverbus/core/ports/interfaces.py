"""What a world (`runtime/` or `sim/`) and the parts of the core give each other: small protocols, no code.

Each has two users, the real world and the simulated one, or is the seam between a session and the engine.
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
    """One protocol version's way to write replies and deliveries (wire/redis/protocol.py has RESP2 and RESP3)."""

    @property
    def key(self) -> str:
        """Names the protocol: sessions of equal key share the bytes of a delivery."""

    def encode(self, reply: Reply) -> bytes: ...

    def deliver(
        self, space: str, channel: bytes, pattern: bytes | None, first: MessageId, payloads: Sequence[bytes]
    ) -> bytes:
        """Returns the bytes of consecutive messages (ids first, first+1, ...) for a subscription of `space`.

        "channel", "pattern" and "shard" are Redis' message, pmessage and smessage; "bus" is BUS.SUBSCRIBE's, with ids.
        """

    def gap(self, space: str, channel: bytes, pattern: bytes | None, after: MessageId, until: MessageId) -> bytes:
        """Returns the notice to a subscriber that some messages in (after, until] are gone for ever."""


class Output(Protocol):
    """Where a session's bytes go: a socket of the runtime, or the simulator's."""

    def write(self, data: bytes) -> None: ...

    def close(self) -> None:
        """Flushes what was written, and then closes the connection."""

    def abort(self) -> None: ...

    def held_bytes(self) -> int:
        """Returns the size of the buffers.

        They hold input that is not a command yet, and output that the network has not taken.
        """

    def unsent_bytes(self) -> int:
        """Returns the number of bytes that were written here and that the client has not read."""

    def acknowledged_bytes(self) -> int:
        """Returns how many of all bytes written here the client's machine has confirmed, at least.

        What was written and never sent is not among them, however the connection ended.
        """


# The same as `write` of each `Output`: a world may have a quicker way to do it for many of its own.
WriteEach = Callable[[Sequence[Any], Sequence[bytes]], None]


class Links(Protocol):
    """Ordered, authenticated channels to the peers. What is sent to a peer without a link is dropped.

    Messages to one peer are gathered and written at `flush`, or at the end of the turn.
    """

    def send(self, peer: int, message: PeerMessage) -> None: ...

    def is_up(self, peer: int) -> bool: ...

    def flush(self) -> None:
        """Writes the gathered messages now, so that the peers need not wait for the rest of this turn."""

    def backlog_bytes(self, peer: int) -> int:
        """Returns how many sent bytes the network has not taken yet. 0 if there is no link."""


class FeedLink(Protocol):
    """An ordered, authenticated connection between a gateway and its home, which keeps frames apart."""

    def send(self, frame: bytes) -> None: ...

    def backlog_bytes(self) -> int:
        """Returns how many sent bytes the network has not taken yet."""

    def close(self, reason: str) -> None:
        """Closes the link, which the core has given up for this reason."""


class SnapshotFile(Protocol):
    """A snapshot being written. Writes are queued to a thread; what is not committed does not exist."""

    @property
    def backlog_bytes(self) -> int:
        """The bytes that are queued and not yet written: the writer of slices waits while this is large."""

    def write(self, framed_slice: bytes) -> None: ...

    def commit(self, done: Callable[[str | None], None]) -> None:
        """Makes the file durable under its final name.

        Then calls `done` on the loop, with None or with why it failed.
        """

    def abort(self) -> None: ...


class Snapshots(Protocol):
    """The node's snapshot files, one a (shard, index), as sequences of framed slices."""

    def create(self, shard: int, index: int) -> SnapshotFile: ...

    def indexes(self, shard: int) -> list[int]:
        """Returns the indexes of the shard's committed snapshots, in rising order."""

    def read(self, shard: int, index: int) -> Iterator[bytes]:
        """Returns the framed slices of a committed snapshot, in order. Raises OSError."""

    def delete(self, shard: int, index: int) -> None: ...

    def fetch(self, peer: int, shard: int, index: int, done: Callable[[str | None], None]) -> Iterator[bytes] | None:
        """Copies a peer's snapshot with the trees that it names, and then calls `done` on the loop.

        It resumes where an earlier attempt ended. It may return the slices as they arrive: b"" while the next one is
        not there. They end only after `done`.
        """


Done = Callable[[BusError | None], None]


class NodeAddress(NamedTuple):
    """Where clients reach a node."""

    node: int  # its peer number
    host: str
    port: int

    @classmethod
    def of(cls, node: int, address: str) -> NodeAddress:
        """Reads `host:port` or `[host]:port`. The port is 0 if there is none."""
        host, _, port = address.rpartition(":")
        return cls(node, host.strip("[]"), int(port) if port.isdecimal() else 0)


class Topology(NamedTuple):
    """The cluster as its clients need to know it.

    `nodes` are those that serve now: at least one. All nodes have them in the same order, Sentinel's master first.
    A learner is only in its own list, at the end.
    """

    node: int  # the peer number of this one
    nodes: list[NodeAddress]
    leaders: list[int]  # by shard: the node that leads it, as far as this one knows, or 0
    is_majority: bool  # `nodes` has a majority of the voters
    sentinels: Sequence[NodeAddress] = ()  # the Sentinel ports of those `nodes` that have one

    @property
    def is_led(self) -> bool:
        """True if each shard has a leader in reach."""
        return {self.node, *(each.node for each in self.nodes)}.issuperset(self.leaders)


class Cancellable(Protocol):
    """A scheduled callback; `cancel` is idempotent."""

    def cancel(self) -> None: ...


class Clock(Protocol):
    def time(self) -> float:
        """Returns the time in monotonic seconds, the same for the whole turn."""

    def wall_ms(self) -> int:
        """Returns this machine's clock, which may be wrong.

        Use it for display, or for values that must differ, and no more.
        """

    @property
    def time_ms(self) -> Callable[[int], int]:
        """A function that returns the time by which the shard's ages and expiries are measured."""

    def schedule(self, at: float, callback: Callable[[], None]) -> Cancellable:
        """Runs `callback` in the first turn at or after `at`; when that is now, in the next turn."""


class Backend(Clock, Protocol):
    """All that sessions, delivery and web clients see of their node. No state machine passes through it.

    A callback may be called before the method returns.
    """

    def submit(self, write: Write) -> None:
        """Submits a write to the log, or straight to the subscribers if its channel has durability none.

        There is no other way to either.
        """

    def await_read_index(self, numbers: Iterable[int], done: Done) -> None:
        """Waits for a read index: after `done(None)`, reads see all that any node acknowledged before this call."""

    def await_strict_read_index(self, numbers: Iterable[int], done: Done) -> None:
        """Waits for a read index that a majority confirms. It never relies on a leader's lease, and so on no clock."""

    @property
    def wait_s(self) -> float:
        """How long a write or a read index may take before it fails."""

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
        """Gets the answers of the other nodes that are in reach, in any order.

        If `enough` of them are voters, the learners may be left out, since they may be far away.
        """

    def status(self) -> Status: ...

    def access(self) -> Access: ...


class ReadResult(NamedTuple):
    """The messages that one read of a channel's history has found.

    Messages after the asked id up to `gap_until` were dropped. If there are `more`, read on after `cursor`.
    """

    gap_until: MessageId | None
    runs: list[tuple[int, MessageId, list[bytes]]]
    cursor: MessageId
    more: bool

    @property
    def is_at_restore(self) -> bool:
        """True if this read has stopped at a gap in the history that a restore from a backup has left.

        Only there does a read stop at the end of a gap, though more follows.
        """
        return self.more and self.cursor == self.gap_until


class History(Protocol):
    """How delivery and the Pusher protocol read the retained messages of channels, wherever those are stored.

    Any read may need the disk, so call it through loop/cold_reads.py.
    """

    def read_after(self, channel: bytes, after: MessageId, bytes_max: int, kinds: int) -> ReadResult:
        """Reads about `bytes_max` of the messages after an id: at least one, if there is one.

        `kinds` is a mask of 1 << kind.
        """

    def newest(self, channel: bytes, count: int) -> list[Message]:
        """Returns the last `count` messages, newest first."""

    def page(self, channel: bytes, query: HistoryQuery) -> Task[HistoryPage]:
        """Reads a page of events for a backend."""

    def last_id(self, channel: bytes) -> MessageId: ...

    def end(self, channel: bytes) -> MessageId:
        """Returns the id after which a reader gets all messages from now on, and no gap."""

    def is_stream(self, channel: bytes, of_xadd: bool) -> bool:
        """True if the channel is a key too. With `of_xadd`, one that only has consumer groups does not count."""


class Script(msgspec.Struct, gc=False):
    text: bytes
    digest: bytes
    call: Eval | ScriptCall | None  # None: it is only compiled
    protocol: int = 2  # the client's
    is_read_only: bool = False
    is_urgent: bool = False  # a shard's writes wait for it. So it waits for no other script, and must be short
    permit: Permit | None = None  # to use much memory. Without one, the script is aborted if it needs that
    allows_oom: bool = False
    is_library: bool = False  # without a call, the result is then what it registers (model/declarations.py)
    function: LoadedFunction | None = None  # the one of the library that is called. `digest` is its stamp


class RunningFunction(NamedTuple):
    duration_ms: int  # estimated from counted steps
    name: bytes
    words: tuple[bytes, ...]  # of its FCALL


class ScriptAborted(Exception):
    """Ends a script that must have no effect. The script can't catch it."""

    def __init__(self, error: ErrorReply) -> None:
        self.error = error


class Meter(Protocol):
    work: int  # in small writes


class Caller(Protocol):
    """Executes the commands that a script calls."""

    @property
    def draft(self) -> Meter: ...

    def call(self, command: Command) -> Reply | Steps:
        """Executes a script's command, and returns the reply or a task that does.

        An exception ends the script, and passes through its task.
        """

    def is_allowed(self, command: Command) -> bool:
        """True if the script's user may run this command. It is not run."""


class Interpreter(Protocol):
    """What the engine needs to run Lua. core/sessions/lua.py implements it."""

    def run(self, script: Script, caller: Caller) -> Task[Encoded | ErrorReply]:
        """Runs a script, and returns its reply or its own error. Raises ScriptAborted. Closing the task aborts it."""

    def stop(self, functions: bool = False) -> bool:
        """Aborts the running scripts, or the running functions. False if there are none."""

    def running_function(self) -> RunningFunction | None:
        """Returns the function that has run longest, if any runs."""

"""Types of native/src/connections/: the core of all client connections, without I/O."""

from collections.abc import Callable, Iterator, Sequence
from typing import Any, ClassVar, Generic, Self, TypeVar, final, overload

from riverbus._native import MessageCounts, Runs
from riverbus.commands import Command, Order
from riverbus.core.delivery.replies import PendingReply
from riverbus.core.model.counters import Counters, Latency
from riverbus.core.ports.interfaces import Output, ReplyEncoder
from riverbus.messages import MessageId, Reply

_Value = TypeVar("_Value")
_Waiter = TypeVar("_Waiter")
_Session = TypeVar("_Session", bound=Connection)

class Connection:
    """Nothing is added to the output of a closed one. Whatever is added marks it as dirty."""

    id: int
    lane: int  # below 65,536. Output is taken from the lanes in rotation, and each app has its own
    output: Output
    encoder: ReplyEncoder
    traffic: Any  # if it is not None, its `sent_bytes` count the output too
    last_command: str  # its name: the command itself may be large
    active_at: float  # when its last command came
    rights_changed_at: float
    published: int  # all its messages that were accepted so far
    published_bytes: int
    ping_spacing_bytes: int  # unless 0, the output is WebSocket frames, and `take` adds a ping frame at this spacing
    is_direct: bool  # its plain writes and its reads need not pass its pipeline. Else `on_answered` is called
    is_alone: bool  # all later commands wait for one that is under way
    is_lagging: bool  # fan-out gives its messages to `Fanout.settle`, as it does if `is_backlog_full`
    is_blocked: bool  # its socket is full, so its messages stay queued
    is_held_back: bool  # it holds much, and clients' memory is short (core/sessions/client_memory.py)
    is_closing: bool  # it is closed once all is answered, and nothing more is carried out
    wants_room: bool  # something waits until what it was sent is written
    has_long_replies: bool  # later reads are made behind these (core/sessions/long_replies.py)
    watches_output: bool  # its `take_output` is always called, and not only if it is blocked or wants room
    def __new__(cls, *arguments: Any, **named: Any) -> Self: ...
    def attach(self, shared: Connections) -> None: ...
    def drop_output(self) -> None:
        """From now on it `is_closed`: nothing is owed to it."""
    @property
    def is_closed(self) -> bool: ...
    def begin(self, order: Order, count: int, size: int) -> None:
        """So many commands are in flight, until `end` is called with the same arguments."""
    def end(self, order: Order, count: int, size: int) -> None: ...
    def may_start(self, order: Order) -> bool:
        """False if a command of this order must wait for commands in flight."""
    @property
    def commands_in_flight(self) -> int: ...
    @property
    def bytes_in_flight(self) -> int: ...
    @property
    def reads_in_flight(self) -> int: ...
    @property
    def writes_in_flight(self) -> int: ...
    def reserve(self) -> int:
        """The next slot in its line of replies."""
    def hold_behind(self, slot: int) -> None:
        """From here on, nothing is delivered before the reply of this slot."""
    def fill(self, slot: int, data: bytes) -> None: ...
    def add_reply(self, data: bytes) -> None:
        """A reply that is known at once."""
    def add_ahead(self, data: bytes) -> None:
        """A reply that precedes all that wait."""
    def deliver(self, data: bytes, messages: int = 1) -> None:
        """Queues encoded messages. They wait for no reply that is unknown, unless a known one does."""
    def unconfirmed_messages(self) -> tuple[float, int] | None:
        """Describes the messages, written or not, that the client's machine has not acknowledged, if there are any.

        Returns the `Connections.time` at which the oldest of them was queued, and their number.
        """
    def mark_dirty(self) -> None: ...
    def take(self) -> bytes:
        """The output for one write. A piece of a subclass of bytes passes the connection's `own_part`.

        It ends before the first message if `is_blocked`, and otherwise after OUTBOX_LOW_BYTES of messages.
        """
    @property
    def has_leftover(self) -> bool:
        """The last `take` has left output in the queue."""
    @property
    def complete_takes(self) -> int:
        """The number of takes that have emptied the queue."""
    @property
    def message_bytes(self) -> int:
        """The size of the queued messages, which other subscribers may share."""
    @property
    def is_backlog_full(self) -> bool:
        """The subscriber is behind, and `message_bytes` has reached `Connections.subscriber_bytes_max`."""
    @property
    def is_dirty(self) -> bool: ...
    @property
    def taken_bytes(self) -> int: ...
    @property
    def is_settled(self) -> bool:
        """No command waits for its reply."""
    @property
    def is_holding(self) -> bool:
        """A message would wait behind a reply."""
    @property
    def has_output(self) -> bool: ...
    @property
    def output_bytes(self) -> int:
        """The queued messages, and the replies that wait for no unknown reply."""
    @property
    def ready_reply_bytes(self) -> int:
        """The replies among that."""
    @property
    def reply_bytes(self) -> int:
        """Those, and the known replies that wait behind an unknown one."""
    def has_room_for(self, slot: int) -> bool:
        """False if its reply had better wait: much is unwritten, or is held behind an earlier slot. 0 is the first."""
    def check_output(self) -> None:
        """Raises AssertionError."""

class ReadBase:
    order: ClassVar[Order]  # a subclass has these two
    is_alone: ClassVar[bool]  # all later commands of its connection wait for it
    session: Any
    command: Any
    name: str
    channels: tuple[bytes, ...]
    slot: int
    began: float
    queue_position: int  # in the wait queues, or 0
    pending: PendingReply | None  # once the pipeline has taken its slot over
    def __new__(cls, session: Connection, command: Command, name: str, channels: tuple[bytes, ...]) -> Self: ...
    def answer(self, reply: Reply, bytes_max: int, now: float, latencies: dict[str, Latency]) -> int:
        """Returns the size of the encoded reply. 0: it is too long, or the pipeline has to decide."""

def observe_latency(latency: Latency, usec: float, times: int) -> None: ...

@final
class Tickets:
    count: int  # pipelined publishes count one by one
    size: int
    only_connection: Any  # None if they are of several
    def __new__(cls) -> Tickets: ...
    @staticmethod
    def of(writes: Sequence[ReadBase]) -> Tickets: ...
    def pick(self, positions: Sequence[int]) -> Tickets: ...
    def connections(self) -> list[Any]: ...
    def ids(self) -> list[int]: ...
    def has_changed_since(self, time: float) -> bool:
        """Is one of the connections closed, or have its rights changed at or after this time?"""
    def counts_by_name(self) -> list[tuple[str, int]]: ...
    def count_published(self, messages: Sequence[int]) -> None: ...
    def reply(self, replies: Sequence[Reply], is_final: bool) -> int:
        """Unless `is_final`, the writes stay in flight until `confirm`. Returns how many commands it has answered."""
    def confirm(self) -> None: ...
    def add_reads(
        self, reader: Connection, commands: list[Command], start: int, end: int, names: dict[type, Any]
    ) -> int:
        """Counts the reads in `commands[start:end]` as in flight, and reserves their reply slots. Returns their number.

        It stops at a type that is not in `names`, which has each type's `Facts.name`.
        """
    def answer_read(self, at: int, reply: Reply, bytes_max: int) -> int:
        """Returns the size of the encoded reply, or 0 if the connection's pipeline has to take the read over."""
    def notify(self) -> None:
        """Calls `on_answered` of each connection that may have something waiting for these commands."""
    def __getitem__(self, at: int, /) -> tuple[Any, int, str, int]:
        """Returns a command's connection, reply slot, name and bytes in flight."""

@final
class Connections:
    replied: int  # how many have replies to write, or a new state
    receivers: int  # how many have messages to write
    backlog_bytes: int  # the memory of the messages that wait for slow subscribers, each message counted once
    subscriber_bytes_max: int  # see `Connection.is_backlog_full`
    time: float  # write-only: the monotonic time with which newly queued messages are stamped
    def __new__(cls, limits: object) -> Connections: ...
    def set_kinds(
        self,
        writes: Sequence[tuple[type, bool | Callable[[Any], bool], str | Callable[[Any], str]]],
        reads: list[type],
        blocking_writes: list[type],
        publish: type,
        publish_names: dict[Any, str],
    ) -> None:
        """The types of commands that `sort` takes. Each write comes with the `is_plain` and `name` of its facts."""
    def sort(
        self, connections: list[_Session], inputs: list[list[Command]], now: float, budget_us: int
    ) -> tuple[list[_Session], list[Command], list[_Session], list[list[Command]], dict[_Session, list[Command]], int]:
        """Takes the plain writes, or else the reads, with which each input begins, as far as they may start now.

        One blocking write may follow the plain writes. It is listed with the reads.
        Returns the writer of each write, the writes, the readers, a list of reads for each reader, the rest of each
        input, and the rest of the budget.
        """
    def plain_writes(self, first: Command, behind: Sequence[Command], at: int) -> list[Command]:
        """`first` and the commands from `behind[at]` on, as far as they are plain writes that fit into one batch."""
    def reserve(self, writers: list[_Session], writes: list[Command]) -> list[tuple[list[Command], Tickets]]:
        """Gives each plain write a slot in its writer's line. Returns them in batches of a bounded size."""
    def take_output(self, of_receivers: bool) -> tuple[list[Output], list[bytes], int, list[Any]]:
        """Of the first in a queue: their outputs, a piece for each, the size of all, and those that are closing."""

@final
class Subscribers:
    space: str
    pattern: bytes | None
    count: int
    fed: int  # further ones at gateways
    def __new__(cls, space: str, pattern: bytes | None) -> Subscribers: ...
    def add(self, connection: Connection) -> None: ...
    def remove(self, connection: Connection) -> None: ...
    def members(self) -> list[Any]: ...

@final
class SplitDict(Generic[_Value]):
    """A mapping by name. A large one is spread over many dicts, so that it grows and is read in short steps."""

    @property
    def parts(self) -> list[dict[bytes, _Value]]: ...  # only to be read
    def __new__(cls) -> Self: ...
    def __len__(self) -> int: ...
    def __contains__(self, name: bytes, /) -> bool: ...
    def __getitem__(self, name: bytes, /) -> _Value: ...
    def __setitem__(self, name: bytes, value: _Value, /) -> None: ...
    def __delitem__(self, name: bytes, /) -> None: ...
    def __iter__(self) -> Iterator[bytes]:
        """Yields no name twice. One that is added or removed meanwhile may be yielded or not."""
    @overload
    def get(self, name: bytes, /) -> _Value | None: ...
    @overload
    def get(self, name: bytes, default: _Value, /) -> _Value: ...
    def items(self) -> list[tuple[bytes, _Value]]:
        """Copies all entries in one step."""

class FanoutBase:
    """It calls `matching`, `pattern_receivers`, `skip` and `settle` of its subclass."""

    tables: list[SplitDict[Subscribers]]  # of the spaces channel, shard, bus and pattern
    counters: Counters
    usage: MessageCounts  # counts the deliveries by app
    remote_counts: tuple[list[SplitDict[int]], list[SplitDict[int]]]  # other nodes' receivers: PUBLISH, SPUBLISH
    counts_patterns: bool  # some node has a subscription to a pattern
    receivers_min: int
    pattern_room: int  # the bytes that this turn may still make for patterns
    matched: int  # counts deliveries by a pattern
    first_out: tuple[bytes, MessageId] | None  # the first channel and id handed out since it was None
    holds_run: bool
    def __new__(cls, *arguments: Any) -> Self: ...
    def deliver_runs(self, runs: Runs) -> None: ...
    def deliver_listed(self, runs: list[tuple[bytes, int, MessageId, list[bytes]]]) -> None:
        """Each run has its channel, kind, first id and payloads."""
    def deliver_ephemeral(self, channel: bytes, kind: int, payloads: Sequence[bytes], is_event: bool) -> None: ...
    def spill(self) -> None:
        """Delivers the run that is held back."""
    def receivers(self, channel: bytes, kind: int) -> int:
        """How many subscriptions a message of this kind goes to: here, at gateways, and at the watched nodes."""

@final
class WaitQueues(Generic[_Waiter]):
    next_deadline: float
    waiter_count: int
    def next_position(self) -> int:
        """A position in all queues, for a waiter that may be added later. It is never 0."""
    def add(self, waiter: _Waiter, keys: Sequence[bytes], deadline: float, position: int) -> int:
        """Returns its position: the next one if it has 0. To add a waiter again changes nothing."""
    def remove(self, position: int) -> _Waiter | None: ...
    def mark(self, key: bytes, messages: int) -> bool:
        """So many messages have come to the key. Returns whether any key is marked."""
    def mark_runs(self, runs: Runs) -> bool: ...
    def is_marked(self, key: bytes) -> bool: ...
    def take_marked(self) -> tuple[int, bytes, list[_Waiter]] | None:
        """For the key that was marked first: the number of its new messages, the key, and its waiters."""
    def waiters_of(self, key: bytes) -> list[_Waiter]: ...
    def waiters(self) -> list[_Waiter]: ...
    def take_late(self, now: float) -> _Waiter | None:
        """A waiter whose deadline has come. It stays in its queues."""
    def __contains__(self, key: bytes) -> bool: ...
    def __len__(self) -> int:
        """The number of keys."""

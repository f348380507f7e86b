"""Types of the native crate: Raft (raft-rs) and its durable log (raft-engine). The contract is in native/src/lib.rs."""

from collections.abc import Callable, Iterable, Iterator, Sequence
from pathlib import Path
from typing import Any, Generic, Self, TypeAlias, TypeVar, final, overload

from riverbus._native_channels import *  # noqa: F403
from riverbus._native_channels import Channel, ChannelStore, Excerpt, _Open
from riverbus._native_connections import *  # noqa: F403
from riverbus._native_history import *  # noqa: F403
from riverbus._native_lua import *  # noqa: F403
from riverbus._native_sockets import *  # noqa: F403
from riverbus._native_strings import *  # noqa: F403
from riverbus._native_web import *  # noqa: F403
from riverbus.commands import Command, Publish, Trim, XAdd
from riverbus.core.state.keys.keyspace import Keyspace
from riverbus.messages import ErrorReply, Message, MessageId, Reply
from riverbus.messages.peer import PeerMessage, RaftMessage

class RaftError(Exception): ...

class NotLeader(RaftError):
    """`args[0]` is the leader's node id, 0 if unknown."""

class ProposalDropped(RaftError): ...
class BadMessage(RaftError): ...
class RaftPanic(RaftError): ...
class LogError(Exception): ...
class LogDamaged(LogError): ...

CHANNEL_COST: int
CHUNK_FRAMING_BYTES: int  # a header and a trailer
CHUNK_COST: int
FOLLOWER: int
CANDIDATE: int
LEADER: int
PRE_CANDIDATE: int
ENTRY_NORMAL: int
ENTRY_CONF_CHANGE: int

@final
class Log:
    @staticmethod
    def open(path: str, *, file_bytes: int = 33_554_432, is_salvaged: bool = False) -> Log:
        """With `is_salvaged`, a damaged entry is an error only when it is read. Raft must not run on such a log."""
    @staticmethod
    def in_memory(seed: int) -> Log: ...
    def flush(self) -> int: ...
    def fileno(self) -> int: ...
    def completed(self) -> int: ...
    def sync(self) -> int: ...
    def crash(self, seed: int) -> Log: ...
    def flip_bit(self, seed: int) -> bool: ...
    def put_meta(self, group: int, key: bytes, value: bytes | None) -> None: ...
    def get_meta(self, group: int, key: bytes) -> bytes | None: ...
    def groups(self) -> list[int]: ...
    def compact(self, group: int, index: int) -> None: ...
    def purge(self) -> None: ...
    def clean(self) -> None:
        """Take off the disk whatever was compacted and flushed. When it is done, `cleans` of the statistics has risen.

        It does nothing while a purge is under way (`purges_pending`).
        """

    def first_index(self, group: int) -> int: ...
    def last_index(self, group: int) -> int: ...
    def commit_index(self, group: int) -> int: ...
    def entry(self, group: int, index: int) -> tuple[int, int, bytes]:
        """Its term, kind and data. Raises LogDamaged."""
    def stalled(self) -> str | None: ...
    def statistics(self) -> dict[str, int]: ...
    def close(self) -> None: ...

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
        """For the groups that are `resting`, no time passes."""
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

def size_of(command: tuple[object, ...], item_bytes: int = 0, /) -> int: ...
def format_double(number: float) -> str: ...
def remove_file(path: Path) -> None:
    """Remove a file, if it is there. A thread frees a large one step by step, so the log doesn't wait for it.

    Whoever has the file open can read it to its end. Raises OSError.
    """

@final
class Ids(Sequence[MessageId]):
    """Equal to a tuple of its ids, but they become objects only when they are asked for. No `index`, no `count`."""

    @staticmethod
    def parse(arguments: list[bytes]) -> Ids | None:
        """None if one has another form than `ms-seq`, or a leading zero."""
    @staticmethod
    def unpack(packed: bytes) -> Ids | None:
        """None if the bytes are no msgpack array of pairs of u64."""
    def packed(self) -> bytes: ...
    def __len__(self) -> int: ...
    @overload
    def __getitem__(self, at: int, /) -> MessageId: ...
    @overload
    def __getitem__(self, at: slice, /) -> Ids: ...

@final
class PendingEntry:
    id: MessageId
    time_ms: int  # of its last delivery
    deliveries: int
    consumer: int  # its number
    def __new__(cls, id_: MessageId, time_ms: int, deliveries: int, consumer: int, /) -> PendingEntry: ...

@final
class Pending:
    """See `Group` in core/state/keys/key.py."""

    length: int
    first_id: MessageId  # both are 0-0 if there is none
    last_id: MessageId
    def __new__(cls, block_entries: int) -> Pending: ...
    def frozen(self) -> Pending:
        """A copy, which takes a reference for each block."""
    def find(self, id_: tuple[int, int], /) -> PendingEntry | None: ...
    def entries(
        self, first: tuple[int, int], last: tuple[int, int], consumer: int | None = None, until_ms: int | None = None
    ) -> Iterator[PendingEntry]:
        """In order; with `until_ms`, only those delivered at that time or before. Don't use it after a change."""
    def delivered_until(self, time_ms: int, limit: int) -> list[PendingEntry]:
        """The first entries that were delivered at this time or before, ordered by time and id."""
    def longest_held(self) -> tuple[int, int] | None:
        """The earliest time of an entry that a consumer has, and that consumer."""
    def append(self, excerpt: Excerpt, time_ms: int, consumer: int) -> bool:
        """Adds entries that are delivered for the first time. False, and none is added, unless all others are lower."""
    def put(self, entry: PendingEntry) -> None:
        """Inserts an entry, or replaces the one with its id."""
    def remove(self, ids: Sequence[tuple[int, int]]) -> list[tuple[int, int]]:
        """Removes the entries that exist. Returns (consumer, how many); a consumer may be named again."""
    def remove_consumer(self, consumer: int) -> None: ...
    def record(self, index: int) -> bytes | None:
        """A block as a snapshot has it. None behind the last one."""
    def restore(self, record: bytes) -> dict[int, int]:
        """Appends such a block. Returns how many of its entries each consumer has. Raises ValueError."""
    def is_sound(self) -> bool: ...

@final
class Run:
    """Messages of one channel and kind. A decoded one keeps the bytes of its whole entry."""

    channel: bytes
    kind: int
    count: int
    body_bytes: int
    def __new__(cls, channel: bytes, kind: int, payloads: Sequence[bytes]) -> Run: ...
    def payloads(self) -> list[bytes]: ...

@final
class Runs:
    """All that a batch has appended, in order, each run with its first id."""

    def __new__(cls, runs: Sequence[tuple[Run, MessageId]]) -> Runs: ...
    def __len__(self) -> int: ...
    def between(self, start: int, stop: int) -> Runs:
        """Those of the batch's operations `[start:stop]`."""
    def counts(self, table: dict[bytes, Any] | None = None) -> list[tuple[bytes, int]]:
        """Channel and count of each run whose channel is in the table, or of all."""
    def select(
        self, tables: Sequence[dict[bytes, Any]] | None = None, kinds: int = ...
    ) -> list[tuple[bytes, int, MessageId, list[bytes]]]:
        """Likewise channel, kind, first id and payloads. `kinds` is a mask of 1 << kind."""
    def records(self) -> bytes:
        """The journal's records (`RUN` in core/journal/journal.py)."""

_Id: TypeAlias = tuple[int, int]

@final
class BatchCodec:
    """See core/state/entries.py. Consecutive publishes of one channel and kind are one operation, a run."""

    def __new__(
        cls,
        publish: type[Publish],
        encoders: dict[type, Any],
        decoders: dict[int | None, Any],
        explain: Callable[[int | None, bytes, BaseException], BaseException],
        name_bytes_max: int,
    ) -> BatchCodec: ...
    def encode(self, origin: int, seq: int, commands: Sequence[object], command_bytes_max: int) -> bytes: ...
    def decode(self, data: bytes, at: int, end: int) -> list[Any]:
        """Raises ValueError for damaged framing, LookupError for newer framing, or what `explain` returns."""
    def results(
        self,
        commands: Sequence[object],
        outcomes: list[Any],
        appended: Runs,
        receivers: Callable[[bytes, int], int] | None,
        refuse: Callable[[ErrorReply], object],
    ) -> tuple[list[Any], list[int]]:
        """For each command its outcome, or a publish's reply; and how many messages it has appended."""

def apply_batch(
    store: ChannelStore,
    space: Keyspace,
    operations: list[Any],
    time_ms: int,
    functions: tuple[dict[type, Any], _Open, Callable[[Any], tuple[int, ...]]],
    progress: tuple[list[Any], list[int], list[bytes]],
) -> Runs | None:
    """Appends each run, and gives each other operation to the function of its type. Returns what was appended.

    `progress` gets the outcomes, `space.work` after each operation that is no run, and the bytes for the running hash.
    It returns None if that work has reached `space.pause_at`, or if the last outcome is a generator. Replace a
    generator by its result, and call again with the same arguments.
    """

def reply_work(outcome: object) -> int:
    """Returns the work of making a reply, in small writes: one for 8 KiB, and one for 32 items."""

def read_range(channel: Channel, ends: tuple[_Id, _Id], count: int, reverse: bool, /) -> list[Message]: ...
def read_pieces(channel: Channel, ends: tuple[_Id, _Id], reverse: bool, /) -> list[tuple[int, int, int, int, int]]:
    """The fields of each `history.Piece` between these ids, from the first chunk that has any."""

def read_after(
    channel: Channel, cursor: _Id, count: int, room: int, kinds: int
) -> tuple[list[tuple[int, MessageId, list[bytes]]], MessageId]:
    """The runs and the cursor of a `ReadResult`."""

def find_messages(channel: Channel, ids: Sequence[_Id]) -> list[tuple[int, int, bytes, int, int]]:
    """For each of the rising ids that exists: its index, its kind, its chunk, and where its body starts and ends."""

def summarize(chunk: bytes) -> tuple[_Id, int, int]:
    """The last id, the number and the bytes of its messages."""

def node_entries(channel: Channel | None, most: int, first_bytes: int) -> int:
    """How many entries would be one node of a Redis stream. Those of an empty one are taken to have `first_bytes`."""

def check_trim(trim: Trim) -> None:
    """Raises ValueError unless it has either a length or an id."""

def check_xadd(command: XAdd) -> None:
    """Raises ValueError for such a trim, or for a damaged body."""

def most_fields(bodies: tuple[bytes, ...]) -> int:
    """The highest `field_count` of these bodies of XADD. Raises ValueError where `decode_fields` would."""

@final
class Tally:
    """Sums (messages, bytes) by channel. When it has `channels_max` channels, the lighter half makes room."""

    total: tuple[int, int]  # also of those
    def __new__(cls, channels_max: int) -> Tally: ...
    def add(self, channel: bytes, messages: int, size: int, /) -> None: ...
    def add_runs(self, runs: Runs) -> None: ...
    def heaviest(self, count: int) -> list[tuple[bytes, tuple[int, int]]]: ...

class ProtocolError(Exception):
    """The client broke the protocol. The text is for the client."""

@final
class ReadModes:
    def __new__(cls, unauthenticated: object, normal: object, traced: object) -> ReadModes: ...

class RequestReader:
    """See `RedisProtocol`."""

    authenticated: bool
    is_traced: bool
    held_bytes: int  # received, and not commands yet
    has_more: bool  # some of these have not been examined
    is_broken: bool  # after a `Malformed`, all input is ignored
    def __new__(cls, modes: ReadModes, authenticated: bool) -> Self: ...
    def receive_data(self, data: bytes) -> list[Command]:
        """The commands that `data` completes."""
    def hold(self, data: bytes) -> None:
        """Keeps `data` for a later `receive_data`."""

@final
class Templates:
    """`parse` with a cache. `layouts` are the commands' names, each with its `CommandRow.layout`."""

    def __new__(
        cls, layouts: list[tuple[bytes, str]], parse: Callable[[list[bytes]], Command], publish: type, limits: object
    ) -> Templates: ...
    def __call__(self, args: Sequence[bytes]) -> Command: ...

class RespEncoder:
    """`types` are the classes of replies. `database_prefix`: how the prefix of a stored key begins, and its length."""

    def __new__(
        cls, is_resp3: bool, types: Sequence[type], null_array: object, database_prefix: tuple[bytes, int]
    ) -> Self: ...
    def encode(self, reply: Reply) -> bytes:
        """Raises TypeError for what is no reply, and ValueError for an entry whose fields are damaged."""
    def encode_within(self, reply: Reply, bytes_max: int) -> bytes | None:
        """Like `encode`, but gives up and returns None as soon as the output would exceed `bytes_max`."""
    def deliver(
        self, space: str, channel: bytes, pattern: bytes | None, first: MessageId, payloads: Sequence[bytes]
    ) -> bytes: ...

_Value = TypeVar("_Value")

class _Container:
    """Ranges are half open and clipped, and never negative. See native/src/collections.rs."""

    def __len__(self) -> int: ...
    @property
    def encoding(self) -> str:
        """Redis' name for it."""
    @property
    def size(self) -> int:
        """The bytes of all strings and scores."""
    @property
    def memory(self) -> int: ...
    @property
    def digest(self) -> int:
        """A checksum of the elements, whatever their order."""
    def frozen(self) -> Self: ...
    def remove_slice(self, start: int, stop: int) -> None:
        """Its time grows with what it removes or with what it keeps, whichever is less."""
    def measure(self, start: int, stop: int, bytes_max: int) -> tuple[int, int]:
        """The length and size of a range, up to and including the element that reaches `bytes_max`."""

@final
class Table(_Container, Generic[_Value]):
    """`kind` is "hash", "set" (with empty values) or "zset" (with scores). Only the last has the `rank` methods."""

    def __new__(cls, kind: str, encoding: str | None = None, /) -> Self: ...
    def __contains__(self, name: bytes, /) -> bool: ...
    def get(self, name: bytes) -> _Value | None: ...
    def value_size(self, name: bytes) -> int: ...
    def set(self, name: bytes, value: _Value) -> _Value | None:
        """Returns the old value."""
    def update(self, flat: tuple[bytes | _Value, ...]) -> int:
        """Sets alternating names and values. Returns how many names are new."""
    def add(self, names: tuple[bytes, ...]) -> int: ...
    def remove(self, names: tuple[bytes, ...]) -> int: ...
    def rank(self, name: bytes) -> int | None: ...
    def rank_of_score(self, score: float, after: bool) -> int:
        """How many elements have a lower score, or with `after` no higher one."""
    def rank_of_name(self, name: bytes, after: bool) -> int:
        """The same by name, if all scores are equal."""
    def names(self, start: int, stop: int) -> list[bytes]: ...
    def values(self, start: int, stop: int) -> list[_Value]: ...
    def pairs(self, start: int, stop: int) -> list[tuple[bytes, _Value]]: ...
    def flat(self, start: int, stop: int) -> list[bytes | _Value]: ...
    def scan(self, cursor: int, count: int, bytes_max: int) -> tuple[int, list[tuple[bytes, _Value]]]:
        """The next cursor, or 0, and a page. A packed table is one page."""

@final
class Deque(_Container):
    def push(self, values: tuple[bytes, ...], left: bool) -> int:
        """Returns the new length."""
    def pop(self, count: int, left: bool) -> list[bytes]: ...
    def get(self, index: int) -> bytes: ...
    def set(self, index: int, value: bytes) -> None: ...
    def insert(self, index: int, value: bytes) -> None: ...
    def find(self, value: bytes, from_right: bool, skip: int, count: int, maxlen: int) -> list[int]:
        """The indexes of `count` matches after the first `skip`, among `maxlen` elements. 0 is no limit."""
    def remove(self, value: bytes, count: int) -> int:
        """As LREM."""
    def values(self, start: int, stop: int) -> list[bytes]: ...

class GlobBase:
    def __new__(cls, pattern: bytes) -> Self: ...
    def matches(self, name: bytes) -> bool: ...
    def cost_us(self, size: int) -> int:
        """An upper estimate of `matches` for a name of this size."""
    def example(self, liked: bytes, filler: bytes) -> bytes:
        """A name that matches, if any does. A class gives the first of `liked` that it has, and a star `filler`."""

@final
class GlobIndex(Generic[_Value]):
    """A value for each pattern. Until one comes or goes, it keeps its answers for up to twice `cached_max` names."""

    def __new__(cls, items: Iterable[tuple[bytes, _Value]] = (), cached_max: int = 0) -> Self: ...
    def add(self, pattern: bytes, value: _Value) -> None:
        """A pattern that is there already keeps its value."""
    def remove(self, pattern: bytes) -> None: ...
    def matching(self, name: bytes) -> tuple[_Value, ...]:
        """The values of the patterns that match, in the order in which they were added."""
    def take_tried(self) -> int:
        """How many patterns were tried since the last call. A long name counts by its bytes."""
    def __len__(self) -> int: ...

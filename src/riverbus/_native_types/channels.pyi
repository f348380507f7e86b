"""Types of native/src/channel/."""

from collections.abc import Callable, Iterable, Sequence
from typing import TypeAlias, final

from riverbus._native import Archive, Run
from riverbus.commands import Trim, XAdd
from riverbus.core.state.channels.windows import Window
from riverbus.core.state.keys.base import BaseKeyspace
from riverbus.core.state.keys.key import Key, StreamKey
from riverbus.messages import EntryRun, ErrorReply, Message, MessageId

CHANNEL_COST: int
CHUNK_FRAMING_BYTES: int  # a header and a trailer
CHUNK_COST: int

_Id: TypeAlias = tuple[int, int]
_Open: TypeAlias = Callable[[BaseKeyspace, bytes, Channel | None, int, int, int], tuple[Channel, _Id] | ErrorReply]

@final
class Head:
    """The dropped part of the oldest chunk: all pieces before `offset`, and `skip` messages of the piece there."""

    offset: int
    skip: int
    count: int  # all dropped messages of this chunk
    bytes: int  # their payloads
    def __new__(cls, offset: int, skip: int, count: int, size: int, /) -> Head: ...

@final
class Channel:
    """See core/state/channels/channel.py. Methods raise ValueError if a piece does not fit into its chunk.

    Those that drop messages return the memory given back, and put freed chunks into `garbage`.
    """

    queued: int  # its key in the heap of `home`: never above `key()`, so that the channel comes up in time
    name: bytes
    rule: Window  # its limits apply; after a change of rules, the next append renews it
    home: Window | None  # the channel is in its heap; a stream leaves the heap when it comes to the top
    epoch: int  # number of the last snapshot that has the channel, or does not need it
    last_ms: int
    last_seq: int
    dropped_ms: int
    dropped_seq: int
    length: int
    retained_bytes: int
    added: int  # messages ever appended; a new stream counts anew
    tail: bytes
    tail_count: int
    tail_bytes: int
    chunks: list[bytes | None] | None
    base: int
    head: Head | None
    is_explicit: bool  # a stream
    stream: StreamKey | None  # a stream's key
    is_on_disk: bool  # then `memory` is 0, and all about chunks is local, and covers only the newest messages
    wipes: int | None  # of a disk channel: if the store has more, its messages are hidden
    def __new__(
        cls, queued: int, name: bytes, rule: Window, home: Window | None, epoch: int, last: tuple[int, int]
    ) -> Channel:
        """An empty channel whose messages up to `last` are dropped."""
    def __lt__(self, other: Channel, /) -> bool:
        """By `queued`, then by name: the order of the heaps in store.py."""
    @property
    def first_id(self) -> MessageId:
        """The id of the oldest message; 0-0 if there is none."""
    @property
    def last_id(self) -> MessageId: ...
    @property
    def dropped_id(self) -> MessageId:
        """The id of the newest message that was dropped; 0-0 if none ever was."""
    @property
    def has_chunks(self) -> bool: ...
    def key(self) -> int:
        """The time of the newest message of the oldest chunk, which is dropped first."""
    def oldest(self) -> tuple[tuple[int, int], int, int]:
        """The last id, the number and the bytes of the retained messages of the oldest chunk, or of a lone tail."""
    def memory(self) -> int:
        """Bytes held, including the bookkeeping. The time that this takes grows with the number of chunks."""
    def is_sound(self) -> bool:
        """Do the pieces of each chunk agree with its sums?"""
    def append(self, first: tuple[int, int], kind: int, count: int, body_bytes: int, packed: bytes, /) -> int:
        """Adds messages with consecutive ids, given as u32 lengths and bodies. Returns the memory taken."""
    def drop_messages(self, count: int, garbage: list[bytes | None]) -> int:
        """Drops the `count` oldest messages."""
    def count_below(self, id_: tuple[int, int], /) -> int: ...
    def count_to_trim(self, how: Trim, node_base: int, derives_nodes: bool) -> int:
        """Nodes are counted after `node_base` added entries. Unless derived, their size is `how.node_entries`."""
    def drop_bytes(self, excess: int, garbage: list[bytes | None]) -> int:
        """Drops the oldest messages until `excess` bytes or more are gone."""
    def drop_older(self, cut_ms: int, garbage: list[bytes | None], chunks_max: int) -> int:
        """Drops messages of cut_ms and before, at most `chunks_max` whole chunks."""
    def drop_chunk(self, garbage: list[bytes | None]) -> int:
        """Drops the rest of the oldest chunk, or a lone tail."""
    def drop_all(self, garbage: list[bytes | None]) -> int: ...
    def stored(self) -> int:
        """What it counts against `limits.stored`."""
    def disk_cost(self) -> int:
        """What it would count as a disk channel."""
    def resident_memory(self) -> int: ...
    def set_archive(self, archive: Archive | None) -> None: ...
    def take_messages(self, source: Channel) -> None:
        """Moves all messages here. This channel must be empty, and of the same class."""
    def frozen(self) -> Channel:
        """A copy for a snapshot, without `stream`. It shares the chunks, which never change."""

@final
class Excerpt:
    """The oldest messages above an id, within both bounds. The first one may have more than `bytes_max`."""

    bytes: int  # of their payloads
    last_id: MessageId
    def __new__(cls, channel: Channel, after: MessageId, count_max: int, bytes_max: int) -> Excerpt: ...
    def is_last_in(self, channel: Channel) -> bool:
        """Does the channel have no message behind these?"""
    def __len__(self) -> int: ...
    def ids(self) -> list[MessageId]: ...
    def effect(self) -> tuple[int, ...]:
        """For the running hash: of how many pieces it has messages; then ms, seq and count of those of each."""
    def runs(self, make: type[EntryRun], /) -> tuple[EntryRun, ...]:
        """Copies of the messages, in as few runs as their ids and kinds allow."""

class Retention:
    """The part of a `Window` that an append obeys."""

    count: int
    bytes: int
    is_retired: bool
    def is_overrun(self, count: int, size: int, /) -> bool:
        """Would an append trim a disk channel that has so much?"""

@final
class Cut:
    """Counts what was dropped, by the reason, and what was refused. Not part of the replicated state."""

    count: int
    age: int
    bytes: int
    memory: int
    memory_ms: int  # time of the newest message that was dropped for lack of memory
    disk: int  # near `limits.stored`
    disk_ms: int
    refused: int  # writes to keys and streams, for which not even history could make room

@final
class Owners:
    """Finds the owner of a channel or key by the longest prefix of its name, in whichever database it is."""

    def __new__(cls, prefixes: Sequence[tuple[bytes, int]]) -> Owners:
        """Takes each prefix with the number of its owner."""
    def find(self, name: bytes, /) -> int:
        """Returns the owner's number, or 0 if no prefix matches."""

@final
class Account:
    """A copy of one tenant's counts, in bytes."""

    @property
    def number(self) -> int: ...
    @property
    def cap(self) -> int:
        """The most that the tenant may store, or 0."""
    @property
    def history(self) -> int: ...
    @property
    def streams(self) -> int: ...
    @property
    def keys(self) -> int: ...
    @property
    def memory(self) -> int:
        """The sum of `history`, `streams` and `keys`."""
    @property
    def disk_history(self) -> int: ...
    @property
    def disk_streams(self) -> int: ...
    @property
    def disk(self) -> int: ...
    @property
    def untrimmable(self) -> int:
        """The keys, and the streams in memory and on disk."""

class Ledger:
    """The base of `Accounts`. A `ChannelStore` counts each tenant's bytes in it."""

    cursor: int  # the names in the partitions from this one on still belong to their previous owners
    has_caps: bool
    def assign(self, owners: Owners, previous: Owners, caps: Sequence[int], /) -> None:
        """Sets the owners of names. `caps` has an item for each number that either of them returns."""
    def number_of(self, name: bytes, on_disk: bool = False, /) -> int:
        """Returns the number of the account to which the name's memory, or its disk space, is charged."""
    def account_of(self, name: bytes, on_disk: bool = False, /) -> Account: ...
    def changes_owner(self, name: bytes, /) -> bool: ...
    def accounts(self) -> list[Account]: ...
    def largest_with_history(self) -> Account | None:
        """Of the accounts that have history in memory, returns the one with the most memory."""
    def first_over_cap(self) -> Account | None:
        """Returns an account whose history in memory does not fit its cap beside what is untrimmable."""
    def clear_keys(self) -> None: ...
    def set_disk(self, figures: Sequence[tuple[int, int]], /) -> None:
        """Sets `disk_history` and `disk_streams` of the first accounts, and clears them in the others."""

class ChannelStore:
    """The base of `Store`. Its methods keep the counters exact."""

    def get(self, name: bytes) -> Channel | None:
        """Calls `load` for a name that may be a disk channel, and is not resident."""
    def find_key(self, name: bytes, partitions: list[dict[bytes, Key]], cataloged: int, /) -> Key | None:
        """The key in its partition, or else in the catalog, which has `cataloged` keys. It may have expired."""
    def cataloged_key(self, name: bytes, /) -> StreamKey | None:
        """The key that the catalog stores with one of the name's logs, unless FLUSHALL has deleted it."""
    def survey(self, names: Iterable[bytes]) -> tuple[list[bytes], dict[bytes, Channel]]:
        """The names that `get` would load, and the resident channels that have cold messages."""
    def copy_newest(self, source: Channel, target: Channel, count: int, size: int, /) -> None:
        """Fills an empty channel with the newest messages of another one, within both bounds."""
    def unload(self, channel: Channel) -> None:
        """Frees resident messages that are flushed."""
    def take_released(self) -> list[int]:
        """The numbers of the disk channels that have become empty."""
    def append(self, run: Run, time_ms: int, opener: _Open, space: BaseKeyspace, /) -> MessageId | ErrorReply:
        """Assigns ids, appends and trims. First calls `opener` for a stream, or a channel that needs `Store.open`."""
    def append_entry(self, key: bytes, channel: Channel, body: bytes, time_ms: int, floor: tuple[int, int]) -> bytes:
        """Appends to a stream. Returns the id: the lowest from `time_ms` on that is above the last one and `floor`."""
    def is_ready(self, channel: Channel, key_epoch: int, floor: _Id, count: int, memory: int, /) -> bool:
        """True if the stream has entries, room and `count` more ids, and no snapshot needs a copy of it or its key."""
    def trim(self, channel: Channel, added: int, added_bytes: int) -> None:
        """Drops what exceeds the channel's rule, but only a bounded amount more than was added."""
    def expire(self, channel: Channel, cut_ms: int, chunks_max: int = ...) -> None:
        """Drops the messages of `cut_ms` and before."""
    def drop_messages(self, channel: Channel, count: int) -> int: ...
    def drop_chunk(self, channel: Channel) -> int: ...
    def discard(self, channel: Channel) -> int:
        """Drops all messages of a channel that stays."""
    def delete(self, channel: Channel, ids: Sequence[_Id]) -> list[_Id]:
        """Returns the ids that existed, in order."""
    def charge(self, memory: int) -> None:
        """Counts that the keyspace holds so much more memory, or less."""
    def charge_keys(self, name: bytes, memory: int, /) -> None:
        """Like `charge`, for the memory of a key, which also counts for its tenant."""
    def hold(self, channel: Channel, size: int, /) -> None:
        """Counts so much more memory of a channel, or disk space if it is on disk, for the shard and its tenant."""
    def fits(self, name: bytes, memory: int, /) -> bool:
        """True if the memory fits into `room`, and the name's tenant is known to have no cap."""
    @property
    def room(self) -> int:
        """The memory that keys and streams may still take. It is negative if they have too much."""

    partitions: list[dict[bytes, Channel]]  # by the name's CRC-32
    is_midway: bool  # while it is set, `get` and `find_key` first call `refuse_lookup`
    resident: list[dict[bytes, Channel | None]] | None  # disk channels, by `catalog_partition`
    garbage: list[bytes | None]  # dropped, but not freed yet
    cut: Cut
    ledger: Ledger
    operation: int  # the index of the one that is being applied
    applies_rules: bool  # False: an append drops nothing
    epoch: int  # number of the latest snapshot
    messages: int
    bytes: int
    memory_bytes: int
    explicit_bytes: int  # the part of memory_bytes that keys and streams hold, which are never dropped
    key_bytes: int  # the part of explicit_bytes that the keys hold
    memory_max: int
    flushes: int  # how many times FLUSHALL has run
    may_have_apart: bool  # False: no rule and no stream is apart, which saves lookups
    dropped: int  # messages that were ever dropped
    stored_bytes: int  # what disk channels count, in place of memory
    cuttable_bytes: int  # the part of stored_bytes that belongs to no stream
    stored_max: int  # 0: nothing is kept on disk
    disk_messages: int  # a part of `messages`
    disk_bytes: int
    wipes: int  # how many times the messages of all channels were hidden
    absent: int  # disk channels that are not resident. This and the next three are not replicated
    resident_bytes: int
    unflushed_bytes: int  # memory that was appended to disk channels since the last flush began
    unflushed_holes: int  # flushed messages that were deleted since then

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

def node_entries(channel: Channel | None, most: int) -> int:
    """Returns how many entries would be one node of a Redis stream: `most` for an empty one."""

def check_trim(trim: Trim) -> None:
    """Raises ValueError unless it has either a length or an id."""

def check_xadd(command: XAdd) -> None:
    """Raises ValueError for such a trim, or for a damaged body."""

def most_fields(bodies: tuple[bytes, ...]) -> int:
    """The highest `field_count` of these bodies of XADD. Raises ValueError where `decode_fields` would."""

"""Types of native/src/pending.rs and ids.rs: a consumer group's pending entries, and lists of ids."""

from collections.abc import Iterator, Sequence
from typing import final, overload

from riverbus._native import Excerpt
from riverbus.messages import MessageId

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

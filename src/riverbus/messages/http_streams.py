"""What a read of a stream over HTTP finds. The answer to `ReadStream` of core/ports/queries.py, which may cross a feed.

An offset is the id of the last entry that was read. Where another stream of the name may have that id too, the offset
also has the mark of its stream (`Marking`).
"""

from __future__ import annotations

from typing import Annotated, Final, Literal, NamedTuple, TypeAlias

from msgspec import Meta, Struct

from riverbus.limits import LEASE_RELEASES_MAX, LEASE_WAIT_MS_MAX, WRITER_ID_BYTES_MAX
from riverbus.messages import ID_MAX, ID_MIN, MessageId

JSON: Final = b"application/json"  # the content type of a stream that no PUT has created
OLDEST: Final = "oldest"  # the protocol's offset -1
NOW: Final = "now"  # the tail: a read from there gives only the facts
NO_MARK: Final = 0

End: TypeAlias = Literal["", "complete", "stopped", "failed", "cancelled", "abandoned"]  # of a writer's attempt
FAILURES: Final[tuple[End, ...]] = ("failed", "cancelled", "abandoned")
OWN_ENDS: Final[tuple[End, ...]] = ("complete", "failed", "cancelled")  # a webhook gets these only if it names them
END_HOOKS: Final = {end: f"stream_{end}" for end in ("abandoned", "stopped", *OWN_ENDS)}  # the events of webhooks


class Last(Struct, frozen=True, tag="last", gc=False):
    """A read that begins with the newest `count` entries."""

    count: Annotated[int, Meta(ge=0)]


class AtEntry(Struct, frozen=True, tag="entry", gc=False):
    """A read that begins with or after an id that XADD returned. Unlike an offset, that never has a mark."""

    id: MessageId
    is_included: bool


Start: TypeAlias = MessageId | Literal["oldest", "now"] | Last | AtEntry


class Marking(Struct, frozen=True, array_like=True, gc=False):
    """Says which offsets of a stream carry its mark. A stream whose ids are all its own has no marking."""

    mark: int
    reused_until: MessageId = ID_MIN  # an earlier stream may have given the ids up to here, without a mark
    unique_until: MessageId = ID_MAX  # a later stream may give the ids above this, without a mark

    def mark_at(self, offset: MessageId) -> int:
        """Returns the mark that this offset is given with. 0-0 follows no message, so it needs none."""
        is_unique = self.reused_until < offset <= self.unique_until
        return NO_MARK if is_unique or offset == ID_MIN else self.mark


class StreamFacts(Struct, frozen=True, array_like=True, gc=False):
    incarnation: int  # differs from that of every later stream of this name
    content_type: bytes  # as its creator wrote it
    floor: MessageId  # the offset before the oldest entry
    tail: MessageId  # the offset behind the newest entry
    is_closed: bool = False
    ttl_s: int | None = None  # a sliding TTL
    expire_ms: int | None = None  # when the key expires. Without `ttl_s`, this is its absolute expiry
    marking: Marking | None = None
    attempt: int = 0  # 0 if it has had no writer
    end: End = ""  # of a closed stream that has had a writer

    def is_foreign(self, offset: Start, mark: int) -> bool:
        """True if an offset has the mark of another stream, or has none and may be an earlier stream's."""
        if self.marking is None or not isinstance(offset, tuple):
            return mark != NO_MARK
        if mark == NO_MARK:
            return ID_MIN < offset <= self.marking.reused_until
        return mark != self.marking.mark

    def needs_renewal(self, now_ms: int) -> bool:
        """Must a reader submit the verb "renew"? That is so once an eighth of the TTL has passed."""
        return self.ttl_s is not None and self.expire_ms is not None and self.expire_ms < now_ms + 1000 * self.ttl_s


class StreamPage(Struct, frozen=True, array_like=True):
    """`status` is "other" for a key of another type, and "gone" for an offset that this stream can't go on from."""

    status: Literal["found", "gone", "absent", "other"]
    facts: StreamFacts | None = None  # if it is found or gone
    runs: list[tuple[int, MessageId, list[bytes]]] = []  # kind, first id and bodies; the ids are consecutive
    cursor: MessageId = ID_MIN  # the offset to go on from. The reader is up to date if this is the tail


class LeaseRequest(NamedTuple):
    """Renews a lease, and waits until one of its writers has lost its stream after the position `after`."""

    lease: Annotated[bytes, Meta(max_length=WRITER_ID_BYTES_MAX)]
    after: int = 0
    wait_ms: Annotated[int, Meta(ge=0, le=LEASE_WAIT_MS_MAX)] = 0
    released: Annotated[tuple[bytes, ...], Meta(max_length=LEASE_RELEASES_MAX)] = ()  # writers that were given up


class LeaseNews(NamedTuple):
    position: int  # an index of the shard's log
    writers: list[bytes]  # that hold their streams there

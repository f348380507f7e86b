"""What a read of a stream over HTTP finds. The answer to `ReadStream` of core/ports/queries.py, which may cross a feed.

An offset is the id of the last entry that was read.
"""

from __future__ import annotations

from typing import Final, Literal, TypeAlias

from msgspec import Struct

from riverbus.messages import ID_MIN, MessageId

JSON: Final = b"application/json"  # the content type of a stream that no PUT has created
OLDEST: Final = "oldest"  # the protocol's offset -1
NOW: Final = "now"  # the tail: a read from there gives only the facts
Start: TypeAlias = MessageId | Literal["oldest", "now"]


class StreamFacts(Struct, frozen=True, array_like=True, gc=False):
    incarnation: int  # differs from that of every later stream of this name
    content_type: bytes  # as its creator wrote it
    floor: MessageId  # the offset before the oldest entry
    tail: MessageId  # the offset behind the newest entry
    is_closed: bool = False
    ttl_s: int | None = None  # a sliding TTL
    expire_ms: int | None = None  # when the key expires. Without `ttl_s`, this is its absolute expiry

    def needs_renewal(self, now_ms: int) -> bool:
        """Must a reader submit the verb "renew"? That is so once an eighth of the TTL has passed."""
        return self.ttl_s is not None and self.expire_ms is not None and self.expire_ms < now_ms + 1000 * self.ttl_s


class StreamPage(Struct, frozen=True, array_like=True):
    """`status` is "other" for a key of another type, and "gone" for an offset that this stream can't go on from."""

    status: Literal["found", "gone", "absent", "other"]
    facts: StreamFacts | None = None  # if it is found or gone
    runs: list[tuple[int, MessageId, list[bytes]]] = []  # kind, first id and bodies; the ids are consecutive
    cursor: MessageId = ID_MIN  # the offset to go on from. The reader is up to date if this is the tail

"""The types of the fields of replicated commands. msgspec checks their bounds wherever it decodes a log entry."""

from __future__ import annotations

from typing import TYPE_CHECKING, Annotated, Literal

from msgspec import Meta

from riverbus.limits import (
    CHANNEL_BYTES_MAX,
    FIELDS_BYTES_MAX,
    PATTERN_BYTES_MAX,
    REPEATED_PICKS_MAX,
    SOURCE_KEYS_MAX,
    STORED_PREFIX_BYTES,
)

I64_MIN, I64_MAX = -(2**63), 2**63 - 1
STORED_NAME_BYTES_MAX = CHANNEL_BYTES_MAX + STORED_PREFIX_BYTES
NOT_EMPTY = Meta(min_length=1)

Count = Annotated[int, Meta(ge=0, le=I64_MAX)]
I64 = Annotated[int, Meta(le=I64_MAX)]  # msgpack has nothing below -2**63
U64 = Annotated[int, Meta(ge=0)]
Name = Annotated[bytes, Meta(max_length=STORED_NAME_BYTES_MAX)]
Pattern = Annotated[bytes, Meta(max_length=PATTERN_BYTES_MAX)]
Value = Annotated[bytes, Meta(max_length=FIELDS_BYTES_MAX)]  # parsers and levels have lower limits
Payloads = Annotated[list[Value], NOT_EMPTY]
Elements = Annotated[tuple[Value, ...], NOT_EMPTY]
Picks = Annotated[int, Meta(ge=-REPEATED_PICKS_MAX, le=I64_MAX)]  # how many random elements; negative: with repeats
Sources = Annotated[tuple[Name, ...], Meta(min_length=1, max_length=SOURCE_KEYS_MAX)]
Stored = Annotated[tuple[Name, ...], Meta(min_length=2, max_length=1 + SOURCE_KEYS_MAX)]  # a destination, and sources
Word = Annotated[str, Meta(max_length=64)]

if TYPE_CHECKING:  # parsers build these from a client's text
    Aggregate = str
    BitOperation = str
    Condition = str
    Durability = str
    End = str
    FieldVerb = str
    NackMode = str
    ObjectFact = str
    Overflow = str
    References = str
    ReplyStyle = str
    SetOperation = str
    Space = str
else:
    Aggregate = Literal["sum", "min", "max"]
    BitOperation = Literal["and", "or", "xor", "not"]
    Condition = Literal["", "nx", "xx", "gt", "lt", "xxgt", "xxlt"]
    Durability = Literal["quorum", "memory", "none"]
    End = Literal["left", "right", "min", "max"]
    FieldVerb = Literal["get", "set", "incrby"]
    NackMode = Literal["silent", "fail", "fatal"]
    ObjectFact = Literal["encoding", "refcount", "idletime", "freq"]
    Overflow = Literal["wrap", "sat", "fail"]
    References = Literal["keepref", "delref", "acked"]
    ReplyStyle = Literal["receivers", "id"]
    SetOperation = Literal["union", "inter", "diff"]
    Space = Literal["channel", "pattern", "shard"]

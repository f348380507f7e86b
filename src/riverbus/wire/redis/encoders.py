"""Replies and deliveries as bytes, in RESP2 and RESP3 (`ReplyEncoder` in core/ports.py).

RESP2 has no maps, doubles, booleans, sets and pushes, so each protocol has a class. Sessions whose encoders have the
same `key` share the bytes of a delivery: `deliver` runs once for a run of messages, not once for each subscriber.

docs/reference/protocol-extensions.md describes what subscribers get. A gap is an ordinary message on the channel
`__riverbus__:gap`, so a library that knows nothing of Riverbus shows it like any other. BUS.SUBSCRIBE has pushes of its
own.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from operator import attrgetter
from typing import Any

from riverbus._native import resp_entries, resp_ids, resp_messages
from riverbus.commands import Pairs, plain_name
from riverbus.limits import KIB
from riverbus.messages import (
    NULL_ARRAY,
    XADD,
    Constant,
    Encoded,
    EncodedArray,
    Entries,
    EntryRun,
    ErrorReply,
    Members,
    MessageId,
    Push,
    Repeated,
    Reply,
    RunIds,
    Several,
    Status,
    Verbatim,
)
from riverbus.wire.redis.parsing import GAP_CHANNEL, INT64_MAX

_INTEGERS = [b":%d\r\n" % value for value in range(KIB)]  # the replies of PUBLISH
_ENTRY = b"*2\r\n$%d\r\n%b\r\n*2\r\n$%d\r\n%b\r\n$%d\r\n%b\r\n"
_KINDS = {"channel": b"3\r\n$7\r\nmessage", "pattern": b"4\r\n$8\r\npmessage", "shard": b"3\r\n$8\r\nsmessage"}
_bodies_of = attrgetter("bodies")

Write = Callable[[bytes], None]


def _is_plain_entry(item: Sequence[Reply]) -> bool:
    """Is it `[id, [name, value]]`, the entry of a published message?"""
    if len(item) != 2 or type(item[1]) is not list or len(item[1]) != 2:
        return False
    return type(item[0]) is type(item[1][0]) is type(item[1][1]) is bytes


def _bulk(data: bytes) -> bytes:
    return b"$%d\r\n%b\r\n" % (len(data), data)


def _text(text: str) -> bytes:
    """Bytes of a client's argument that an error repeats stand in the text as surrogates."""
    return text.encode("utf-8", "surrogateescape")


class Resp2Encoder:
    """RESP2: https://redis.io/docs/latest/develop/reference/protocol-spec/"""

    key = "resp2"
    _push_mark = b"*"
    _map_mark = b"*"
    _map_items = 2  # how much a pair adds to the count of a map
    _pair_mark = b"*2\r\n"  # in `Pairs`
    _set_mark = b"*"
    _null = b"$-1\r\n"
    _null_array = b"*-1\r\n"

    def __init__(self) -> None:
        self._beginnings = {space: b"%b%b\r\n" % (self._push_mark, kind) for space, kind in _KINDS.items()}
        self._writers: dict[type, Callable[[Any, Write], None]] = {
            int: self._integer,
            bytes: lambda value, write: write(_bulk(value)),
            str: lambda value, write: write(_bulk(_text(value))),
            bool: self._boolean,
            float: self._double,
            type(None): lambda value, write: write(self._null),
            Status: lambda value, write: write(b"+%b\r\n" % _text(value.text)),
            ErrorReply: lambda value, write: write(b"-%b\r\n" % _text(value.text)),
            MessageId: lambda value, write: write(_bulk(value.to_bytes())),
            Repeated: lambda value, write: write(b":%d\r\n" % value.value * value.times),
            RunIds: lambda value, write: write(resp_ids(*value)),
            Several: lambda value, write: self._items(value.replies, write),
            Entries: _entries,
            EntryRun: _one_run,
            EncodedArray: _encoded,
            Encoded: lambda value, write: write(value.data),
            Constant: lambda value, write: write(self._constant(value)),
            Push: lambda value, write: self._sequence(self._push_mark, value.items, write),
            Verbatim: self._verbatim,
            list: lambda value, write: self._sequence(b"*", value, write),
            tuple: lambda value, write: self._sequence(b"*", value, write),
            dict: self._map,
            Pairs: self._pairs,
            Members: lambda value, write: self._sequence(self._set_mark, value.items, write),
            frozenset: lambda value, write: self._sequence(self._set_mark, sorted(value), write),
        }

    # --- replies ------------------------------------------------------------------------------------------------------

    def encode(self, reply: Reply) -> bytes:
        """The bytes of a reply tree. Raises TypeError if the reply is not one."""
        if type(reply) is int and 0 <= reply < len(_INTEGERS):
            return _INTEGERS[reply]
        if type(reply) is bytes:
            return b"$%d\r\n%b\r\n" % (len(reply), reply)
        if type(reply) is Constant:
            return self._constant(reply)
        chunks: list[bytes] = []
        self._write(reply, chunks.append)
        return b"".join(chunks)

    def _constant(self, value: Constant) -> bytes:
        encoded = value.encoded.get(self.key)
        if encoded is None:
            encoded = value.encoded[self.key] = self.encode(value.reply)
        return encoded

    def _write(self, reply: Reply, write: Write) -> None:
        writer = self._writers.get(type(reply))
        if writer is not None:
            writer(reply, write)
        elif reply is NULL_ARRAY:
            write(self._null_array)
        elif isinstance(reply, int):  # an IntEnum
            self._integer(reply, write)
        else:
            raise TypeError(f"{type(reply).__name__} is no reply")

    def _items(self, items: Sequence[Reply], write: Write) -> None:
        for item in items:
            if type(item) is bytes:  # nearly all, in history
                write(b"$%d\r\n%b\r\n" % (len(item), item))
            elif type(item) is tuple or type(item) is list:  # `_sequence`, found at once
                if _is_plain_entry(item):
                    id_, (name, value) = item
                    write(_ENTRY % (len(id_), id_, len(name), name, len(value), value))
                else:
                    write(b"*%d\r\n" % len(item))
                    self._items(item, write)
            else:
                self._write(item, write)

    def _sequence(self, mark: bytes, items: Sequence[Reply], write: Write) -> None:
        write(b"%b%d\r\n" % (mark, len(items)))
        self._items(items, write)

    def _map(self, value: dict[Reply, Reply], write: Write) -> None:
        write(b"%b%d\r\n" % (self._map_mark, len(value) * self._map_items))
        for key, item in value.items():
            self._write(key, write)
            self._write(item, write)

    def _pairs(self, value: Pairs, write: Write) -> None:
        """A key that was asked for twice stands there twice."""
        write(b"%b%d\r\n" % (self._map_mark, len(value.items)))
        for key, item in value.items:
            name = plain_name(key)
            write(b"%b$%d\r\n%b\r\n" % (self._pair_mark, len(name), name))
            self._write(item, write)

    def _integer(self, value: int, write: Write) -> None:
        """A count of 64 bits that a client began near the end (XSETID ENTRIESADDED) is signed, as in Redis."""
        write(b":%d\r\n" % (value if value <= INT64_MAX else value - 2**64))

    def _boolean(self, value: bool, write: Write) -> None:
        write(b":1\r\n" if value else b":0\r\n")

    def _double(self, value: float, write: Write) -> None:
        write(_bulk(_double_text(value)))

    def _verbatim(self, value: Verbatim, write: Write) -> None:
        write(_bulk(_text(value.text)))

    # --- deliveries ---------------------------------------------------------------------------------------------------

    def deliver(
        self, space: str, channel: bytes, pattern: bytes | None, first: MessageId, payloads: Sequence[bytes]
    ) -> bytes:
        """Consecutive messages as one subscription of `space` gets them; see `ReplyEncoder`."""
        if space == "bus":
            if len(payloads) == 1:
                return self.encode(Push((b"bus.message", channel, first, payloads[0])))
            return b"".join(self._bus_messages(channel, first, payloads))
        return resp_messages(self._beginnings[space], pattern, channel, payloads)

    def gap(self, space: str, channel: bytes, pattern: bytes | None, after: MessageId, until: MessageId) -> bytes:
        """Some of the messages in (after, until] are gone for ever."""
        if space == "bus":
            return self.encode(Push((b"bus.gap", channel, after, until)))
        payload = b"%b %b %b" % (channel, after.to_bytes(), until.to_bytes())
        return resp_messages(self._beginnings[space], pattern, GAP_CHANNEL, (payload,))

    def _bus_messages(self, channel: bytes, first: MessageId, payloads: Sequence[bytes]) -> list[bytes]:
        digits = len(b"%d" % first.seq)
        of_equal_digits = 10**digits - first.seq  # so many ids have the same length
        head = b"%b4\r\n$11\r\nbus.message\r\n%b$%d\r\n" % (
            self._push_mark, _bulk(channel), len(b"%d-" % first.ms) + digits
        )  # fmt: skip
        template = head.replace(b"%", b"%%") + b"%d-%%d\r\n$%%d\r\n%%b\r\n" % first.ms
        messages = [
            template % (seq, len(payload), payload) for seq, payload in enumerate(payloads[:of_equal_digits], first.seq)
        ]
        if len(payloads) > of_equal_digits:
            messages += self._bus_messages(channel, first.plus(of_equal_digits), payloads[of_equal_digits:])
        return messages


class Resp3Encoder(Resp2Encoder):
    """RESP3: https://github.com/redis/redis-specifications/blob/master/protocol/RESP3.md"""

    key = "resp3"
    _push_mark = b">"
    _map_mark = b"%"
    _map_items = 1
    _pair_mark = b""
    _set_mark = b"~"
    _null = b"_\r\n"
    _null_array = b"_\r\n"

    def _boolean(self, value: bool, write: Write) -> None:
        write(b"#t\r\n" if value else b"#f\r\n")

    def _double(self, value: float, write: Write) -> None:
        write(b",%b\r\n" % _double_text(value))

    def _verbatim(self, value: Verbatim, write: Write) -> None:
        text = _text(value.text)
        write(b"=%d\r\ntxt:%b\r\n" % (len(text) + 4, text))


# --- entries ----------------------------------------------------------------------------------------------------------


def _entries(entries: Entries, write: Write) -> None:
    write(b"*%d\r\n" % sum(map(len, map(_bodies_of, entries.runs))))
    for first, kind, bodies in entries.runs:
        write(resp_entries(first, kind == XADD, bodies))


def _one_run(run: EntryRun, write: Write) -> None:
    """Its entries alone, as a part of an array."""
    write(resp_entries(run.first, run.kind == XADD, run.bodies))


def _encoded(array: EncodedArray, write: Write) -> None:
    write(b"*%d\r\n" % array.length)
    for part in array.parts:
        write(part)


def _double_text(value: float) -> bytes:
    """A number as Redis writes it: the shortest digits that read back the same; a whole number without a point."""
    if value.is_integer() and abs(value) < 2**53:
        return b"%d" % value
    return repr(value).encode()  # inf, -inf and nan are spelled as RESP3 wants

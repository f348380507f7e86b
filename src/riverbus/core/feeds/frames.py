"""Gathers the records of one turn into a frame, at either end of a feed."""

from __future__ import annotations

from collections.abc import Callable

import msgspec

from riverbus.messages.feed import Answer, Record

_encoder = msgspec.msgpack.Encoder()
_ARRAY_32 = b"\xdd\0\0\0\0"  # msgpack's header, whose count is filled in last


class Frame:
    """A record is encoded when it is added, so `data` has the true size. `on_first` says that it is not empty."""

    __slots__ = ("_on_first", "count", "data")

    def __init__(self, on_first: Callable[[], object] | None = None) -> None:
        self._on_first = on_first
        self.data = bytearray(_ARRAY_32)
        self.count = 0

    def add(self, record: Record) -> None:
        self.data += _encoder.encode(record)
        self.count += 1
        if self.count == 1 and self._on_first is not None:
            self._on_first()

    def take(self) -> bytes:
        data, self.data = self.data, bytearray(_ARRAY_32)
        data[1:5], self.count = self.count.to_bytes(4), 0
        return bytes(data)


def answer_of(number: int, value: object, error: str = "") -> Answer:
    return Answer(number, msgspec.Raw(_encoder.encode(value)), error)

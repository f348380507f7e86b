"""Compresses and inflates WebSocket messages (permessage-deflate, RFC 7692, section 7.2).

Each message stands alone (extensions.py), so nothing here belongs to a connection. The sender decides for each message
whether it is compressed. So a message for which a turn has no time goes as it is, and no delivery waits.
"""

from __future__ import annotations

import zlib
from collections.abc import Callable, Sequence
from typing import TypeAlias

from riverbus import limits
from riverbus._native import Answer, Deflated, WebSocketReader, data_frame

Item: TypeAlias = str | bytes | Deflated | Answer  # what a reader makes of a client's bytes

_LEVEL = 3  # zlib's default of 6 saves a tenth more of JSON in twice the time, and takes five times as long at worst
_RAW = -zlib.MAX_WBITS  # no header and no checksum
_WINDOW_BYTES = 1 << zlib.MAX_WBITS
_FLUSH_END = b"\x00\x00\xff\xff"  # each message ends with this, and its sender leaves it out
# An empty final block follows it here. zlib reaches that block's end only if the message is not cut short.
_ENDING = _FLUSH_END + b"\x01" + _FLUSH_END
_INVALID, _TOO_LARGE = 1007, 1009  # close codes


class Deflater:
    """Makes the frames for all clients of a process that have agreed on compression.

    Fan-out asks once for all subscribers of a channel. Clients that read its history ask one by one, and so the recent
    frames are kept.
    """

    def __init__(self, call_next_turn: Callable[[Callable[[], None]], object]) -> None:
        self._call_next_turn = call_next_turn
        self._compressor = zlib.compressobj(_LEVEL, wbits=_RAW)
        self._turn_bytes = 0  # compressed in this turn
        self._recent: dict[bytes, bytes] = {}  # the frame of each text
        self._recent_bytes = 0

    def frame(self, text: bytes) -> bytes:
        """A whole text message in one frame, which is never longer than without compression."""
        if not limits.DEFLATE_BYTES_MIN <= len(text) <= limits.DEFLATE_BYTES_PER_TURN:
            return data_frame(text)
        if (frame := self._recent.get(text)) is not None:
            return frame
        if self._turn_bytes + len(text) > limits.DEFLATE_BYTES_PER_TURN:
            return data_frame(text)
        if not self._turn_bytes:
            self._call_next_turn(self._begin_turn)
        self._turn_bytes += len(text)
        payload = self.compress(text)
        frame = data_frame(payload, is_deflated=True) if len(payload) < len(text) else data_frame(text)
        self._keep(text, frame)
        return frame

    def compress(self, text: bytes) -> bytes:
        """A full flush makes the compressor forget the text, and is cheaper than a new compressor."""
        return (self._compressor.compress(text) + self._compressor.flush(zlib.Z_FULL_FLUSH))[: -len(_FLUSH_END)]

    def _begin_turn(self) -> None:
        self._turn_bytes = 0

    def _keep(self, text: bytes, frame: bytes) -> None:
        size = len(text) + len(frame)
        if self._recent_bytes + size > limits.DEFLATE_RECENT_BYTES:
            self._recent, self._recent_bytes = {}, 0
        self._recent[text] = frame
        self._recent_bytes += size


class _UnreadableError(Exception):
    """Its arguments are the code and the reason of the close."""


def inflated(items: Sequence[Item], reader: WebSocketReader) -> list[str | bytes | Answer]:
    """The reader's items with their messages inflated. One that can't be inflated ends them, and fails the reader."""
    found: list[str | bytes | Answer] = []
    try:
        for item in items:
            found.append(_message_of(item, reader.message_bytes_max) if isinstance(item, Deflated) else item)
    except _UnreadableError as error:
        found.append(reader.fail(*error.args))
    return found


def _message_of(deflated: Deflated, bytes_max: int) -> str | bytes:
    try:
        data = _inflate(deflated.payload, bytes_max)
        return data.decode() if deflated.is_text else data
    except zlib.error:
        raise _UnreadableError(_INVALID, "a compressed message is damaged") from None
    except UnicodeDecodeError:
        raise _UnreadableError(_INVALID, "a text must be UTF-8") from None


def _inflate(payload: bytes, bytes_max: int) -> bytes:
    """zlib stops at a final block, but in a message more blocks may follow one (section 7.2.1)."""
    data, rest = b"", payload + _ENDING
    for _ in range(limits.DEFLATE_FINAL_BLOCKS_MAX + 1):
        inflater = zlib.decompressobj(_RAW, data[-_WINDOW_BYTES:])
        data += inflater.decompress(rest, bytes_max + 1 - len(data))
        if len(data) > bytes_max:
            raise _UnreadableError(_TOO_LARGE, f"a message must have at most {bytes_max} bytes, got more")
        if not inflater.eof:
            raise _UnreadableError(_INVALID, "a compressed message is cut short")
        rest = inflater.unused_data
        if rest in (b"", _ENDING):  # some senders add no empty block to a final one
            return data
    rule = f"a compressed message must have at most {limits.DEFLATE_FINAL_BLOCKS_MAX} final blocks"
    raise _UnreadableError(_TOO_LARGE, f"{rule}: deflate it in one piece, or not at all")

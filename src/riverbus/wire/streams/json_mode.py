"""The messages of JSON streams (Durable Streams, section 9.1). They are checked and cut, and never rewritten.

So a number keeps its digits, and half an emoji (`"\\ud83d"`) stays for the reader to join with the next message.
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from itertools import accumulate

import msgspec

from riverbus import limits

_value = msgspec.json.Decoder(msgspec.Raw).decode
_items = msgspec.json.Decoder(list[msgspec.Raw]).decode
INVALID = (ValueError, msgspec.DecodeError)
# Short, ASCII, and without escapes: msgspec's own check is enough.
_is_simple = re.compile(rb"[^\\\x80-\xff]{0,%d}" % limits.STREAM_JSON_DEPTH_MAX).fullmatch
_OTHER_BYTES = bytes(set(range(256)) - set(b"[]{}"))
_STEPS = bytes.maketrans(b"[{]}", b"\x01\x01\xff\xff")  # as signed bytes: 1 and -1
_WHITESPACE = b" \t\r\n"
_TOO_DEEP = f"a message must nest at most {limits.STREAM_JSON_DEPTH_MAX} arrays and objects"


def split(text: bytes) -> Sequence[bytes | msgspec.Raw]:
    """The elements of an array, or any other value alone. Raises one of INVALID."""
    text = text.strip(_WHITESPACE)
    if text[:1] != b"[":
        check(text)
        return (text,)
    masked = text if _is_simple(text) else _masked(text, 1 + limits.STREAM_JSON_DEPTH_MAX)
    items = _items(masked)
    if masked == text:
        return items
    messages, end = [], 1
    for item in map(bytes, items):
        start = masked.index(item, end)
        messages.append(text[start : (end := start + len(item))])
    return messages


def check(text: bytes) -> None:
    """Raises one of INVALID unless it is exactly one value."""
    _value(text if _is_simple(text) else _masked(text, limits.STREAM_JSON_DEPTH_MAX))


def _masked(text: bytes, depth_max: int) -> bytes:
    """Checks what msgspec does not, and hides lone surrogates from it. All bytes keep their positions."""
    if not text.isascii():
        try:
            text.decode()
        except UnicodeDecodeError:
            raise ValueError("JSON must be in UTF-8") from None
    if text.count(b"[") + text.count(b"{") > depth_max and _depth(text) > depth_max:
        raise ValueError(_TOO_DEEP)
    return text.replace(b"\\ud", b"\\u0").replace(b"\\uD", b"\\u0") if b"\\u" in text else text


def _depth(text: bytes) -> int:
    """The parser's own limit depends on the caller's stack, so a writer and a reader could disagree about it."""
    outside_strings = b"".join(text.replace(b"\\\\", b"").replace(b'\\"', b"").split(b'"')[::2])
    return max(accumulate(memoryview(outside_strings.translate(_STEPS, _OTHER_BYTES)).cast("b")), default=0)

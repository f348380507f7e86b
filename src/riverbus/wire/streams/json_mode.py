"""The messages of JSON streams (PROTOCOL.md, section 9.1). They are checked and cut, and never rewritten.

So a number keeps its digits, and half an emoji (`"\\ud83d"`) stays for the reader to join with the next message.
"""

from __future__ import annotations

import re
from itertools import accumulate

import msgspec

from riverbus import limits

_value = msgspec.json.Decoder(msgspec.Raw).decode
_items = msgspec.json.Decoder(list[msgspec.Raw]).decode
_SURROGATE = re.compile(rb"\\u[dD]")
_OTHER_BYTES = bytes(set(range(256)) - set(b"[]{}"))
_STEPS = bytes.maketrans(b"[{]}", b"\x01\x01\xff\xff")  # as signed bytes: 1 and -1
_WHITESPACE = b" \t\r\n"
_TOO_DEEP = f"a message may nest {limits.STREAM_JSON_DEPTH_MAX} arrays and objects"


def split(text: bytes) -> list[bytes]:
    """The elements of an array, or any other value alone. Raises ValueError."""
    text = text.strip(_WHITESPACE)
    if text[:1] != b"[":
        check(text)
        return [text]
    masked = _masked(text, 1 + limits.STREAM_JSON_DEPTH_MAX)
    if len(items := _items(masked)) > limits.STREAM_MESSAGES_MAX:
        raise OverflowError(f"a request may have {limits.STREAM_MESSAGES_MAX} messages")
    if masked is text:
        return list(map(bytes, items))
    messages, end = [], 1
    for item in map(bytes, items):
        start = masked.index(item, end)
        messages.append(text[start : (end := start + len(item))])
    return messages


def check(text: bytes) -> None:
    """Raises ValueError unless it is exactly one value."""
    if text.isascii() and len(text) <= limits.STREAM_JSON_DEPTH_MAX and b"\\u" not in text:
        _value(text)
    else:
        _value(_masked(text, limits.STREAM_JSON_DEPTH_MAX))


def _masked(text: bytes, depth_max: int) -> bytes:
    """Checks what msgspec does not, and hides lone surrogates from it. All bytes keep their positions."""
    if not text.isascii():
        try:
            text.decode()
        except UnicodeDecodeError:
            raise ValueError("it is not UTF-8") from None
    if text.count(b"[") + text.count(b"{") > depth_max and _depth(text) > depth_max:
        raise ValueError(_TOO_DEEP)
    return _SURROGATE.sub(rb"\\u0", text)


def _depth(text: bytes) -> int:
    """The parser's own limit depends on the caller's stack, so a writer and a reader could disagree about it."""
    outside_strings = b"".join(text.replace(b"\\\\", b"").replace(b'\\"', b"").split(b'"')[::2])
    return max(accumulate(memoryview(outside_strings.translate(_STEPS, _OTHER_BYTES)).cast("b")), default=0)

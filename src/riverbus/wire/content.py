"""Finds the HTTP bodies that are declared in an encoding which the bus does not decode. They get 415 (RFC 9110).

Stored as it came, such a body would reach its readers without that declaration. Header names are in lower case.
"""

from __future__ import annotations

import re
from collections.abc import Mapping

_UTF_8 = (b"utf-8", b"utf8")
_NO_CODING = frozenset((b"", b"identity", *_UTF_8))  # some clients name their charset in Content-Encoding
_CHARSET = re.compile(rb""";\s*charset\s*=\s*["']?([^\s;"']+)""")
_EXTENDS_ASCII = re.compile(rb"(us-)?ascii|iso[-_]?8859[-_]\d+|latin-?\d|(windows-|cp)125\d")


def unread_encoding(headers: Mapping[bytes, bytes], body: bytes | bytearray) -> str | None:
    """Returns why a body can't be read as UTF-8 text, by its headers, or None."""
    return unread_coding(headers) or unread_charset(headers.get(b"content-type", b""), body)


def unread_coding(headers: Mapping[bytes, bytes]) -> str | None:
    """Returns why the Content-Encoding is refused, or None."""
    codings = headers.get(b"content-encoding", b"").lower().split(b",")
    if _NO_CODING.issuperset(map(bytes.strip, codings)):
        return None
    return "the body must be sent uncompressed, without a Content-Encoding"


def unread_charset(content_type: bytes, body: bytes | bytearray) -> str | None:
    """Returns why the charset is refused, or None. Java's clients declare ISO-8859-1 for text that is only ASCII."""
    declared = _CHARSET.search(content_type.lower())
    if declared is None or declared[1] in _UTF_8:
        return None
    is_same_in_utf_8 = _EXTENDS_ASCII.fullmatch(declared[1]) is not None and body.isascii()
    return None if is_same_in_utf_8 else "text must be sent in UTF-8, and Content-Type must name no other charset"

"""Splits the standard input of `riverbus pub` into messages, at LF or CRLF.

A line may be binary, so lines are not decoded. Text in UTF-16, and text whose lines end in CR, would therefore pass as
garbled or joined messages. Both are rejected instead of converted, because a conversion could corrupt binary lines.
"""

from __future__ import annotations

import re
from codecs import BOM_UTF8, BOM_UTF16_BE, BOM_UTF16_LE, BOM_UTF32_BE
from collections.abc import Iterator
from io import BufferedIOBase

from riverbus.limits import MESSAGE_BYTES_MAX
from riverbus.text_files import NOT_UTF_8

READ_BYTES = 65_536
_SAMPLE_BYTES = 1024
_CONTROL = re.compile(rb"[\0-\x08\x0e-\x1a\x1c-\x1f]")  # text has none of these
_ALPHABETS_END = "\u0800"  # in UTF-16, each character below this one has a control byte


def batches_of_lines(stream: BufferedIOBase) -> Iterator[list[bytes]]:
    """Yields the lines of each read together, so that lines from a slow pipe are published at once.

    Raises ValueError.
    """
    rest, count, is_binary = b"", 0, False
    while chunk := stream.read1(READ_BYTES):
        data = rest + chunk
        if not count and _is_utf_16(data[:_SAMPLE_BYTES]):
            raise ValueError(f"{NOT_UTF_8}, or convert it with `iconv -f UTF-16 -t UTF-8`")
        is_binary = is_binary or _CONTROL.search(chunk) is not None
        *lines, rest = data.split(b"\n")
        if lines:
            yield [_message_of(line, number, is_binary) for number, line in enumerate(lines, count + 1)]
            count += len(lines)
        if not count or len(rest) > MESSAGE_BYTES_MAX:  # a pipe whose lines end in CR may never send LF
            _message_of(rest, count + 1, is_binary, has_lf=count > 0)
    if rest := rest.removeprefix(BOM_UTF8):
        yield [_message_of(rest, count + 1, is_binary, has_lf=count > 0)]


def _message_of(line: bytes, number: int, is_binary: bool, has_lf: bool = True) -> bytes:
    """`is_binary` is true if the input has had control bytes, and `has_lf` if it has had a line feed."""
    message = line.removeprefix(BOM_UTF8).removesuffix(b"\r")  # in joined files, each part may have a mark
    first, cr, _ = message.partition(b"\r")
    if cr and not is_binary and (not has_lf or first.decode(errors="ignore").encode() == first):
        raise ValueError(f"line {number} must end in LF or CRLF, got CR: convert the text with `tr '\\r' '\\n'`")
    if len(message) > MESSAGE_BYTES_MAX:
        raise ValueError(f"line {number} must have at most {MESSAGE_BYTES_MAX} bytes, got more")
    return message


def _is_utf_16(start: bytes) -> bool:
    """True if the input has a byte order mark of UTF-16 or UTF-32, or reads as mostly alphabetic text in UTF-16."""
    if start.startswith((BOM_UTF16_LE, BOM_UTF16_BE, BOM_UTF32_BE)):
        return True
    for encoding in ("utf-16-le", "utf-16-be"):
        text = start.decode(encoding, errors="ignore")
        is_alphabetic = 2 * sum(character < _ALPHABETS_END for character in text) > len(text) > 1
        if is_alphabetic and b"\0" in start and not text.isspace() and "".join(text.split()).isprintable():
            return True
    return False

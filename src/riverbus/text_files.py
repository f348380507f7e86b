"""Reads the text files that users hand over, as editors and shells save them.

A file is UTF-8, UTF-16 or UTF-32, with or without a byte order mark, and with any line ends. The locale's encoding is
only tried for a file that is none of these. Errors never quote the file, which may hold secrets.
"""

from __future__ import annotations

import contextlib
import errno
import locale
from codecs import BOM_UTF8
from json import detect_encoding
from pathlib import Path
from typing import BinaryIO

from riverbus.limits import MIB

FILE_BYTES_MAX = 64 * MIB  # a larger one is the wrong file, such as a backup or a device


def read_text(path: str | Path, errors: str = "strict") -> str:
    """The text, with "\\n" as its line ends. `errors` is as for `bytes.decode`. Raises OSError, also for bad text."""
    with open(path, "rb") as file:
        return decode_text(file.read(FILE_BYTES_MAX + 1), errors, str(path))


def read_first_line(stream: BinaryIO) -> str:
    """Returns the first line that is not blank, without its end. A terminal need not send more. Raises OSError."""
    data = bytearray()
    while line := stream.readline(FILE_BYTES_MAX + 1 - len(data)):
        data += line
        if line.removeprefix(BOM_UTF8).strip():
            break
    if not detect_encoding(data).startswith("utf-8") or 0 in data:  # the byte 10 was only a part of a character
        data += stream.read(FILE_BYTES_MAX)
    return next(iter(filled_lines(decode_text(bytes(data)))), "")


def filled_lines(text: str) -> list[str]:
    """Returns the lines that are not blank."""
    return [line for line in text.split("\n") if line.strip()]


def decode_text(data: bytes, errors: str = "strict", name: str | None = None) -> str:
    """Decodes a file's content, as `read_text` does. Raises OSError."""
    if len(data) > FILE_BYTES_MAX:
        raise OSError(errno.EFBIG, f"a text file must have at most {FILE_BYTES_MAX // MIB} MiB, got more", name)
    encoding = detect_encoding(data)
    try:
        return _normalized(data.decode(encoding, errors))
    except UnicodeDecodeError as error:
        line = _normalized(error.object[: error.start].decode(encoding, "replace")).count("\n") + 1
    if encoding == "utf-8":
        with contextlib.suppress(UnicodeDecodeError):
            return _normalized(data.decode(locale.getencoding()))
    raise OSError(errno.EILSEQ, f"line {line} is in an unknown encoding: save the file as UTF-8", name)


def _normalized(text: str) -> str:
    """Files that were joined, such as the certificates of a chain, have a byte order mark where each one begins."""
    return text.replace("\r\n", "\n").replace("\r", "\n").replace("\n\ufeff", "\n").lstrip("\ufeff")

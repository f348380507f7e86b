"""Reads users' text files, which must be UTF-8. Errors never quote a file, because it may contain secrets."""

from __future__ import annotations

import errno
import io
from pathlib import Path
from typing import BinaryIO

from riverbus.limits import MIB

FILE_BYTES_MAX = 64 * MIB  # a larger one is the wrong file, such as a backup or a device
NOT_UTF_8 = "the text is not UTF-8: save the file as UTF-8"


def read_text(path: str | Path, errors: str = "strict") -> str:
    """Returns a file's text, as `decode_text` does. Raises OSError."""
    with open(path, "rb") as file:
        return decode_text(file.read(FILE_BYTES_MAX + 1), str(path), errors)


def read_first_line(stream: BinaryIO) -> str:
    """Returns the first line that is not blank, without waiting for the end of the stream. Raises OSError."""
    while line := stream.readline(FILE_BYTES_MAX + 1):
        if lines := filled_lines(decode_text(line)):
            return lines[0]
    return ""


def filled_lines(text: str) -> list[str]:
    """Returns the lines that are not blank."""
    return [line for line in text.split("\n") if line.strip()]


def decode_text(data: bytes | bytearray, name: str | None = None, errors: str = "strict") -> str:
    """Returns the text without byte order marks, and with "\\n" as its line ending. Raises OSError."""
    if len(data) > FILE_BYTES_MAX:
        raise OSError(errno.EFBIG, f"a text file must have at most {FILE_BYTES_MAX // MIB} MiB, got more", name)
    try:
        text = io.TextIOWrapper(io.BytesIO(data), encoding="utf-8-sig", errors=errors).read()
    except UnicodeDecodeError as error:
        line = error.object.count(b"\n", 0, error.start) + 1
        raise OSError(errno.EILSEQ, f"line {line}: {NOT_UTF_8}", name) from None
    if "\0" in text:  # UTF-16 without a byte order mark can be valid UTF-8 that is full of NULs
        raise OSError(errno.EILSEQ, NOT_UTF_8, name)
    return text.replace("\n\ufeff", "\n")  # in joined files, such as a certificate chain, each part may have a mark

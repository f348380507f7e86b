"""Reads RESP requests: bytes in, lists of arguments out. It knows frames and limits, but no command.

A request is a flat array of bulk strings, or a line of text, as telnet sends it. There are two ways to read arrays,
with the same result. `read_simple` is fast and reads short, complete commands. `read_one` reads any command and can go
on after any byte. docs/decisions/0005-our-own-reader-of-requests.md says why hiredis does not do this.

A command that is too large is read to its end and dropped (`refusal`). If the node closed the connection earlier, the
client would take that for a network failure and send the command again.

Held bytes are limited by COMMAND_BYTES_MAX and one chunk. Each byte is copied and scanned a limited number of times.
"""

from __future__ import annotations

import re

from riverbus._native import resp_bulks, resp_commands
from riverbus.limits import (
    COMMAND_ARGS_MAX,
    COMMAND_BYTES_MAX,
    DISCARDED_ARGS_MAX,
    DISCARDED_BYTES_MAX,
    INLINE_BYTES_MAX,
    KIB,
    MESSAGE_BYTES_MAX,
)

CRLF = b"\r\n"
UNAUTHENTICATED_ARGS_MAX = 10  # as in Redis: strangers get no memory
UNAUTHENTICATED_BULK_BYTES_MAX = 16 * KIB
UNAUTHENTICATED_INLINE_BYTES_MAX = 8 * KIB  # with many words in quotes, each word costs a microsecond
ARG_BYTES = 40  # what an argument takes in memory beside its bytes: with short ones it is most of it
HEADER_BYTES_MAX = 64  # a `*` or `$` line without an end; Redis waits for 64 KiB of digits
SIMPLE_BULK_BYTES_MAX = 4 * KIB  # that read_simple takes; above, parsing costs less than the bytes themselves
SIMPLE_WINDOW_BYTES_MAX = 64 * KIB

_TOO_LONG = f"command of more than {COMMAND_BYTES_MAX} bytes, which is the limit"

_MANY_ARGS = 16  # if so many arguments are still to come, they are read in one call
_WINDOW_BYTES_PER_ARG = 256  # short commands would fill a window with more: the first one is to be cheap

_LENGTHS = {b"$%d" % length: length for length in range(SIMPLE_BULK_BYTES_MAX + 1)}
_INTEGER = re.compile(rb"0|-?[1-9][0-9]{0,18}")  # what Redis' string2ll takes: no sign +, no leading zero, no space

assert UNAUTHENTICATED_ARGS_MAX < _MANY_ARGS <= COMMAND_ARGS_MAX
assert min(COMMAND_ARGS_MAX, COMMAND_BYTES_MAX) >= SIMPLE_WINDOW_BYTES_MAX
assert SIMPLE_BULK_BYTES_MAX <= UNAUTHENTICATED_BULK_BYTES_MAX <= COMMAND_BYTES_MAX


class ProtocolError(Exception):
    """The client broke the protocol. The text is for the client. Nothing after it can be read."""


class RequestReader:
    """Call `data = receive(chunk)`, then `read_simple` and `read_one` until `data` ends. The reader keeps the rest.

    `is_trusted` switches off the small limits for clients that have not logged in.
    """

    __slots__ = (
        "_args",
        "_args_left",
        "_args_total",
        "_command_bytes",
        "_held",
        "_skipped_bytes",
        "_wanted_bytes",
        "_wants_line",
        "is_trusted",
        "refusal",
    )

    def __init__(self) -> None:
        self.is_trusted = False
        self._held = bytearray()  # bytes of the incomplete command that aren't in _args yet
        self._wanted_bytes = 0  # nothing can be read before so many bytes are held
        self._wants_line = False  # if True, nothing can be read before a newline is held
        self._args: list[bytes] = []  # the arguments of the command that is being read
        self._args_total = 0  # how many it has; 0: between two commands
        self._command_bytes = 0  # the size of the arguments in _args, with their framing
        self.refusal = ""  # why the command that is read, or the last one, is thrown away
        self._args_left = 0  # how many arguments of that command have not begun
        self._skipped_bytes = 0  # the bytes still to come of the argument that has begun

    @property
    def held_bytes(self) -> int:
        """Takes constant time, because it is asked in every turn when memory is short."""
        args = self._args
        return len(self._held) + (self._command_bytes + ARG_BYTES * len(args) if args else 0)

    def receive(self, chunk: bytes) -> bytes:
        """Returns the held bytes and the chunk, or nothing if they can't be read yet. Raises ProtocolError."""
        held = self._held
        if not self.is_trusted and self._args_total:
            self._check_stranger()
        if not held:
            return chunk
        held += chunk
        if self._wants_line:
            if b"\n" not in chunk:
                self._check_line(held)
                return b""
        elif len(held) < self._wanted_bytes:
            return b""
        data = bytes(held)
        self._held = bytearray()
        self._wants_line = False
        return data

    def read_simple(self, data: bytes, at: int, window_bytes: int) -> tuple[list[list[bytes]], int]:
        """The simple commands that are complete at the start of `data[at:at + window_bytes]`, and where they end.

        It may leave some of them out. It never raises. It does not keep the limits for clients without a login.
        """
        return resp_commands(data, at, window_bytes, window_bytes // _WINDOW_BYTES_PER_ARG, SIMPLE_BULK_BYTES_MAX)

    def read_one(self, data: bytes, at: int) -> tuple[list[bytes] | None, int]:
        """One command and where it ends. None if everything else is held, because the command is incomplete.

        The command is [] if there was nothing to do (`*0`, an empty line), and if it was too large. Then `refusal` says
        why, until the next call.
        """
        if self._args_total == 0:
            self.refusal = ""
            if data[at] != 42:  # b"*"
                return self._read_line(data, at)
            header = self._header(data, at)
            if header is None:
                return None, len(data)
            count, at = self._checked_count(header), at + len(header) + 2
            if count <= 0:
                return [], at
            self._args_total = count
            self._command_bytes = len(header) + 2
            if count > COMMAND_ARGS_MAX:
                return self._refuse(f"command of {count} arguments, the limit is {COMMAND_ARGS_MAX}", data, at)
        elif self.refusal:
            return self._discard(data, at)
        args = self._args
        args_total = self._args_total
        if args_total - len(args) >= _MANY_ARGS:
            some, end = resp_bulks(data, at, args_total - len(args), SIMPLE_BULK_BYTES_MAX)
            args += some
            self._command_bytes += end - at
            at = end
            if self._command_bytes > COMMAND_BYTES_MAX:
                return self._refuse(_TOO_LONG, data, at)
        used = self._command_bytes
        while len(args) < args_total:
            line_end = data.find(CRLF, at, at + HEADER_BYTES_MAX + 2)
            length = _LENGTHS.get(data[at:line_end]) if line_end >= 0 else None
            if length is None:
                header = self._header(data, at)
                if header is None:
                    self._command_bytes = used
                    return None, len(data)
                length = self._checked_length(header)
            body_at = line_end + 2
            body_end = body_at + length
            used += body_end + 2 - at
            if used > COMMAND_BYTES_MAX:
                is_one = length > MESSAGE_BYTES_MAX
                reason = f"argument of {length} bytes, the limit is {MESSAGE_BYTES_MAX}" if is_one else _TOO_LONG
                return self._refuse(reason, data, at)
            if body_end + 2 > len(data):
                self._command_bytes = used - (body_end + 2 - at)
                self._hold(data, at, body_end + 2 - at)
                return None, len(data)
            if data[body_end : body_end + 2] != CRLF:
                raise ProtocolError("expected CRLF after a bulk string")
            args.append(data[body_at:body_end])
            at = body_end + 2
        self._args = []
        self._args_total = 0
        return args, at

    def _refuse(self, reason: str, data: bytes, at: int) -> tuple[list[bytes] | None, int]:
        """The command is too large. Drop what was read of it, and what follows from the argument at `at` on."""
        self.refusal = reason
        self._args_left = self._args_total - len(self._args)
        self._args = []
        return self._discard(data, at)

    def _discard(self, data: bytes, at: int) -> tuple[list[bytes] | None, int]:
        while True:
            skipped = min(self._skipped_bytes, len(data) - at)
            self._skipped_bytes -= skipped
            at += skipped
            if self._skipped_bytes:
                return None, at
            if not self._args_left:
                self._args_total = 0
                return [], at
            header = self._header(data, at)
            if header is None:
                return None, len(data)
            self._skipped_bytes = self._checked_length(header) + 2
            self._args_left -= 1
            at += len(header) + 2
            self._command_bytes += len(header) + 2 + self._skipped_bytes
            if self._command_bytes > DISCARDED_BYTES_MAX:
                raise ProtocolError(f"command longer than {DISCARDED_BYTES_MAX} bytes")

    # --- headers ------------------------------------------------------------------------------------------------------

    def _header(self, data: bytes, at: int) -> bytes | None:
        """The `*` or `$` line at `at` without its CRLF. None if it is incomplete; then it is held."""
        if self._args_total and data[at : at + 1] not in (b"$", b""):
            raise ProtocolError(f"expected '$', got '{_printable(data[at])}'")
        line_end = data.find(CRLF, at, at + HEADER_BYTES_MAX + 2)
        if line_end >= 0:
            return data[at:line_end]
        self._check_line(data[at : at + HEADER_BYTES_MAX + 2])
        if at < len(data):
            self._hold(data, at, 0)
        return None

    def _checked_count(self, header: bytes) -> int:
        digits = header[1:]
        if not _INTEGER.fullmatch(digits) or (count := int(digits)) > DISCARDED_ARGS_MAX:
            raise ProtocolError("invalid multibulk length")
        if not self.is_trusted and count > UNAUTHENTICATED_ARGS_MAX:
            raise ProtocolError("unauthenticated multibulk length")
        return count

    def _checked_length(self, header: bytes) -> int:
        digits = header[1:]
        if not _INTEGER.fullmatch(digits) or not 0 <= (length := int(digits)) <= DISCARDED_BYTES_MAX:
            raise ProtocolError("invalid bulk length")
        if not self.is_trusted and length > UNAUTHENTICATED_BULK_BYTES_MAX:
            raise ProtocolError("unauthenticated bulk length")
        return length

    def _check_line(self, line: bytes | bytearray) -> None:
        """Raises ProtocolError if a line is too long. Its end, or its last byte, has not come yet."""
        if self._args_total:
            if len(line) >= HEADER_BYTES_MAX + 2:
                raise ProtocolError("too big bulk count string")
        elif line[:1] == b"*":
            if len(line) >= HEADER_BYTES_MAX + 2:
                raise ProtocolError("too big mbulk count string")
        elif len(line) > (INLINE_BYTES_MAX if self.is_trusted else UNAUTHENTICATED_INLINE_BYTES_MAX):
            raise ProtocolError("too big inline request")

    def _check_stranger(self) -> None:
        """The connection was reset while a command was read with the full limits. Apply the small ones from now on."""
        if self._args_total > UNAUTHENTICATED_ARGS_MAX:
            raise ProtocolError("unauthenticated multibulk length")
        if self._wanted_bytes > UNAUTHENTICATED_BULK_BYTES_MAX + HEADER_BYTES_MAX:
            raise ProtocolError("unauthenticated bulk length")

    def _hold(self, data: bytes, at: int, wanted_bytes: int) -> None:
        self._held += data[at:]
        self._wanted_bytes = wanted_bytes
        self._wants_line = wanted_bytes == 0

    # --- inline commands ----------------------------------------------------------------------------------------------

    def _read_line(self, data: bytes, at: int) -> tuple[list[bytes] | None, int]:
        line_end = data.find(b"\n", at)
        if line_end < 0:
            self._check_line(data[at : at + INLINE_BYTES_MAX + 1])
            self._hold(data, at, 0)
            return None, len(data)
        line = data[at:line_end]
        self._check_line(line)
        args = split_line(line.removesuffix(b"\r"))
        if args and args[0].lower() in (b"post", b"host:"):
            # As Redis does: a browser lured into sending us a request must not get its body run as commands.
            raise ProtocolError("this port speaks RESP, not HTTP")
        return args, line_end + 1


# --- the words of an inline command (sdssplitargs) --------------------------------------------------------------------

_SPACE = b" \t\n\r\v\f"
_SPECIAL = re.compile(rb"""["'\v\f]""")  # a line without: its words are what Python's own split finds
_SPACES = re.compile(rb"[ \t\n\r\v\f]*")
_BARE = re.compile(rb"""[^ \t\n\r"']*""")
# Unrolled loops whose parts begin with different bytes: no input makes them backtrack far.
_QUOTED = {
    34: re.compile(rb'"([^"\\]*(?:\\.[^"\\]*)*)"', re.DOTALL),
    39: re.compile(rb"'([^'\\]*(?:\\(?:'|(?!'))[^'\\]*)*)'"),
}
_ESCAPE = re.compile(rb"\\(?:x([0-9a-fA-F]{2})|(.))", re.DOTALL)
_ESCAPED = {b"n": b"\n", b"r": b"\r", b"t": b"\t", b"b": b"\b", b"a": b"\a"}


def split_line(line: bytes) -> list[bytes]:
    """The words of an inline command, without quotes and escapes. Raises ProtocolError on unbalanced quotes.

    A word is bare bytes, and then perhaps a part in quotes. Only white space may follow the quotes.
    """
    if not _SPECIAL.search(line):
        return line.split()
    words = []
    at = len(line) - len(line.lstrip(_SPACE))
    while at < len(line):
        bare = _BARE.match(line, at)
        assert bare is not None  # it may be empty
        word = bare[0]
        at = bare.end()
        pattern = _QUOTED.get(line[at]) if at < len(line) else None
        if pattern is not None:
            quoted = pattern.match(line, at)
            if quoted is None or line[quoted.end() : quoted.end() + 1] not in _SPACE:
                raise ProtocolError("unbalanced quotes in request")
            if line[at] == 34:
                word += _ESCAPE.sub(_unescape, quoted[1])
            else:
                word += quoted[1].replace(b"\\'", b"'")
            at = quoted.end()
        words.append(word)
        spaces = _SPACES.match(line, at)
        assert spaces is not None
        at = spaces.end()
    return words


def _unescape(match: re.Match[bytes]) -> bytes:
    digits, char = match.groups()
    return bytes((int(digits, 16),)) if digits else _ESCAPED.get(char, char)


def _printable(byte: int) -> str:
    return chr(byte) if 32 <= byte < 127 else " "  # Redis: white space for what would break the error's line

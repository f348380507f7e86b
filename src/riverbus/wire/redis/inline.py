"""Splits an inline command, as telnet sends it, into its arguments. The rules are those of Redis' sdssplitargs."""

from __future__ import annotations

import re

from riverbus._native import ProtocolError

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


def inline_args(line: bytes) -> tuple[bytes, ...]:
    """The arguments in a line without its LF. Raises ProtocolError."""
    args = split_line(line.removesuffix(b"\r"))
    if args and args[0].lower() in (b"post", b"host:"):
        # As Redis does: a browser lured into sending us a request must not get its body run as commands.
        raise ProtocolError("this port speaks RESP, not HTTP")
    return tuple(args)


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

"""Parses the bytes that a Redis client sends into the command objects defined in `commands/`.

The Rust extension (native/src/resp/) splits the input into requests, and table.py turns each request into a command.
This module configures that parser. It sets the limits on request size and on work per call, which are much lower before
authentication, and it splits inline commands. Replies are encoded by encoders.py.

Commands keep their order. Consecutive publishes to one channel are merged: for example, three pipelined
`PUBLISH news ...` requests become one `Publish` with three payloads, so later stages handle them in one step.
"""

from __future__ import annotations

import re
import sys
from collections.abc import Callable
from functools import cache, partial
from typing import NamedTuple, Self

from riverbus import limits
from riverbus._native import ProtocolError, ReadModes, RequestReader
from riverbus.commands import Answered, Auth, Command, Hello, Malformed, Traced
from riverbus.messages import LOW_MEMORY, ErrorReply
from riverbus.wire.redis.grammar import Parse
from riverbus.wire.redis.table import command_of, may_be_shown, parse

UNAUTHENTICATED_ARGS_MAX = 10  # the same limit as in Redis
UNAUTHENTICATED_BULK_BYTES_MAX = 16 * limits.KIB
UNAUTHENTICATED_INLINE_BYTES_MAX = 8 * limits.KIB  # small, because each quoted word takes a microsecond to parse
HEADER_BYTES_MAX = 64  # the longest unterminated `*` or `$` line; Redis accepts 64 KiB of digits


# --- inline commands, as sent by telnet. The syntax is that of sdssplitargs in Redis ----------------------------------

_SPACE = b" \t\n\r\v\f"
_SPECIAL = re.compile(rb"""["'\v\f]""")  # a line without these bytes can be split with `bytes.split`
_SPACES = re.compile(rb"[ \t\n\r\v\f]*")
_BARE = re.compile(rb"""[^ \t\n\r"']*""")
# The loops are unrolled, and their alternatives begin with different bytes, so no input causes long backtracking.
_QUOTED = {
    34: re.compile(rb'"([^"\\]*(?:\\.[^"\\]*)*)"', re.DOTALL),
    39: re.compile(rb"'([^'\\]*(?:\\(?:'|(?!'))[^'\\]*)*)'"),
}
_ESCAPE = re.compile(rb"\\(?:x([0-9a-fA-F]{2})|(.))", re.DOTALL)
_ESCAPED = {b"n": b"\n", b"r": b"\r", b"t": b"\t", b"b": b"\b", b"a": b"\a"}
# A PROXY protocol version 1 header is a line of text. In version 2, the first non-empty line is a zero byte.
_PROXY_HEADERS = (b"PROXY TCP4 ", b"PROXY TCP6 ", b"PROXY UNKNOWN", b"\0\r")
UNTRUSTED_HEADER = (
    "a PROXY protocol header is taken only from the addresses in resp.proxy_protocol "
    "(sentinel.proxy_protocol on the Sentinel port)"
)


def inline_args(line: bytes) -> tuple[bytes, ...]:
    """Returns the arguments of an inline command, given the line without its LF. Raises ProtocolError."""
    args = split_line(line.removesuffix(b"\r"))
    if args and args[0].lower() in (b"post", b"host:"):
        # As in Redis: if a web page tricks a browser into sending a request here, the body must not run as commands.
        raise ProtocolError("this port speaks RESP, not HTTP")
    if line.startswith(_PROXY_HEADERS):
        raise ProtocolError(UNTRUSTED_HEADER)
    return tuple(args)


def split_line(line: bytes) -> list[bytes]:
    """Splits an inline command into words, removing quotes and escapes. Raises ProtocolError on unbalanced quotes.

    A word consists of unquoted bytes, optionally followed by a quoted part, as in `abc"d e"`. Only whitespace may
    follow the closing quote.
    """
    if not _SPECIAL.search(line):
        return line.split()
    words = []
    at = len(line) - len(line.lstrip(_SPACE))
    while at < len(line):
        bare = _BARE.match(line, at)
        assert bare is not None  # the pattern also matches the empty string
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


# --- requests ---------------------------------------------------------------------------------------------------------


class _Limits(NamedTuple):
    header_bytes: int = HEADER_BYTES_MAX
    inline_bytes: int = limits.INLINE_BYTES_MAX
    message_bytes: int = limits.VALUE_BYTES_MAX
    command_args: int = limits.COMMAND_ARGS_MAX
    command_bytes: int = limits.COMMAND_BYTES_MAX
    discarded_args: int = limits.DISCARDED_ARGS_MAX
    discarded_bytes: int = limits.DISCARDED_BYTES_MAX
    unauthenticated_args: int | None = None
    unauthenticated_bulk_bytes: int | None = None
    call_commands: int = limits.COMMANDS_PER_TURN
    call_bytes: int = sys.maxsize
    run_messages: int = limits.PUBLISH_RUN_MESSAGES_MAX
    run_bytes: int = limits.PUBLISH_RUN_BYTES_MAX


_SMALL_LIMITS = _Limits(
    inline_bytes=UNAUTHENTICATED_INLINE_BYTES_MAX,
    unauthenticated_args=UNAUTHENTICATED_ARGS_MAX,
    unauthenticated_bulk_bytes=UNAUTHENTICATED_BULK_BYTES_MAX,
    call_commands=limits.STRANGER_COMMANDS_PER_TURN,
    call_bytes=limits.STRANGER_BYTES_PER_TURN,
)


def _too_large(reason: str) -> Command:
    return Answered(ErrorReply(f"ERR {reason}"))


def _malformed(reason: str) -> Command:
    return Malformed(ErrorReply(f"ERR Protocol error: {reason}"))


def _parse_traced(args: list[bytes]) -> Command:
    command = command_of(args)
    return Traced(args, command) if may_be_shown(args, command) else command


class _Mode(NamedTuple):
    limits: _Limits
    parse: Parse
    stop_after: tuple[type, ...] = ()
    wrapper: type | None = None
    split: Callable[[bytes], tuple[bytes, ...]] = inline_args
    too_large: Callable[[str], Command] = _too_large
    malformed: Callable[[str], Command] = _malformed


def _too_large_for_memory(reason: str) -> Command:
    is_about_bytes = "bytes" in reason
    return _too_large(f"{reason}. {LOW_MEMORY}" if is_about_bytes else reason)


def _logged_in_mode(command_bytes: int) -> _Mode:
    if command_bytes >= limits.COMMAND_BYTES_MAX:
        return _Mode(_Limits(), command_of)
    lowered = _Limits(command_bytes=command_bytes, message_bytes=min(command_bytes, limits.VALUE_BYTES_MAX))
    return _Mode(lowered, command_of, too_large=_too_large_for_memory)


@cache
def _node_modes(command_bytes: int) -> ReadModes:
    mode = _logged_in_mode(command_bytes)
    return ReadModes(
        unauthenticated=_Mode(_SMALL_LIMITS, partial(parse, is_authenticated=False), stop_after=(Auth, Hello)),
        normal=mode,
        traced=mode._replace(parse=_parse_traced),
    )


class RedisProtocol(RequestReader):
    """Parses the RESP2 or RESP3 requests of one connection.

    The connection sets `authenticated` before each chunk. While it is False, the parser accepts only small commands and
    stops after AUTH or HELLO, because the client's permissions are unknown until that command has run.

    Each call does a limited amount of work. While `has_more` is True, call `receive_data(b"")` in a later turn. For an
    unauthenticated client, first wait until the earlier commands have been answered.

    `is_traced` is True while any client uses MONITOR. Commands that MONITOR may show are then returned individually,
    each wrapped in `Traced` together with its raw arguments.
    """

    __slots__ = ()

    def __new__(cls, *, authenticated: bool = False, command_bytes: int = limits.COMMAND_BYTES_MAX) -> Self:
        return super().__new__(cls, _node_modes(command_bytes), authenticated)


def _keeping_login(args: list[bytes]) -> Command:
    command = parse(args, is_authenticated=False)
    return Traced(args, command) if type(command) is not Answered else command


@cache
def _gateway_modes(command_bytes: int) -> ReadModes:
    mode = _logged_in_mode(command_bytes)
    return ReadModes(
        unauthenticated=_Mode(_SMALL_LIMITS, _keeping_login, stop_after=(Traced,)),
        normal=mode._replace(wrapper=Traced),
        traced=mode._replace(parse=lambda args: Traced(args, command_of(args))),
    )


class GatewayProtocol(RequestReader):
    """The variant of `RedisProtocol` for gateways.

    A gateway may have to forward any command to its upstream node, so every command except `Publish` is wrapped in
    `Traced`, which keeps the raw arguments.
    """

    __slots__ = ()

    def __new__(cls, *, authenticated: bool = False, command_bytes: int = limits.COMMAND_BYTES_MAX) -> Self:
        return super().__new__(cls, _gateway_modes(command_bytes), authenticated)


def parse_forwarded(args: list[bytes], is_authenticated: bool, is_traced: bool) -> Command:
    """Parses a command that a gateway has forwarded, with the same result as `RedisProtocol`."""
    if not is_authenticated:
        return parse(args, is_authenticated=False)
    return _parse_traced(args) if is_traced else command_of(args)

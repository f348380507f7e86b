"""What all parsers of commands share: the error that becomes a reply, and readers of numbers, stream ids and names.

A parser takes the whole list of arguments, with the command's name first. Their number has been checked already. Redis
sometimes checks the data before it checks an argument; here a wrong argument is always the first error, so that
every command is well-formed.

Where Redis 7.2 has a text for an error, ours is the same to the byte, because clients compare it.
"""

from __future__ import annotations

import re

from riverbus._native import Ids
from riverbus.commands.bounds import I64_MAX, I64_MIN
from riverbus.commands.databases import OTHERS
from riverbus.limits import (
    CHANNEL_BYTES_MAX,
    DATABASES,
    PATTERN_BYTES_MAX,
    PATTERN_WILDCARDS_MAX,
    SOURCE_KEYS_MAX,
    VALUE_BYTES_MAX,
)
from riverbus.messages import ID_MAX, ID_MIN, SEQ_MAX, MessageId

SYNTAX_ERROR = "ERR syntax error"
NOT_AN_INTEGER = "ERR value is not an integer or out of range"
INVALID_ID = "ERR Invalid stream ID specified as stream command argument"
BLOCK_MS_MAX = I64_MAX - 2**42  # Redis refuses a timeout that does not fit 63 bits when the time is added
RESERVED_PREFIX = b"__riverbus__:"  # the bus itself uses these channels; nobody else may publish there
GAP_CHANNEL = RESERVED_PREFIX + b"gap"

_INTEGER = re.compile(rb"0|-?[1-9][0-9]{0,18}")
_STREAM_ID = re.compile(rb"([0-9]{1,40})(?:-([0-9]{1,40}))?")

_CR_LF = str.maketrans("\r\n\x00", "   ")


class CommandError(Exception):
    """The command is answered with this error, whose text is complete. The connection goes on."""


class LimitError(CommandError):
    """The command is well formed, but exceeds a limit of the bus."""


def text_of(argument: bytes, characters_max: int = 128) -> str:
    """An argument as a part of an error's text: shortened and on one line. Encoding it again gives the same bytes."""
    return argument[:characters_max].decode("utf-8", "surrogateescape").translate(_CR_LF)


def wrong_arity(name: str) -> CommandError:
    return CommandError(f"ERR wrong number of arguments for '{name}' command")


def wrong_subcommand_use(args: list[bytes]) -> CommandError:
    """The text that Redis uses where a subcommand checks its arguments itself."""
    container, name = args[0].upper().decode(), text_of(args[1])
    return CommandError(f"ERR unknown subcommand or wrong number of arguments for '{name}'. Try {container} HELP.")


def bad_expire_time(command: str) -> CommandError:
    return CommandError(f"ERR invalid expire time in '{command}' command")


def in_range(argument: bytes, least: int, text: str, most: int = I64_MAX) -> int:
    """An integer, with the error `text` if it is outside the range."""
    if not least <= (value := integer(argument)) <= most:
        raise CommandError(text)
    return value


def integer(argument: bytes, text: str = NOT_AN_INTEGER, at_least: int = I64_MIN) -> int:
    """A canonical decimal of 64 bits. Raises CommandError(text)."""
    if not _INTEGER.fullmatch(argument) or not at_least <= (value := int(argument)) <= I64_MAX:
        raise CommandError(text)
    return value


def database_index(argument: bytes) -> int:
    return in_range(argument, 0, "ERR DB index is out of range", DATABASES - 1)


def timeout_ms(argument: bytes) -> int:
    """How long to block, in milliseconds; 0: for ever. Raises CommandError."""
    value = integer(argument, "ERR timeout is not an integer or out of range")
    if value < 0:
        raise CommandError("ERR timeout is negative")
    if value > BLOCK_MS_MAX:
        raise CommandError("ERR timeout is out of range")
    return value


def stream_id(argument: bytes, missing_seq: int = 0) -> MessageId:
    """`ms` or `ms-seq`. Raises CommandError."""
    match = _STREAM_ID.fullmatch(argument)
    if match is None:
        raise CommandError(INVALID_ID)
    ms = int(match[1])
    seq = missing_seq if match[2] is None else int(match[2])
    if ms > SEQ_MAX or seq > SEQ_MAX:
        raise CommandError(INVALID_ID)
    return MessageId(ms, seq)


def stream_ids(arguments: list[bytes]) -> tuple[MessageId, ...]:
    """`stream_id` of each."""
    return tuple(acknowledged_ids(arguments))


def acknowledged_ids(arguments: list[bytes]) -> Ids | tuple[MessageId, ...]:
    """The same ids. Whole ones, as XREADGROUP gives them, become no objects."""
    return Ids.parse(arguments) or tuple(map(stream_id, arguments))


def range_start(argument: bytes) -> MessageId:
    """The first id of a range: `-`, `+`, an id, or `(` and an id to exclude. Raises CommandError."""
    if argument[:1] == b"(" and len(argument) > 1:
        first = stream_id(argument[1:])
        if first == ID_MAX:
            raise CommandError("ERR invalid start ID for the interval")
        return first.next()
    return _range_end(argument, 0)


def range_stop(argument: bytes) -> MessageId:
    """The last id of a range, like `range_start`; a missing sequence part means the millisecond's last."""
    if argument[:1] == b"(" and len(argument) > 1:
        last = stream_id(argument[1:], SEQ_MAX)
        if last == ID_MIN:
            raise CommandError("ERR invalid end ID for the interval")
        return MessageId(last.ms, last.seq - 1) if last.seq else MessageId(last.ms - 1, SEQ_MAX)
    return _range_end(argument, SEQ_MAX)


def _range_end(argument: bytes, missing_seq: int) -> MessageId:
    if argument == b"-":
        return ID_MIN
    if argument == b"+":
        return ID_MAX
    return stream_id(argument, missing_seq)


def checked_channel(name: bytes) -> bytes:
    """A channel or a key. Raises CommandError if its name is too long, or is how a key of another database is kept."""
    if len(name) > CHANNEL_BYTES_MAX:
        raise LimitError(f"ERR a key or channel of {len(name)} bytes: the limit is {CHANNEL_BYTES_MAX}")
    if name.startswith(OTHERS):
        raise CommandError(f"ERR a name must not begin with the reserved {OTHERS.decode()}, got '{text_of(name)}'")
    return name


def writable_key(name: bytes) -> bytes:
    """A key that a command may create: none of the names reserved for the bus. Raises CommandError."""
    if name.startswith(RESERVED_PREFIX):
        raise CommandError(
            f"ERR a name must not begin with the reserved {RESERVED_PREFIX.decode()}, got '{text_of(name)}'"
        )
    return checked_channel(name)


def source_keys(names: list[bytes]) -> tuple[bytes, ...]:
    """The keys that a command combines. Raises CommandError."""
    if len(names) > SOURCE_KEYS_MAX:
        raise LimitError(f"ERR the command must have at most {SOURCE_KEYS_MAX} source keys, got {len(names)}")
    return tuple(map(checked_channel, names))


def checked_body(body: bytes, bytes_max: int = VALUE_BYTES_MAX, what: str = "value") -> bytes:
    """A value, a message or an entry's fields. Raises CommandError if it is too long."""
    if len(body) > bytes_max:
        raise LimitError(f"ERR {what} of {len(body)} bytes, the limit is {bytes_max}")
    return body


def checked_pattern(pattern: bytes) -> bytes:
    if len(pattern) > PATTERN_BYTES_MAX:
        raise LimitError(f"ERR pattern of {len(pattern)} bytes, the limit is {PATTERN_BYTES_MAX}")
    if sum(map(pattern.count, b"*?[")) > PATTERN_WILDCARDS_MAX:
        raise LimitError(f"ERR a pattern must have at most {PATTERN_WILDCARDS_MAX} of the characters *, ? and [")
    return pattern

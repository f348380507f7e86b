"""The BUS commands of a stream's writer: their parsers and rows of the table."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial, wraps
from typing import TypeVar

from riverbus import commands, limits
from riverbus.wire import writer_fields
from riverbus.wire.redis.grammar import Option, Options
from riverbus.wire.redis.parsing import CommandError, LimitError, checked_channel, writable_key
from riverbus.wire.redis.row import CommandRow, row

Parsed = TypeVar("Parsed")

_TAKE = Options(
    Option("AGAIN restart|continue|step"),
    Option("STEP <name>"),
    Option("NOMKSTREAM"),
    Option("LEASE <ms>"),
    Option("TTL <ms>"),
    Option("KEEPTTL"),
    Option("RETRY <ms>"),
    Option("NAME <name>"),
)
_LEASE = Options(Option("AFTER <index>"), Option("WAIT <ms>"), Option("RELEASE <writer,...>"))


def _with_error_replies(parse: Callable[[list[bytes]], Parsed]) -> Callable[[list[bytes]], Parsed]:
    """Makes a parser answer a bad field with an error reply."""

    @wraps(parse)
    def checked(args: list[bytes]) -> Parsed:
        try:
            return parse(args)
        except ValueError as error:
            raise CommandError(f"ERR {error}") from None

    return checked


@_with_error_replies
def parse_take(args: list[bytes]) -> commands.BusTake:
    fields = _TAKE.read(args, 4)
    writer = writer_fields.read_id(args[2], "writer")
    terms = writer_fields.read_terms(args[3], fields)
    again = writer_fields.read_again(fields)
    from_step = writer_fields.read_from_step(fields)
    key = writable_key(args[1])
    keeps_ttl = "ttl" not in fields or "keepttl" in fields
    return commands.BusTake(key, writer, terms, again, "nomkstream" in fields, from_step, keeps_ttl)


@_with_error_replies
def parse_step(args: list[bytes]) -> commands.BusStep:
    return commands.BusStep(checked_channel(args[1]), _producer(args), writer_fields.read_step(args[5]))


@_with_error_replies
def parse_append(args: list[bytes]) -> commands.BusAppend:
    return commands.BusAppend(checked_channel(args[1]), _producer(args), _entries(args[5:]))


@_with_error_replies
def parse_end(args: list[bytes]) -> commands.BusAppend:
    entries = _entries(args[6:])
    end = writer_fields.read_end(args[5], bool(entries))
    return commands.BusAppend(checked_channel(args[1]), _producer(args), entries, end, "bus.end")


@_with_error_replies
def parse_lease(args: list[bytes]) -> commands.BusLease:
    request = writer_fields.read_lease_request(args[2], _LEASE.read(args, 3))
    return commands.BusLease(checked_channel(args[1]), request)


def _producer(args: list[bytes]) -> commands.StreamProducer:
    return writer_fields.read_producer(*args[2:5])


def _entries(messages: list[bytes]) -> tuple[bytes, ...]:
    if len(messages) > limits.STREAM_MESSAGES_MAX:
        raise LimitError(
            f"ERR the command must have at most {limits.STREAM_MESSAGES_MAX} messages, got {len(messages)}"
        )
    entries = tuple(map(commands.stream_entry, messages))
    if (size := sum(map(len, entries))) > limits.VALUE_BYTES_MAX:
        raise LimitError(f"ERR messages of {size} bytes, the limit is {limits.VALUE_BYTES_MAX}")
    return entries


# --- the rows of the command table ------------------------------------------------------------------------------------
# fmt: off

_bus = partial(row, group="bus", categories="stream", key_flags="RW update", layout=None)
_PRODUCER = "<key> <writer> <attempt> <number>"

WRITERS: list[CommandRow] = [
    _bus(parse_take, "denyoom noscript fast", "0.5.0", "O(1)",
         "Become the writer of a stream, for a first attempt or another one.", f"<key> <writer> <lease> {_TAKE.usage}"),
    _bus(parse_append, "denyoom noscript fast", "0.5.0", "O(N) over the messages",
         "Append a writer's messages, once.", f"{_PRODUCER} [<message> ...]", name="bus.append"),
    _bus(parse_step, "denyoom noscript fast", "0.6.0", "O(N) over the answer's steps",
         "Mark where a step of a writer's answer begins.", f"{_PRODUCER} <name>"),
    _bus(parse_end, "noscript fast", "0.5.0", "O(N) over the messages",
         "End a writer's attempt.", f"{_PRODUCER} complete|failed|cancelled [<message> ...]", name="bus.end"),
    _bus(parse_lease, "write noscript blocking", "0.5.0", "O(N) over the lease's streams",
         "Renew a lease, and wait until one of its writers loses its stream.", f"<key> <lease> {_LEASE.usage}"),
]

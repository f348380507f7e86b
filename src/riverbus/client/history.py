"""Reads the retained messages of a channel, in pages and without a hole."""

from __future__ import annotations

from typing import Any, TypeAlias, cast

from riverbus.client.commander import Commander, Retry
from riverbus.client.connection import encode_command
from riverbus.client.values import Message, Refused, id_from, id_from_bytes, name_from_bytes
from riverbus.limits import CLIENT_PAGE_BYTES_TARGET
from riverbus.messages import MessageId

Position: TypeAlias = MessageId | str | bytes

PAGE_COUNT_FIRST = 16  # while the size of the messages is not known
PAGE_COUNT_MAX = 4096
RESTARTS_MAX = 8
_SHRINK = 8  # a refused page has cost the node much work, so the next try asks for far less


def is_too_large(error: Refused) -> bool:
    """True if the node has refused a read because of the size of its reply."""
    return error.reason.startswith("the reply would be too large")


def smaller_count(count: int, error: Refused) -> int:
    """Returns the COUNT with which a refused read is repeated. Raises the error if asking for less can't help."""
    if count == 1 or not is_too_large(error):
        raise error
    return max(1, count // _SHRINK)


async def read_history(
    commander: Commander,
    channel: bytes,
    ends: tuple[Position, Position],
    limit: int | None,
    reverse: bool,
    is_stream: bool = False,
) -> list[Message]:
    """`ends` are ids, `-` for the oldest and `+` for the newest message, or `(` and an id: without this message."""
    first, last = (_end(each) for each in ends)
    if limit is not None and limit <= 0:
        return []
    for _ in range(RESTARTS_MAX):
        found = await _read_pages(commander, channel, (first, last), limit, reverse, is_stream)
        if found is not None:
            return found
    raise Refused("ERR", "the channel drops old messages faster than its history can be read: give a limit")


async def _read_pages(
    commander: Commander, channel: bytes, ends: tuple[bytes, bytes], limit: int | None, reverse: bool, is_stream: bool
) -> list[Message] | None:
    """None if the last message of one page was dropped before the next page was read. In reverse that makes no hole."""
    verb, (start, end) = (b"XREVRANGE", ends[::-1]) if reverse else (b"XRANGE", ends)
    source = () if is_stream else (b"CHANNEL",)
    found: list[Message] = []
    name, count = name_from_bytes(channel), PAGE_COUNT_FIRST
    while True:
        wanted = count if limit is None else min(count, limit - len(found))
        overlap = 1 if found and not reverse else 0  # the last message again: if it is there, no later one is missing
        words = (verb, channel, start, end, b"COUNT", b"%d" % (wanted + overlap))
        try:
            entries = await commander.run(encode_command(*words, *source), Retry.READ)
        except Refused as error:
            count = smaller_count(wanted, error)
            continue
        page = [message_of(name, entry) for entry in entries]
        if overlap and (not page or page[0].id != found[-1].id):
            return None
        found += page[overlap:]
        if len(page) < wanted + overlap or len(found) == limit:
            return found
        start = (b"(" if reverse else b"") + cast(MessageId, found[-1].id).to_bytes()
        count = _next_count(count, entries)


def _end(position: Position) -> bytes:
    """One end of a range. Raises ValueError and TypeError."""
    if not isinstance(position, str | bytes):
        return id_from(position).to_bytes()
    end = position.encode() if isinstance(position, str) else position
    if end not in (b"-", b"+"):
        id_from_bytes(end.removeprefix(b"("))
    return end


def message_of(channel: str, entry: list[Any]) -> Message:
    """Makes a message from an entry as XRANGE has it: its id and its fields."""
    id_, flat = id_from_bytes(entry[0]), entry[1]
    if len(flat) == 2 and flat[0] == b"message":
        return Message(channel, id_, flat[1])
    return Message(channel, id_, b"", fields=dict(zip(flat[::2], flat[1::2], strict=True)))


def _next_count(count: int, entries: list[list[Any]]) -> int:
    """Pages grow until they reach the wanted size, which is estimated from the last page."""
    size = sum(sum(map(len, fields)) + 64 for _, fields in entries)
    return max(1, min(PAGE_COUNT_MAX, count * 4, count * CLIENT_PAGE_BYTES_TARGET // max(size, 1)))

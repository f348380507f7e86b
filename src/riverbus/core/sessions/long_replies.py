"""Replies with long arrays are encoded in steps: 100,000 entries take 0.1 s, and the node has others to serve."""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Generator, Iterable
from itertools import accumulate
from operator import itemgetter
from typing import TYPE_CHECKING

from riverbus.commands import Pairs
from riverbus.limits import KIB
from riverbus.messages import XADD, EncodedArray, Entries, EntryRun, Reply, Several

if TYPE_CHECKING:
    from riverbus.core.ports import ReplyEncoder

COMPOUND = frozenset((list, dict, Pairs))  # the types of replies that may be long
ITEMS_PER_STEP = 1000  # 1 to 3 ms
_FIELDS_PER_STEP = 32 * ITEMS_PER_STEP  # names and values of entries: 10 ms
_ENTRY_BYTES_PER_STEP = 256 * KIB  # 20 ms, if they are fields of one byte
_value_of = itemgetter(1)


def is_long(reply: Reply) -> bool:
    """Does it hold an array of more items than a step encodes?"""
    if type(reply) is list:
        if len(reply) > ITEMS_PER_STEP:
            return True
        return any(map(is_long, filter(_may_be_long, reply))) or sum(map(_fields_in, reply)) > _FIELDS_PER_STEP
    if type(reply) is dict:
        return any(map(is_long, reply.values()))
    if type(reply) is Entries:
        count = size = 0
        for _, kind, bodies in reply.runs:
            count += len(bodies)
            size += sum(map(len, bodies)) if kind == XADD and count <= ITEMS_PER_STEP else 0
        return count > ITEMS_PER_STEP or size > _ENTRY_BYTES_PER_STEP
    return type(reply) is Pairs and any(map(is_long, map(_value_of, reply.items)))


def _may_be_long(item: Reply) -> bool:
    return type(item) is dict or type(item) is Pairs or (type(item) is list and len(item) > ITEMS_PER_STEP)


def _fields_in(item: Reply) -> int:
    """The number of its names and values, if it is an entry."""
    return len(item[1]) if type(item) is list and len(item) > 1 and type(item[1]) is list else 0


def _page_length(sizes: Iterable[int], most: int) -> int:
    """How many of the first items make a page. The one that fills it is the last."""
    totals = list(accumulate(sizes))
    return min(len(totals), bisect_left(totals, most) + 1)


def encoded_in_steps(encoder: ReplyEncoder, reply: Reply) -> Generator[None, None, Reply]:
    """The same reply, whose long arrays are bytes. They are emptied on the way: to free all at once is long, too."""
    if type(reply) is dict:
        whole: dict[Reply, Reply] = {}
        for key, value in reply.items():
            whole[key] = yield from encoded_in_steps(encoder, value)
        return whole
    if type(reply) is Pairs:
        pairs: list[tuple[bytes, Reply]] = []
        for key, value in reply.items:
            pairs.append((key, (yield from encoded_in_steps(encoder, value))))
        return Pairs(tuple(pairs))
    if type(reply) is Entries and is_long(reply):
        return (yield from _entries_in_steps(encoder, reply))
    if type(reply) is not list or not is_long(reply):
        return reply
    length = len(reply)
    parts: list[bytes] = []
    at = 0
    while at < length:
        page = reply[at : at + ITEMS_PER_STEP]
        del page[_page_length(map(_fields_in, page), _FIELDS_PER_STEP) :]
        reply[at : at + len(page)] = [None] * len(page)
        at += len(page)
        for number, item in enumerate(page):
            if is_long(item):
                page[number] = yield from encoded_in_steps(encoder, item)
        parts.append(encoder.encode(Several(tuple(page))))
        yield
    return EncodedArray(length, parts)


def _entries_in_steps(encoder: ReplyEncoder, entries: Entries) -> Generator[None, None, Reply]:
    length = in_page = size = 0
    parts: list[bytes] = []
    page: list[Reply] = []
    for first, kind, bodies in entries.runs:
        at = 0
        while at < len(bodies):
            some = bodies[at : at + ITEMS_PER_STEP]
            del some[_page_length(map(len, some), _ENTRY_BYTES_PER_STEP) :]
            page.append(EntryRun(first.plus(at), kind, some))
            in_page += len(some)
            at += len(some)
            size += sum(map(len, some))
            if in_page >= ITEMS_PER_STEP or size >= _ENTRY_BYTES_PER_STEP:
                parts.append(encoder.encode(Several(tuple(page))))
                length, in_page, size = length + in_page, 0, 0
                page.clear()
                yield
    parts.append(encoder.encode(Several(tuple(page))))
    return EncodedArray(length + in_page, parts)

"""A page of what one key holds: the report `key`. The node that is asked answers from its own replica.

A page ends at its `limit` of elements, or with the one that reaches KEY_PAGE_BYTES. Each element is cut, so neither the
work nor the answer grows with the key. The cursor is a string's offset, a collection's rank, or a stream's id.
"""

from __future__ import annotations

import re
from codecs import utf_8_decode
from functools import partial
from itertools import islice
from typing import TYPE_CHECKING, Any

import msgspec

from riverbus.commands.bounds import I64_MAX
from riverbus.commands.databases import stored_name
from riverbus.console.channels import database_of, number_of
from riverbus.console.history import id_of
from riverbus.console.keys import look_up, summary_of
from riverbus.console.streams import writer_of
from riverbus.core.delivery.reports import Given, limit_of, name_of_text, text_of
from riverbus.core.loop.cold_reads import fetching
from riverbus.core.loop.steps import Task
from riverbus.core.state.channels.history import View
from riverbus.core.state.collections.common import chunks_of
from riverbus.core.state.entries import message_fields
from riverbus.core.state.keys.key import CollectionKey, StreamKey, StringKey
from riverbus.core.state.machine import StateMachine
from riverbus.limits import BYTES_PER_US, KEY_PAGE_BYTES, KEY_PARTS_SHOWN_MAX, TEXT_SHOWN_BYTES
from riverbus.messages import ID_MAX, ID_MIN, Message, MessageId
from riverbus.wire.redis.parsing import CommandError, checked_channel

if TYPE_CHECKING:
    from riverbus.core.sessions.registry import Registry

Fields = dict[str, object]
_CONTROL = re.compile(rb"[\x00-\x08\x0b\x0c\x0e-\x1f\x7f]")  # but not a tab or the end of a line
_READS = {"hash": "pairs", "zset": "pairs", "set": "names", "list": "values"}  # the method that reads a range
_VALUE_US, _ENTRY_US = 2, 20


class Value(msgspec.Struct, omit_defaults=True):
    """Stored bytes: `text` if they are UTF-8 without control characters, and otherwise `hex`."""

    bytes: int  # all of it
    shown: int  # the first so many of them are here
    text: str | None = None
    hex: str | None = None


def value_of(data: bytes, size_max: int) -> Value:
    """Returns up to `size_max` bytes of data as text, or else as hex. Text is cut between two characters."""
    head = data[:size_max]
    try:
        text, size = utf_8_decode(head, "strict", len(head) == len(data))
    except UnicodeDecodeError:
        pass
    else:
        if not _CONTROL.search(head):
            return Value(len(data), size, text=text)
    return Value(len(data), len(head), hex=head.hex())


def read(registry: Registry, given: Given) -> Task[object]:
    """Returns the `Summary` of a key, a page of its contents, and the `next` cursor.

    It takes `key`, `database`, `cursor` and `limit`. The answer's `type` is "none" if there is no such key. With a
    `limit` of 1, more of that element is shown.
    """
    name, limit = _name_of(given), limit_of(given)
    size_max = KEY_PAGE_BYTES if limit == 1 else TEXT_SHOWN_BYTES
    found, contents = yield from fetching(registry.reads.volume, partial(_opened, registry, name, database_of(given)))
    if isinstance(contents, StringKey):
        found |= _string(contents, number_of(given, "cursor", 0, I64_MAX))
        yield min(contents.size, KEY_PAGE_BYTES) // BYTES_PER_US
    elif isinstance(contents, CollectionKey):
        found |= yield from _elements(contents, number_of(given, "cursor", 0, I64_MAX), limit, size_max)
    elif contents is not None:
        last = id_of(given["cursor"]) if "cursor" in given else ID_MAX
        found |= yield from _entries(registry, contents, last, limit, size_max)
    return found


def _name_of(given: Given) -> bytes:
    """Reads the parameter `key` as a name. Raises ValueError if it is missing or invalid."""
    if "key" not in given:
        raise ValueError("key must be given, as in key=user:7")
    try:
        return checked_channel(name_of_text(given["key"]))
    except CommandError as error:
        raise ValueError(str(error).removeprefix("ERR ")) from None


def _opened(registry: Registry, name: bytes, database: int) -> tuple[Fields, StringKey | CollectionKey | View | None]:
    """The facts about a key, and a frozen copy of its contents."""
    machine, key, now_ms = look_up(registry, stored_name(name, database))
    if key is None:
        return {"name": text_of(name), "type": "none", "next": None}, None
    found: Fields = msgspec.structs.asdict(summary_of(machine, key, name, now_ms))
    if not isinstance(key, StreamKey):
        return found, key.frozen()
    view = machine.view(key.log_name)
    assert view is not None
    return found | _stream_facts(machine, key, view), view.frozen()


def _string(key: StringKey, start: int) -> Fields:
    """Returns a page of a string's value, from the byte `start` on.

    A page of binary data is short, because its dump is five times as long.
    """
    rest = key.part(start, start + KEY_PAGE_BYTES + 1)
    if (value := value_of(rest, KEY_PAGE_BYTES)).text is None:
        value = value_of(rest, TEXT_SHOWN_BYTES)
    value.bytes, stop = key.size, start + value.shown
    return {"start": start, "value": value, "next": str(stop) if stop < key.size else None}


def _elements(key: CollectionKey, start: int, limit: int, size_max: int) -> Task[Fields]:
    length = len(key.items)
    start, stop = min(start, length), min(start + limit, length)
    elements: list[Fields] = []
    chunk: list[Any] = next(chunks_of(key.items, getattr(type(key.items), _READS[key.type_name]), start, stop), [])
    for each in chunk:
        if key.type_name == "hash":
            elements.append({"field": value_of(each[0], TEXT_SHOWN_BYTES), "value": value_of(each[1], size_max)})
        elif key.type_name == "zset":
            elements.append({"value": value_of(each[0], size_max), "score": repr(each[1]).removesuffix(".0")})
        else:
            elements.append({"value": value_of(each, size_max)})
    stop = start + len(elements)
    yield 2 * _VALUE_US * len(elements) + key.items.measure(start, stop, KEY_PAGE_BYTES)[1] // BYTES_PER_US
    return {"start": start, "elements": elements, "next": str(stop) if stop < length else None}


# --- streams ----------------------------------------------------------------------------------------------------------


def _stream_facts(machine: StateMachine, key: StreamKey, view: View) -> Fields:
    """Describes a stream: its last id, storage, groups, HTTP state and writer.

    `has_history`: the report `history` shows these entries under the key's name.
    """
    groups, room = [], KEY_PAGE_BYTES
    for name in islice(sorted(key.groups), KEY_PARTS_SHOWN_MAX):
        if (room := room - len(name)) < 0:
            break
        groups.append(text_of(name))
    state = key.http
    return {
        "last_id": str(view.channel.last_id),
        "is_on_disk": key.is_on_disk,
        "has_history": machine.shown_name(key.log_name) == key.name,
        "groups": groups,
        "group_count": len(key.groups),
        "http": state and {"content_type": text_of(state.content_type), "is_closed": state.is_closed},
        "writer": writer_of(key),
    }


def _entries(registry: Registry, view: View, last: MessageId, limit: int, size_max: int) -> Task[Fields]:
    """Reads a page of a stream's entries from `last` on, the newest first.

    They are read one by one, because any of them may be far larger than the average.
    """
    entries: list[Fields] = []
    room = KEY_PAGE_BYTES
    while found := (yield from fetching(registry.reads.volume, partial(view.range, ID_MIN, last, 1, True))):
        [message] = found
        if len(entries) == limit or room <= 0:
            return {"entries": entries, "next": str(message.id)}
        entries.append((yield from _entry(message, size_max)))
        room -= len(message.body)
        last = message.id.previous()  # no entry has the id 0-0
    return {"entries": entries, "next": None}


def _entry(message: Message, size_max: int) -> Task[Fields]:
    """Returns a stream entry's id and fields as XRANGE has them, as far as they fit into `size_max` together."""
    parts = message_fields(message.kind, message.body)
    fields, room = [], size_max
    for name, value in islice(zip(parts[::2], parts[1::2], strict=True), KEY_PARTS_SHOWN_MAX):
        if room <= 0:
            break
        fields.append({"field": value_of(name, TEXT_SHOWN_BYTES), "value": value_of(value, room)})
        room -= len(name) + len(value)
    yield _ENTRY_US + _VALUE_US * len(parts) + len(message.body) // BYTES_PER_US
    return {"id": str(message.id), "fields": fields, "field_count": len(parts) // 2}

"""Joins the tokens of an answer to its text: the report `stream text`.

A token is a JSON string, or is in one of the fields that models and their SDKs use. Other messages add nothing.
"""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING

import msgspec

from riverbus.commands import media_type
from riverbus.core.delivery.reports import Given, name_of_text
from riverbus.core.loop.cold_reads import fetching
from riverbus.core.loop.steps import Task
from riverbus.core.ports.queries import ReadStream
from riverbus.core.state.entries import message_fields
from riverbus.limits import BYTES_PER_US, KEY_PAGE_BYTES, TEXT_WHOLE_BYTES
from riverbus.messages.http_streams import JSON, OLDEST

if TYPE_CHECKING:
    from riverbus.core.sessions.registry import Registry

REPORT = "stream text"
_FIELDS = ("text", "delta", "content", "token", "choices", "message", "response")
_MESSAGE_US = 5


def read(registry: Registry, given: Given) -> Task[object]:
    """Returns the `text` of the first TEXT_WHOLE_BYTES of the stream `key`, and `is_text_cut` if it has more."""
    query = ReadStream(name_of_text(given.get("key", "")), OLDEST, None, KEY_PAGE_BYTES)
    shard = registry.backend.shard_of(query.key)
    text = bytearray()
    room = TEXT_WHOLE_BYTES
    while room >= 0:
        page = yield from fetching(registry.reads.volume, lambda: registry.backend.query(shard, query))
        if page.facts is None or page.status != "found":
            break
        token_of = partial(_token_of, media_type(page.facts.content_type))
        for kind, body in [(kind, body) for kind, _, bodies in page.runs for body in bodies]:
            room -= len(body)
            if room < 0:
                break
            text += token_of(message_fields(kind, body))
            yield _MESSAGE_US + len(body) // BYTES_PER_US
        if page.cursor == page.facts.tail:
            break
        query.after = page.cursor
        query.incarnation = page.facts.incarnation
    return {"text": text.decode(errors="replace"), "is_text_cut": room < 0}


def _token_of(media: bytes, fields: list[bytes]) -> bytes:
    if media != JSON:
        return b"".join(fields[1::2]) if media.startswith(b"text/") else b""
    values = dict(zip(fields[::2], fields[1::2], strict=True))
    if b"data" not in values:
        return next((values[name] for name in map(str.encode, _FIELDS) if name in values), b"")
    try:
        return _text_in(msgspec.json.decode(values[b"data"])).encode()
    except ValueError, msgspec.DecodeError, RecursionError:
        return values[b"data"]


def _text_in(value: object) -> str:
    if isinstance(value, dict):
        texts = (_text_in(value[name]) for name in _FIELDS if name in value)
        return next(filter(None, texts), "")
    if isinstance(value, list):
        return "".join(map(_text_in, value))
    return value if isinstance(value, str) else ""

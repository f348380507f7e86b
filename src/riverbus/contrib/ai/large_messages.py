"""Keeps a large message in a stream of its own, NAME/messages/HASH. The log then has a stub, which names the hash."""

from __future__ import annotations

from hashlib import sha256
from json import loads
from typing import Any

from riverbus.client.stream_json import json_of
from riverbus.client.streams import Stream
from riverbus.contrib.ai.chunks import Json, omit
from riverbus.contrib.ai.streams import ChatStreams, create_with, read_contents, renew
from riverbus.contrib.ai.turns import BadTurn, is_message
from riverbus.limits import CHAT_INLINE_BYTES_MAX, MESSAGE_BYTES_MAX

_PIECE_CHARACTERS = 500_000  # JavaScript counts some characters twice
_PREVIEW_CHARACTERS = 200


async def store_large(streams: ChatStreams, entry: Json, inline_bytes_max: int) -> Json:
    """Stores an entry's large messages, and returns it with stubs. The limit excludes `earlier`. Raises BadTurn."""
    texts: dict[str, str] = {}

    def shortened(message: Json, bytes_max: int = CHAT_INLINE_BYTES_MAX) -> Json:
        body = json_of(message)
        if len(body) <= bytes_max:
            return message
        digest = sha256(body).hexdigest()
        texts[digest] = body.decode()
        return _stub_of(message, digest)

    name = _message_field(entry)
    short = entry | {name: shortened(entry[name], inline_bytes_max)} if name in entry else entry
    if "earlier" in entry:
        short = short | {"earlier": list(map(shortened, entry["earlier"]))}
    if (size := len(json_of(short))) > MESSAGE_BYTES_MAX:
        raise BadTurn(
            f"a turn must have at most {MESSAGE_BYTES_MAX} bytes beside large messages, got {size}", status=413
        )
    for digest, text in texts.items():
        await _write_text(streams.message(digest), text)
    return short


async def read_whole(streams: ChatStreams, message: Json) -> Json:
    """Returns the message that a stub stands for, or its preview if that is lost. Other messages pass through."""
    return await read_version(streams, message) or omit(message, "stored")


async def read_version(streams: ChatStreams, message: Json) -> Json | None:
    """Returns a message in full, or None if its stream is gone."""
    if not is_stub(message):
        return message
    text = await _read_text(streams.message(message["stored"]))
    return None if text is None else dict(loads(text))


async def _write_text(stream: Stream, text: str) -> None:
    """Stores a text in pieces, unless the stream has it. Each regeneration brings its question again."""
    await renew(stream)
    if await _read_text(stream) is not None:
        return
    starts = range(0, len(text), _PIECE_CHARACTERS)
    for index, start in enumerate(starts):
        piece = {"index": index, "count": len(starts), "text": text[start : start + _PIECE_CHARACTERS]}
        await create_with(stream, piece)


async def _read_text(stream: Stream) -> str | None:
    contents = await read_contents(stream)
    cuts: dict[int, dict[int, str]] = {}  # by their count: writers may cut the same text differently
    for piece in contents.payloads if contents else ():
        texts = cuts.setdefault(piece["count"], {})
        texts[piece["index"]] = piece["text"]
        if len(texts) == piece["count"]:
            return "".join(texts[index] for index in sorted(texts))
    return None


def is_stub(message: Any) -> bool:
    return is_message(message) and isinstance(message.get("stored"), str)


def digests_in(entry: Json) -> list[str]:
    messages: list[Any] = [entry.get(_message_field(entry)), *entry.get("earlier", ())]
    return [message["stored"] for message in messages if is_stub(message)]


def _message_field(entry: Json) -> str:
    return "question" if "id" in entry else "message"


def _stub_of(message: Json, digest: str) -> Json:
    text = "".join(str(part.get("text", "")) for part in message["parts"] if part["type"] == "text")
    preview = {"type": "text", "text": text[:_PREVIEW_CHARACTERS]}
    return {"id": message["id"], "role": message["role"], "parts": [preview], "stored": digest}

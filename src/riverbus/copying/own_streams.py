"""Finds the streams that belong to Riverbus' own features: answers, conversations, and streams over HTTP.

A Redis never had them, so their absence there is no reason to delete them. Channels, apps and the receipts of outboxes
are no keys, and need no such care.
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from typing import Any

from riverbus.copying.keys import STREAM, Key
from riverbus.copying.server import Server

# Without an app, only their names and deadlines mark these (docs/reference/conversation-format.md).
_OF_CONVERSATION = re.compile(rb"/(turns|deletions|(answers|messages|journals)/[^/]+)$")


async def find_own(server: Server, keys: Sequence[Key]) -> set[bytes]:
    """Returns the names of the keys that are such streams, or may be."""
    return {key.name for key, state, app in await _examine(server, keys) if _may_be_own(key, state, app)}


async def find_with_state(server: Server, keys: Sequence[Key]) -> set[bytes]:
    """Returns the names of the streams with state that no Redis command can reproduce.

    No command shows a content type, but only the streams of apps can have one.
    """
    return {
        key.name
        for key, state, app in await _examine(server, keys)
        if (isinstance(state, dict) and _has_state(state)) or not (app is None or isinstance(app, Exception))
    }


async def find_channels(server: Server, streams: Sequence[Key]) -> set[bytes]:
    """Returns the names of the streams that are also the history of their channel (`streams = "shared"`)."""
    keys = streams if server.is_riverbus else ()
    lengths = await server.ask([(b"BUS.LEN", key.name) for key in keys])
    return {key.name for key, length in zip(keys, lengths, strict=True) if length == key.length}


async def _examine(server: Server, keys: Sequence[Key]) -> list[tuple[Key, Any, Any]]:
    """Returns each stream at a Riverbus with its state and its app."""
    streams = [key for key in keys if key.type == STREAM and server.is_riverbus]
    states = await server.ask([(b"BUS.READ", key.name, b"LAST", b"0") for key in streams])
    apps = await server.ask([(b"BUS.APP", b"STREAM", key.name) for key in streams])
    return list(zip(streams, states, apps, strict=True))


def _has_state(state: dict[bytes, Any]) -> bool:
    return bool(state[b"attempt"] or state[b"closed"])


def _may_be_own(key: Key, state: Any, app: Any) -> bool:
    """True if the stream may belong to an app or a conversation, which includes a stream whose state was refused."""
    if app is not None or not isinstance(state, dict):
        return True
    may_be_of_library = key.deadline is not None and _OF_CONVERSATION.search(key.name) is not None
    return _has_state(state) or may_be_of_library

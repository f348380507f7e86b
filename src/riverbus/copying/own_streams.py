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
    streams = [key for key in keys if key.type == STREAM and server.is_riverbus]
    states = await server.ask([(b"BUS.READ", key.name, b"LAST", b"0") for key in streams])
    apps = await server.ask([(b"BUS.APP", b"STREAM", key.name) for key in streams])
    return {key.name for key, state, app in zip(streams, states, apps, strict=True) if _may_be_own(key, state, app)}


async def find_with_state(server: Server, keys: Sequence[Key]) -> set[bytes]:
    """Returns the names of the streams that have had a writer or are closed, which no Redis command can reproduce."""
    names = [key.name for key in keys if key.type == STREAM and server.is_riverbus]
    states = await server.ask([(b"BUS.READ", name, b"LAST", b"0") for name in names])
    return {name for name, state in zip(names, states, strict=True) if isinstance(state, dict) and _has_state(state)}


def _has_state(state: dict[bytes, Any]) -> bool:
    return bool(state[b"attempt"] or state[b"closed"])


def _may_be_own(key: Key, state: Any, app: Any) -> bool:
    """A refusal, as by Riverbus 0.6, leaves it in doubt."""
    if app is not None or not isinstance(state, dict):
        return True
    may_be_of_library = key.deadline is not None and _OF_CONVERSATION.search(key.name) is not None
    return _has_state(state) or may_be_of_library

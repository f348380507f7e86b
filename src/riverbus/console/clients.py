"""Ends a client's connection, whichever node it is at: the topic `disconnect`. core/sessions/clients.py lists them."""

from __future__ import annotations

from typing import TYPE_CHECKING

from riverbus.core.delivery.topics import Given
from riverbus.core.roster import name_of

if TYPE_CHECKING:
    from riverbus.core.sessions.registry import Registry


def disconnect(registry: Registry, given: Given) -> bool:
    """`node`, `id`. True: it was connected here, and is not any more."""
    if given.get("node") != name_of(registry.backend.topology().node):
        return False
    id_ = given.get("id", "")
    client = registry.by_id.get(int(id_)) if id_.isdecimal() else registry.pages.get(id_)
    if client is None or client.is_closed:
        return False
    client.disconnect(None)
    return True

"""Turns an application's event into a row of the outbox."""

from __future__ import annotations

from typing import Any, NamedTuple

from riverbus.client.web_events import checked_data
from riverbus.limits import SQL_OUTBOX_DATA_BYTES_MAX
from riverbus.messages.pusher import SOCKET_ID

RESET_CHANNEL = "riverbus-outbox"  # every live page subscribes to it
RESET_EVENT = "riverbus:reset"  # makes the pages of its channel load again
INSERT = "INSERT INTO riverbus_outbox (channel, event, data, socket_id) VALUES (%s, %s, %s, %s)"


class NewRow(NamedTuple):
    """The parameters of INSERT."""

    channel: str
    event: str
    data: str
    socket_id: str | None


def reset_data_for(channel: str) -> str:
    """Returns the data of a reset on RESET_CHANNEL that is meant only for the pages of one channel.

    RESET_CHANNEL is public, so the data has a 16-bit hash instead of the name. `hashOf` in js/live-view.js must agree.
    """
    value = 0
    for byte in channel.encode():
        value = (value * 131 + byte) % 65521
    return f'{{"channel_hash":{value}}}'


def row_of(channel: str, event: str, data: Any, socket_id: str | None = None) -> NewRow:
    """Checks an event as `App.trigger` does, and returns its row. Raises ValueError and TypeError."""
    encoded = checked_data(channel, event, data)
    if len(encoded) > SQL_OUTBOX_DATA_BYTES_MAX:
        raise ValueError(f"data must have at most {SQL_OUTBOX_DATA_BYTES_MAX} bytes as JSON, got {len(encoded)}")
    if socket_id and SOCKET_ID.fullmatch(socket_id) is None:
        raise ValueError(f"socket_id must be two numbers joined by a dot, such as 123.456, got {socket_id[:50]!r}")
    return NewRow(channel, event, encoded.decode(), socket_id or None)

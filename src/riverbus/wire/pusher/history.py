"""The query and the JSON of `GET /apps/ID/channels/NAME/history`. Their names are Sockudo's, where it has one.

A cursor is a message id. That needs no escapes in a URL, so all server libraries sign it alike.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping

from riverbus.limits import HISTORY_PAGE_EVENTS, HISTORY_PAGE_EVENTS_MAX
from riverbus.messages import Message, MessageId
from riverbus.messages.history_pages import HistoryPage, HistoryQuery
from riverbus.messages.pusher import BadRequest
from riverbus.messages.refusals import Cause
from riverbus.wire.pusher.encoder import read_event
from riverbus.wire.pusher.reading import read_id
from riverbus.wire.redis.parsing import CommandError

_NEWEST_FIRST, _OLDEST_FIRST = "newest_first", "oldest_first"
_IS_NEWEST_FIRST = {_NEWEST_FIRST: True, "backwards": True, _OLDEST_FIRST: False, "forwards": False}
# To ignore one of these would return events that the caller has excluded.
_SOCKUDO_BOUNDS = ("start", "end", "start_serial", "end_serial", "start_time_ms", "end_time_ms")
_NUMBER = re.compile("[0-9]{1,9}")


def read_query(query: Mapping[str, str]) -> HistoryQuery:
    """Parses a request's parameters. An empty one counts as absent. Raises BadRequest."""
    for name in _SOCKUDO_BOUNDS:
        if query.get(name):
            raise BadRequest(Cause.HISTORY_BOUND_UNSUPPORTED(name=name))
    limit = query.get("limit") or str(HISTORY_PAGE_EVENTS)
    if _NUMBER.fullmatch(limit) is None or not 1 <= int(limit) <= HISTORY_PAGE_EVENTS_MAX:
        raise BadRequest(
            Cause.PARAMETER_INVALID(name="limit", rule=f"a whole number from 1 to {HISTORY_PAGE_EVENTS_MAX}", got=limit)
        )
    direction = query.get("direction") or _NEWEST_FIRST
    if direction not in _IS_NEWEST_FIRST:
        raise BadRequest(
            Cause.PARAMETER_INVALID(name="direction", rule=f"{_NEWEST_FIRST} or {_OLDEST_FIRST}", got=direction)
        )
    return HistoryQuery(int(limit), _IS_NEWEST_FIRST[direction], _read_cursor(query.get("cursor", "")))


def _read_cursor(text: str) -> MessageId | None:
    try:
        return read_id(text) if text else None
    except CommandError:
        rule = "a page's next_cursor, or an event's id such as 1700000000000-0"
        raise BadRequest(Cause.PARAMETER_INVALID(name="cursor", rule=rule, got=text)) from None


def page_json(
    name: str, query: HistoryQuery, page: HistoryPage, write_id: Callable[[MessageId], str]
) -> dict[str, object]:
    """Returns the response's body for a page of the channel `name`. `write_id` writes the ID that is for browsers."""
    return {
        "items": [_item(name, message) for message in page.events],
        "direction": _NEWEST_FIRST if query.is_newest_first else _OLDEST_FIRST,
        "limit": query.limit,
        "has_more": page.next_cursor is not None,
        "next_cursor": None if page.next_cursor is None else str(page.next_cursor),
        "last_id": write_id(page.last_id),
        "continuity": {"truncated_by_retention": page.has_gap},
    }


def _item(name: str, message: Message) -> dict[str, object]:
    event, data = read_event(message.body)
    return {
        "message_id": str(message.id),
        "published_at_ms": message.id.ms,
        "event_name": event.event,
        "message": {"event": event.event, "channel": name, "data": data},
    }

"""Reads a page of a channel's events for a backend, in either direction.

A page covers a range of ids, and the next page begins where it ends. So each loss is reported by the page whose range
has it, also if it happens between two requests. Entries of XADD are left out, as they are for subscribers. They count
against the page's bounds, so that its work is bounded whatever the channel holds.
"""

from __future__ import annotations

from collections.abc import Iterable

from riverbus import limits
from riverbus.core.state.channels.history import dropped_until
from riverbus.core.state.machine import StateMachine
from riverbus.messages import ID_MIN, XADD, Message, MessageId
from riverbus.messages.history_pages import HistoryPage, HistoryQuery


def read_history_page(machine: StateMachine, channel: bytes, query: HistoryQuery) -> HistoryPage:
    """Reads the page that the query asks for. It may need the disk."""
    after, until = _range_of(query, machine.end(channel))
    if after >= until:
        return HistoryPage([], None, after, has_gap=False)
    view = machine.view(channel)
    messages = () if view is None else view.walk(after.next(), until, query.is_newest_first)
    events, next_cursor = _fill(messages, query.limit)
    if next_cursor is not None and query.is_newest_first:
        after = next_cursor.previous()
    elif next_cursor is not None:
        until = next_cursor
    dropped = machine.last_id(channel) if view is None else dropped_until(view.channel, view.cut_ms)
    spans_restore = any(after < (gap.ms, 0) <= until for gap in machine.store.restore_gaps.gaps)
    return HistoryPage(events, next_cursor, until, has_gap=dropped > after or spans_restore)


def _range_of(query: HistoryQuery, end: MessageId) -> tuple[MessageId, MessageId]:
    """Returns the ids that are left to read: those above the first, up to the second."""
    if query.cursor is None:
        return ID_MIN, end
    if not query.is_newest_first:
        return query.cursor, end
    before_cursor = max(ID_MIN, query.cursor.previous())
    return ID_MIN, min(before_cursor, end)


def _fill(messages: Iterable[Message], limit: int) -> tuple[list[Message], MessageId | None]:
    """Returns the events that fit a page, and the last id that it covers if messages remain. The first always fits."""
    events: list[Message] = []
    size = 0
    reached = None
    for count, message in enumerate(messages, start=1):
        size += len(message.body)
        is_event = message.kind != XADD
        is_over_limit = is_event and len(events) == limit
        is_over_bounds = size > limits.HISTORY_PAGE_BYTES or count > limits.HISTORY_PAGE_EVENTS_MAX
        if reached is not None and (is_over_limit or is_over_bounds):
            return events, reached
        if is_event:
            events.append(message)
        reached = message.id
    return events, None

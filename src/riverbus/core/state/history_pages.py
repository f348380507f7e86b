"""Reads one page of a channel's events, forward or backward, for an application's backend.

Each page covers a range of message IDs, and the next page starts where the previous page ended. Lost messages are
therefore always reported by the page whose range contains them, even if they were dropped between two requests.

Entries added by XADD are omitted, as they are for subscribers. The omitted entries still count toward the page's
limits, so that the work per page is bounded regardless of what the channel contains.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import NamedTuple

from riverbus import limits
from riverbus._native import Volume
from riverbus.core.loop.cold_reads import fetching
from riverbus.core.loop.steps import Task
from riverbus.core.state.channels.history import View, dropped_until
from riverbus.core.state.machine import StateMachine
from riverbus.messages import ID_MIN, XADD, Message, MessageId, is_time
from riverbus.messages.history_pages import HistoryPage, HistoryQuery


class _Retained(NamedTuple):
    """A channel at one moment. Entries that are applied while the page waits for the disk don't change it."""

    view: View | None
    dropped: MessageId
    end: MessageId
    restores: list[MessageId]
    is_cursor_lost: bool  # it is an id of an earlier cluster, or from before a rollback


def read_history_page(machine: Callable[[], StateMachine], channel: bytes, query: HistoryQuery) -> Task[HistoryPage]:
    """Reads the page that the query asks for. `machine` returns the shard's state, which a snapshot may replace."""
    volume = machine().store.volume
    view, dropped, end, restores, is_lost = yield from fetching(volume, lambda: _look_up(machine(), channel, query))
    after, until = _range_of(query, end)
    if after >= until:
        return HistoryPage([], None, until if is_lost else after, has_gap=is_lost)
    if view is None:
        events: list[Message] = []
        next_cursor = None
    else:
        events, next_cursor = yield from _fill(volume, view, after, until, query)
    if next_cursor is not None and query.is_newest_first:
        after = next_cursor.previous()
    elif next_cursor is not None:
        until = next_cursor
    spans_restore = any(after < restore <= until for restore in restores)
    return HistoryPage(events, next_cursor, until, has_gap=dropped > after or spans_restore or is_lost)


def _look_up(machine: StateMachine, channel: bytes, query: HistoryQuery) -> _Retained:
    view = machine.view(channel)
    dropped = machine.last_id(channel) if view is None else dropped_until(view.channel, view.cut_ms)
    if view is not None and view.channel.is_on_disk:  # any other is read within this step
        view = view.frozen()
    restores = [MessageId(gap.ms, 0) for gap in machine.store.restore_gaps.gaps]
    return _Retained(view, dropped, machine.end(channel), restores, _is_cursor_lost(machine, channel, query))


def _is_cursor_lost(machine: StateMachine, channel: bytes, query: HistoryQuery) -> bool:
    """True if the cursor is older than the shard, or if the page would continue after an event that is not known."""
    cursor = query.cursor
    if cursor is None:
        return False
    if machine.is_before_start(channel, cursor):
        return True
    is_plausible_time = is_time(cursor) and cursor.ms <= machine.time_ms + limits.RESUME_AHEAD_MS_MAX
    return not query.is_newest_first and not is_plausible_time and machine.is_unknown(channel, cursor)


def _range_of(query: HistoryQuery, end: MessageId) -> tuple[MessageId, MessageId]:
    """Returns the ids that are left to read: those above the first, up to the second."""
    if query.cursor is None:
        return ID_MIN, end
    if not query.is_newest_first:
        return query.cursor, end
    before_cursor = max(ID_MIN, query.cursor.previous())
    return ID_MIN, min(before_cursor, end)


def _fill(
    volume: Volume, view: View, after: MessageId, until: MessageId, query: HistoryQuery
) -> Task[tuple[list[Message], MessageId | None]]:
    """Returns the events that fit a page, and the last id that it covers if messages remain. The first always fits."""
    events: list[Message] = []
    count = size = 0
    reached = None
    while after < until:
        chunk = yield from fetching(volume, partial(view.chunk, after.next(), until, query.is_newest_first))
        if not chunk:
            break
        for message in chunk:
            count += 1
            size += len(message.body)
            is_event = message.kind != XADD
            is_over_limit = is_event and len(events) == query.limit
            is_over_bounds = size > limits.HISTORY_PAGE_BYTES or count > limits.HISTORY_PAGE_EVENTS_MAX
            if reached is not None and (is_over_limit or is_over_bounds):
                return events, reached
            if is_event:
                events.append(message)
            reached = message.id
        if query.is_newest_first:
            until = chunk[-1].id.previous()
        else:
            after = chunk[-1].id
    return events, None

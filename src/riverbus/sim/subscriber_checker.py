"""Checks that a plain subscriber receives every message or is disconnected (C35), and no earlier message (C36).

A plain subscriber uses SUBSCRIBE or PSUBSCRIBE, and has not asked for gap notifications. Each of its connections is a
session that begins with a "subscribe" event whose value is PLAIN, which lasts from the command to its confirmation. An
"end" event records that the connection was closed. Without it, the subscriber is connected until the history ends.

A message is due if it was first sent after the confirmation, and was acknowledged. A connection that has ended may lack
its last messages, but not a message that was acknowledged before one of its received messages was sent. The rules need
neither message IDs nor a read of the history, so they also apply to channels that retain nothing, and to Redis itself.
"""

from __future__ import annotations

from collections.abc import Hashable, Iterator
from math import inf
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from riverbus.sim.checkers import ChannelHistory, Event

PLAIN = "plain"


def everything_or_disconnected(history: ChannelHistory) -> Iterator[str]:
    """C35: a plain subscriber receives every message that is due, and no gap notification, until it is disconnected."""
    if not (sessions := _plain_sessions(history)):
        return
    sent_at: dict[Hashable, float] = {}  # the first attempt, because a retry may acknowledge an earlier effect
    for publish in history.publishes:
        sent_at[publish.value] = min(publish.invoked, sent_at.get(publish.value, inf))
    acknowledged_at = _acknowledgements(history)
    for name, events in sessions.items():
        operations = {event.operation for event in events}
        if "gap" in operations:
            yield f"{name} was sent a gap notification, which its library would not show"
        confirmed_at = next(event.done for event in events if event.value == PLAIN)
        received = {event.value for event in events if event.operation == "deliver"}
        until = max((sent_at.get(value, -inf) for value in received), default=-inf) if "end" in operations else inf
        due = [value for value, at in acknowledged_at.items() if confirmed_at < sent_at[value] and at < until]
        if missing := [value for value in due if value not in received]:
            yield f"{name} stayed connected, and missed {len(missing)} messages from {missing[0]!r} to {missing[-1]!r}"


def nothing_earlier(history: ChannelHistory) -> Iterator[str]:
    """C36: a plain subscriber receives no message that was acknowledged before it sent its SUBSCRIBE."""
    if not (sessions := _plain_sessions(history)):
        return
    acknowledged_at = _acknowledgements(history)
    for name, events in sessions.items():
        sent_at = next(event.invoked for event in events if event.value == PLAIN)
        for value in [event.value for event in events if event.operation == "deliver"]:
            if (at := acknowledged_at.get(value, inf)) < sent_at and not history.may_be_stored_twice(value):
                yield f"{name} subscribed at {sent_at:.4f}, and received {value!r}, which was acknowledged at {at:.4f}"


def _plain_sessions(history: ChannelHistory) -> dict[str, list[Event]]:
    return {name: events for name, events in history.sessions.items() if any(it.value == PLAIN for it in events)}


def _acknowledgements(history: ChannelHistory) -> dict[Hashable, float]:
    """Returns when each value was first acknowledged as committed."""
    acknowledged_at: dict[Hashable, float] = {}
    for publish in history.publishes:
        if publish.result == "ok" and not publish.is_early:
            acknowledged_at.setdefault(publish.value, publish.done)
    return acknowledged_at

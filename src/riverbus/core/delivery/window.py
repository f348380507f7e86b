"""How long a message stays in its channel's history, as far as that can be foreseen."""

from __future__ import annotations

from riverbus.core.state.channels.history import dropped_until, pieces_from
from riverbus.core.state.machine import StateMachine
from riverbus.messages import MessageId


def first_after(machine: StateMachine, channel: bytes, after: MessageId) -> int | None:
    """When the first retained message after an id was published, in milliseconds. None: there is none."""
    view = machine.view(channel)
    if view is None:
        return None
    piece = next(pieces_from(view.channel, *max(after.next(), (view.cut_ms + 1, 0))), None)
    return None if piece is None else piece.ms


def has_lost(machine: StateMachine, channel: bytes, after: MessageId) -> bool:
    """Is a message that followed this id gone already?"""
    view = machine.view(channel)
    return view is not None and dropped_until(view.channel, view.cut_ms) > after


def left_s(machine: StateMachine, channel: bytes, ms: int, now_ms: int) -> float | None:
    """In how many seconds a message of `ms` is dropped if others go on to come as before. None: nothing drops it.

    The channel's rule bounds the age, the number and the bytes of messages. While a bound is not reached, nothing is
    dropped for it; then each new message drops the oldest one.
    """
    view = machine.view(channel)
    if view is None or view.channel.is_explicit or not view.channel.length:  # a stream is trimmed by its clients
        return None
    kept, rule = view.channel, machine.rule_of(channel)
    oldest = next(pieces_from(kept, view.cut_ms + 1, 0), None)
    if oldest is None:
        return None
    covered_s = max(1, now_ms - oldest.ms) / 1000
    ahead_s = (ms - oldest.ms) / 1000  # for so long, older messages are dropped first
    left = [(ms + rule.age_ms - now_ms) / 1000]
    for size, most in ((kept.length, rule.count), (kept.retained_bytes, rule.bytes)):
        if size:
            left.append(ahead_s + max(0, most - size) / size * covered_s)
    return max(0.0, round(min(left), 1))

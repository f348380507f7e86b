"""Chooses the drop reason (core/model/counters.py) for an error that ends a web client's connection or a live read."""

from __future__ import annotations

from riverbus.core.model import counters
from riverbus.messages.refusals import Cause

_BY_CAUSE: dict[Cause, str | None] = {
    # A read that has lasted its usual time is complete, and a client that has left was not disconnected.
    **dict.fromkeys((Cause.READ_ENDED, Cause.READ_TIMED_OUT, Cause.CLIENT_GONE), None),
    **dict.fromkeys(
        (
            Cause.USER_BANNED,
            Cause.USER_REMOVED,
            Cause.ACCESS_CHANGED,
            Cause.AUTH_OUTDATED,
            Cause.TOKEN_REVOKED,
            Cause.TOKEN_SECRET_REMOVED,
            Cause.PROVIDER_CHANGED,
            Cause.PROVIDER_KEY_REMOVED,
        ),
        counters.WEB_ACCESS_ENDED,
    ),
    **dict.fromkeys((Cause.APP_KEY_UNKNOWN, Cause.APP_DISABLED, Cause.APP_CHANGED), counters.APP_CHANGED),
    **dict.fromkeys((Cause.ORIGIN_NOT_ALLOWED, Cause.NATIVE_CLIENTS_OFF), counters.APP_CHANGED),
    Cause.TOKEN_EXPIRED: counters.TOKEN_EXPIRED,
    Cause.PING_UNANSWERED: counters.WEB_SILENT,
    Cause.NO_MAJORITY: counters.NODE_UNFIT,
    Cause.NODE_NEARLY_FULL: counters.WEB_FULL,
    Cause.NODE_STOPS: counters.NODE_STOPPING,
    Cause.FRAME_INVALID: counters.PROTOCOL_ERROR,
    Cause.MESSAGE_DAMAGED: counters.PROTOCOL_ERROR,
    Cause.MESSAGE_TOO_LARGE: counters.WEB_OVERSIZED,
}


def drop_reason_of(cause: Cause) -> str | None:
    """Returns the reason to count, or None for a normal end. A cause that is not listed counts as WEB_FAILED."""
    return _BY_CAUSE.get(cause, counters.WEB_FAILED)

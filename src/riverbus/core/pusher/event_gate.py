"""Applies an app's `enabled`, `data` and `events_per_second` to the events that arrive over the Redis protocol.

Three kinds of commands carry an app's events: triggers (commands/pubsub.py), the requests of stream writers, and the
batches of an outbox. They count against the same rate as the HTTP API. All other Redis commands are restricted only by
ACLs, even under an app's prefix.

A refusal for the rate has the code BUSY, after which the writers and relays of every release wait and retry.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence

import msgspec

from riverbus.core.delivery.subscriber import Subscriber
from riverbus.core.model.counters import EVENT_LARGE, EVENTS_FAST
from riverbus.core.pusher.shared_limits import Rates
from riverbus.messages import ErrorReply
from riverbus.messages.pusher import App, Event, decode_json, is_target
from riverbus.messages.refusals import Cause, Reason

_DROP_REASONS = {Cause.EVENTS_TOO_FAST: EVENTS_FAST, Cause.EVENT_TOO_LARGE: EVENT_LARGE}
_events = msgspec.json.Decoder(Event)
_texts = msgspec.json.Decoder(str)

FindApp = Callable[[bytes], App | None]


def too_fast(app: App) -> Reason:
    return Cause.EVENTS_TOO_FAST(app=app.id, most=app.events_per_second)


class EventGate:
    """Implements `AppGate` of core/sessions/applied_entries.py."""

    def __init__(self, rates: Rates, app_of: FindApp, app_of_stream: FindApp) -> None:
        self._rates = rates
        self._app_of = app_of
        self._app_of_stream = app_of_stream

    def passes_whole(self, channel: bytes, payloads: Sequence[bytes], now: float) -> bool:
        """True if all of a trigger's events are admitted. Otherwise nothing is counted, and `admit_trigger` decides."""
        app = self._app_of(channel)
        if app is None:
            return True
        if not app.is_enabled or max(map(len, payloads)) > app.data_max:
            return False
        if app.events_per_second:
            if self._rates.left(app.id, app.events_per_second, now) < len(payloads):
                return False
            self._rates.count(app.id, len(payloads), now)
        return True

    def admit_trigger(
        self, session: Subscriber, channel: bytes, payloads: Sequence[bytes]
    ) -> tuple[int, ErrorReply | None]:
        """Returns how many of a trigger's first events are admitted, and the error for the remaining events."""
        app, count = self._app_of(channel), len(payloads)
        # The built-in app has an empty prefix, but `other:news` cannot be one of its channels.
        if app is None or (app.is_local and not is_target(channel.decode(errors="replace"))):
            return count, None
        if not app.is_enabled:
            return 0, self._refuse(session, app, Cause.APP_DISABLED(), count)
        size = max([_data_bytes(payload) for payload in payloads if len(payload) > app.data_max], default=0)
        if size > app.data_max:
            # The client resends the events of a refused run one by one, so only those refusals are counted.
            reason = Cause.EVENT_TOO_LARGE(most=app.data_max, got=size)
            return 0, self._refuse(session, app, reason, int(count == 1))
        if not app.events_per_second:
            return count, None
        now = session.backend.time()
        admitted = min(count, self._rates.left(app.id, app.events_per_second, now))
        self._rates.count(app.id, admitted, now)
        return admitted, None if admitted == count else self._refuse(session, app, too_fast(app), count - admitted)

    def refusal_of_stream_write(self, session: Subscriber, key: bytes) -> ErrorReply | None:
        """Counts a writer's request as one event, as over HTTP, or returns the error that refuses it."""
        return self._refusal(session, self._app_of_stream(key), 1)

    def refusal_of_outbox(self, session: Subscriber, outbox: bytes, rows: int) -> ErrorReply | None:
        """Counts the rows of an outbox's batch, or returns the error that makes its relay send the batch again later.

        `data` does not apply, because the application has already committed the rows.
        """
        return self._refusal(session, self._app_of(outbox), rows)

    def _refusal(self, session: Subscriber, app: App | None, count: int) -> ErrorReply | None:
        if app is None:
            return None
        if not app.is_enabled:
            return self._refuse(session, app, Cause.APP_DISABLED(), count)
        if self._rates.is_over(app.id, app.events_per_second, session.backend.time(), count):
            return self._refuse(session, app, too_fast(app), count)
        return None

    def _refuse(self, session: Subscriber, app: App, reason: Reason, count: int) -> ErrorReply:
        """Records that `count` events of an app were refused, and returns the error. Every refusal passes here."""
        if count and reason.cause in _DROP_REASONS:
            session.counters.drop(_DROP_REASONS[reason.cause], session.label)
        if reason.cause is Cause.EVENTS_TOO_FAST:
            return ErrorReply(f"BUSY {reason}")
        return ErrorReply(f"ERR app {app.id}: {reason}")


def _data_bytes(payload: bytes) -> int:
    """Returns the size of an event's data as the HTTP API measures it: a string counts without quotes and escapes."""
    try:
        data = bytes(decode_json(_events, payload).data)
        return len(_texts.decode(data).encode()) if data.startswith(b'"') else len(data)
    except ValueError, RecursionError:
        return len(payload)

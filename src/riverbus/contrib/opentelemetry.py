"""Reports to OpenTelemetry what a bus does: a span for each publish and each delivery, and metrics.

    bus = riverbus.connect(url, observer=Telemetry())

It uses the providers that the program has set, or those that it is given. Names follow OpenTelemetry's conventions for
messaging. A published message has no headers: both its spans have its id, and no link. Entries of streams and events
for web clients can carry a `traceparent`, to which `origin_of` returns the way back (docs/reference/integrations.md).
"""

from __future__ import annotations

import time
from collections.abc import Sequence

import msgspec
from opentelemetry import metrics, trace
from opentelemetry.context import Context
from opentelemetry.trace.propagation.tracecontext import TraceContextTextMapPropagator

from riverbus import Failover, Gap, Message, MessageId, Observer
from riverbus.messages.pusher import Event

SYSTEM = {"messaging.system": "riverbus"}
TRACEPARENT = "traceparent"
LIVE_NS = 10 * 10**9  # an older message was read from the history
_W3C = TraceContextTextMapPropagator()
_events = msgspec.json.Decoder(Event)


def traceparent() -> str:
    """Return the W3C `traceparent` value of the current span, or an empty string if there is no span.

    Pass the value to `App.trigger`, or as the `traceparent` field of XADD.
    """
    headers: dict[str, str] = {}
    _W3C.inject(headers)
    return headers.get(TRACEPARENT, "")


def origin_of(message: Message) -> trace.SpanContext | None:
    """Return the context of the span that sent a message, or `None` if the message has no valid `traceparent`."""
    parent = None
    if message.fields is not None:
        parent = message.fields.get(TRACEPARENT.encode(), b"").decode(errors="replace")
    elif TRACEPARENT.encode() in message.payload and message.payload.startswith(b"{"):
        try:
            parent = _events.decode(message.payload).traceparent
        except msgspec.DecodeError, UnicodeDecodeError, RecursionError:
            return None  # it is no event
    found = trace.get_current_span(_W3C.extract({TRACEPARENT: parent or ""}, Context())).get_span_context()
    return found if found.is_valid else None


class Telemetry(Observer):
    """An observer that records OpenTelemetry metrics and spans.

    Spans include the channel name. Metrics do not, because the number of channels is unbounded.
    """

    def __init__(
        self,
        tracer_provider: trace.TracerProvider | None = None,
        meter_provider: metrics.MeterProvider | None = None,
    ) -> None:
        self._tracer = trace.get_tracer("riverbus", tracer_provider=tracer_provider)
        meter = metrics.get_meter("riverbus", meter_provider=meter_provider)
        self._duration = meter.create_histogram("messaging.client.operation.duration", "s", "How long a publish took")
        self._sent = meter.create_counter("messaging.client.sent.messages", "{message}", "Messages that were published")
        self._consumed = meter.create_counter(
            "messaging.client.consumed.messages", "{message}", "Messages that the program took"
        )
        self._gaps = meter.create_counter("riverbus.client.gaps", "{gap}", "Gaps in subscriptions")
        self._failovers = meter.create_counter("riverbus.client.failovers", "{failover}", "Changes to another node")

    def on_published(
        self, channel: str, ids: Sequence[MessageId], count: int, seconds: float, error: BaseException | None
    ) -> None:
        attributes = SYSTEM | {"messaging.operation.name": "publish", "messaging.operation.type": "send"}
        if error is not None:
            attributes["error.type"] = type(error).__name__
        self._duration.record(seconds, attributes)
        self._sent.add(count, attributes)
        ended_at = time.time_ns()
        attributes["messaging.destination.name"] = channel
        if ids:
            attributes["messaging.message.id"] = str(ids[0])
        span = self._tracer.start_span(
            f"publish {channel}",
            kind=trace.SpanKind.PRODUCER,
            attributes=attributes | {"messaging.batch.message_count": count},
            start_time=ended_at - int(seconds * 1e9),
        )
        if error is not None:
            span.set_status(trace.StatusCode.ERROR, str(error))
        span.end(ended_at)

    def on_message(self, message: Message) -> None:
        """Count a delivered message, and record a span for its delivery.

        If the leader accepted the message within the last 10 seconds, the span starts at that time, according to the
        cluster's clock. Otherwise, the span starts at the time of delivery.
        """
        self._consumed.add(1, SYSTEM)
        attributes = SYSTEM | {"messaging.operation.name": "deliver", "messaging.operation.type": "receive"}
        attributes["messaging.destination.name"] = message.channel
        now = taken_at = time.time_ns()
        if message.id is not None:
            attributes["messaging.message.id"] = str(message.id)
            taken_at = message.id.ms * 10**6
        origin = origin_of(message)
        self._tracer.start_span(
            f"deliver {message.channel}",
            kind=trace.SpanKind.CONSUMER,
            attributes=attributes,
            links=[] if origin is None else [trace.Link(origin)],
            start_time=taken_at if 0 <= now - taken_at < LIVE_NS else now,
        ).end(now)

    def on_gap(self, gap: Gap) -> None:
        self._gaps.add(1, SYSTEM)

    def on_failover(self, failover: Failover) -> None:
        self._failovers.add(1, SYSTEM)

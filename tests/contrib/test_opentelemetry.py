"""The observer for OpenTelemetry, with providers that keep what they are given."""

from __future__ import annotations

import asyncio
from typing import Any
from unittest.mock import Mock

import msgspec
import pytest
from opentelemetry import metrics, trace

import riverbus
from riverbus import Message, NotAccepted
from riverbus.contrib.opentelemetry import TRACEPARENT, Telemetry, origin_of, traceparent
from riverbus.messages.pusher import Event
from tests.python_client.contract import take
from tests.python_client.fake_server import fake_cluster, url_of


class Instrument(metrics.Counter, metrics.Histogram):
    def __init__(self, name: str, amounts: dict[str, list[float]]) -> None:
        self.amounts = amounts.setdefault(name, [])

    def add(self, amount: float, *_: Any, **__: Any) -> None:
        self.amounts.append(amount)

    record = add


class Meters(metrics.NoOpMeterProvider):
    def __init__(self) -> None:
        self.amounts: dict[str, list[float]] = {}

    def get_meter(self, name: str, *_: Any, **__: Any) -> metrics.Meter:
        meter: Any = metrics.NoOpMeter(name)
        meter.create_counter = meter.create_histogram = lambda name, *_: Instrument(name, self.amounts)
        return meter


class Tracers(trace.NoOpTracerProvider):
    def __init__(self) -> None:
        self.spans: list[tuple[str, dict[str, Any]]] = []

    def get_tracer(self, *_: Any, **__: Any) -> trace.Tracer:
        tracer: Any = trace.NoOpTracer()

        def start_span(name: str, **options: Any) -> trace.Span:
            self.spans.append((name, options))
            return trace.INVALID_SPAN

        tracer.start_span = start_span
        return tracer


@pytest.mark.virtual_time
async def test_a_publish_is_a_span_and_all_is_counted(monkeypatch):
    monkeypatch.setattr("riverbus.client.bus.time", Mock(perf_counter=iter([10.0, 10.25, 20.0, 22.0]).__next__))
    tracers, meters = Tracers(), Meters()
    async with asyncio.timeout(20), fake_cluster() as nodes:
        telemetry = Telemetry(tracers, meters)
        async with (
            riverbus.connect(url_of(nodes), observer=telemetry, deadline=0.2) as bus,
            bus.subscribe("c") as messages,
        ):
            await bus.publish_many("c", ["1", "2"])
            await take(messages, 2)
            nodes[0].weather[b"BUS.PUBLISHRUN"] = ["CLUSTERDOWN no leader"] * 1000
            with pytest.raises(NotAccepted):
                await bus.publish("c", "3")
    (name, options), (_, first), (_, second), (_, failed) = tracers.spans
    assert name == "publish c"
    assert options["kind"] is trace.SpanKind.PRODUCER
    assert options["attributes"]["messaging.batch.message_count"] == 2
    ids = [each["attributes"]["messaging.message.id"] for each in (options, first, second)]
    assert ids[0] == ids[1] < ids[2]
    assert (first["kind"], first["links"]) == (trace.SpanKind.CONSUMER, [])
    assert "messaging.message.id" not in failed["attributes"]
    assert "error.type" not in options["attributes"]
    assert failed["attributes"]["error.type"] == "NotAccepted"
    assert meters.amounts["messaging.client.sent.messages"] == [2, 1]
    assert meters.amounts["messaging.client.consumed.messages"] == [1, 1]
    assert meters.amounts["messaging.client.operation.duration"] == [0.25, 2.0]


SPAN = trace.SpanContext(2**127 + 5, 2**63 + 7, is_remote=False)


def test_the_span_in_which_something_was_sent_is_found_again() -> None:
    assert traceparent() == ""
    with trace.use_span(trace.NonRecordingSpan(SPAN)):
        sent = traceparent()
        assert origin_of(Message("c", None, b"", fields={b"a": b"1"})) is None, "the reader's own span is no origin"
    event = msgspec.json.encode(Event("news", traceparent=sent))
    for message in (Message("c", None, event), Message("c", None, b"", fields={TRACEPARENT.encode(): sent.encode()})):
        found = origin_of(message)
        assert found is not None
        assert (found.trace_id, found.span_id) == (SPAN.trace_id, SPAN.span_id)
    for payload in (
        b"hello",
        b'{"traceparent":5,"event":"a"}',
        b'{"traceparent":"5","event":"a"}',
        b'{"traceparent\xff',
    ):
        assert origin_of(Message("c", None, payload)) is None

"""What pages get. The frames are read back with the parser of another implementation's client."""

from __future__ import annotations

import json
from base64 import b64decode
from typing import Any

import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st
from websockets.client import ClientProtocol
from websockets.frames import Frame, Opcode
from websockets.protocol import State
from websockets.uri import parse_uri

from riverbus.messages import ID_MIN, MessageId
from riverbus.messages.pusher import RESERVED_EVENTS, Event, Failure, Notice, SparingFrames
from riverbus.messages.refusals import Cause
from riverbus.wire.pusher.encoder import PusherEncoder

FIRST = MessageId(1_700_000_000_000, 7)
PAGES = PusherEncoder("1", b"1:")
RESUMING = PusherEncoder("1", b"1:", has_ids=True)
JSON = st.recursive(
    st.none() | st.booleans() | st.integers(-(2**63), 2**63) | st.text(),
    lambda inner: st.lists(inner, max_size=3) | st.dictionaries(st.text(), inner, max_size=3),
    max_leaves=8,
)


def frames(data: bytes) -> list[Frame]:
    """As a browser reads them: text has to be UTF-8."""
    client = ClientProtocol(parse_uri("ws://node/"), state=State.OPEN, max_size=None)
    client.receive_data(data)
    found = [event for event in client.events_received() if isinstance(event, Frame)]
    assert client.parser_exc is None
    return found


def events(data: bytes) -> list[dict[str, Any]]:
    found = [json.loads(bytes(frame.data).decode()) for frame in frames(data)]
    assert all(isinstance(event["event"], str) and isinstance(event["data"], str) for event in found)
    return found


def deliver(*payloads: bytes, encoder: PusherEncoder = PAGES, first: MessageId = FIRST) -> list[dict[str, Any]]:
    return events(encoder.deliver("bus", b"1:chat", None, first, payloads))


@pytest.mark.parametrize(
    ("payload", "event", "data"),
    [
        (b'{"event":"news","data":{"a":1}}', "news", '{"a":1}'),
        (b'{"event":"news","data":"{\\"a\\": 1}"}', "news", '{"a": 1}'),
        (b'{"event":"news","data":"text","socket":null}', "news", "text"),
        (b'{"event":"news"}', "news", ""),
        (b'{"data":1}', "message", '{"data":1}'),
        (b"hello", "message", "hello"),
        (b"", "message", ""),
        (b'{"event":"pusher:error","data":{}}', "message", '{"event":"pusher:error","data":{}}'),
        (b'{"event":"pusher_internal:x","data":""}', "message", '{"event":"pusher_internal:x","data":""}'),
        (b'{"event":"pushers","data":""}', "pushers", ""),
        (b"\xff\x00", "binary", "/wA="),
        (b'{"event":"news","data":"\xff"}', "binary", "eyJldmVudCI6Im5ld3MiLCJkYXRhIjoi/yJ9"),
        (b'{"event":"' + b"[" * 5000, "message", '{"event":"' + "[" * 5000),
        (b'{"a":' + b"[" * 5000, "message", '{"a":' + "[" * 5000),
    ],
)
def test_whatever_is_published_arrives_as_an_event(payload: bytes, event: str, data: str) -> None:
    assert deliver(payload) == [{"event": event, "channel": "chat", "data": data}]


def test_only_pages_that_resume_are_told_ids_and_only_of_what_has_one() -> None:
    assert [each["id"] for each in deliver(b"a", b"b", encoder=RESUMING)] == ["1700000000000-7", "1700000000000-8"]
    assert "id" not in deliver(b"a", encoder=RESUMING, first=ID_MIN)[0]


@given(st.lists(st.binary(max_size=300) | st.from_regex(rb'\{"event":.*\}', fullmatch=True), max_size=4))
def test_any_payload_is_a_valid_frame(payloads: list[bytes]) -> None:
    found = deliver(*payloads, encoder=RESUMING)
    assert len(found) == len(payloads)
    for payload, event in zip(payloads, found, strict=True):
        assert not event["event"].startswith(RESERVED_EVENTS)
        if event["event"] == "binary" and b"binary" not in payload:
            assert b64decode(event["data"]) == payload


@given(st.text().filter(lambda name: not name.startswith(RESERVED_EVENTS)), JSON, st.none() | st.text())
def test_an_event_arrives_as_it_was_published(name: str, data: object, socket: str | None) -> None:
    payload = msgspec.json.encode(Event(name, msgspec.Raw(msgspec.json.encode(data)), socket))
    (event,) = deliver(payload)
    assert event["event"] == name
    assert (event["data"] if isinstance(data, str) else json.loads(event["data"])) == data


@given(
    st.lists(st.tuples(st.sampled_from(["1.1", "2.2", None]), st.text(max_size=200)), min_size=1, max_size=5),
    st.sets(st.sampled_from(["1.1", "2.2", "3.3"])),
)
def test_a_page_gets_all_events_but_those_that_spare_it(sent: list[tuple[str | None, str]], sockets: set[str]) -> None:
    payloads = [msgspec.json.encode(Event("e", msgspec.Raw(msgspec.json.encode(text)), to)) for to, text in sent]
    data = PAGES.deliver("bus", b"1:chat", None, FIRST, payloads)
    assert isinstance(data, SparingFrames) == any(socket for socket, _ in sent)
    got = data.without(sockets)[0] if isinstance(data, SparingFrames) else data
    assert [event["data"] for event in events(got)] == [text for socket, text in sent if socket not in sockets]


def test_a_code_that_ends_the_connection_closes_it_and_another_does_not() -> None:
    error, close = frames(PAGES.fail(Failure(4001, Cause.CLIENT_DROPPED(problem="é" * 100))))
    assert json.loads(bytes(error.data)) == {
        "event": "pusher:error",
        "data": {"code": 4001, "message": "é" * 100, "error_code": "client_dropped"},
    }
    assert close.opcode is Opcode.CLOSE
    (error,) = frames(PAGES.fail(Failure(4301, Cause.CLIENT_EVENTS_OFF())))
    assert error.opcode is Opcode.TEXT


@given(JSON, st.none() | st.text())
def test_what_one_page_is_told_is_json_text(data: object, channel: str | None) -> None:
    (event,) = events(PAGES.notice(Notice("pusher:x", data, channel, str(FIRST))))
    assert json.loads(event["data"]) == data
    assert event.get("channel") == channel

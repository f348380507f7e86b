"""The WebSocket's bytes, however they are cut; and bytes that are no WebSocket's."""

from __future__ import annotations

import tracemalloc

import pytest
from hypothesis import given
from hypothesis import strategies as st
from websockets.client import ClientProtocol
from websockets.frames import Frame, Opcode
from websockets.protocol import State
from websockets.uri import parse_uri

from riverbus.limits import WEB_MESSAGE_BYTES_MAX
from riverbus.wire.pusher.websocket import WebSocket, text_frame


def client() -> ClientProtocol:
    return ClientProtocol(parse_uri("ws://node/"), state=State.OPEN, max_size=None)


def cut(data: bytes, at: list[int]) -> list[bytes]:
    ends = sorted({min(each, len(data)) for each in at} | {len(data)})
    return [data[start:end] for start, end in zip([0, *ends], ends, strict=False)]


@given(st.lists(st.lists(st.binary(max_size=200), min_size=1, max_size=3), max_size=4), st.lists(st.integers(0, 2000)))
def test_messages_arrive_whole_whatever_the_network_and_the_client_cut(
    messages: list[list[bytes]], at: list[int]
) -> None:
    page = client()
    for parts in messages:
        page.send_text(parts[0], fin=len(parts) == 1)
        for left, part in enumerate(parts[1:], 2 - len(parts)):
            page.send_ping(b"between")
            page.send_continuation(part, fin=left == 0)
    websocket = WebSocket()
    got = [message for data in cut(b"".join(page.data_to_send()), at) for message in websocket.receive(data)]
    assert got == [b"".join(parts) for parts in messages]
    assert websocket.held_bytes == 0
    assert not websocket.is_over
    page.receive_data(websocket.take_answer())
    pongs = [event for event in page.events_received() if isinstance(event, Frame)]
    assert [pong.opcode for pong in pongs] == [Opcode.PONG] * sum(len(parts) - 1 for parts in messages)


def test_empty_fragments_hold_no_memory() -> None:
    websocket = WebSocket()
    websocket.receive(b"\x01\x80mask")
    tracemalloc.start()
    for _ in range(5000):
        websocket.receive(b"\x00\x80mask")
    held, _ = tracemalloc.get_traced_memory()
    tracemalloc.stop()
    assert held < 5000
    websocket.release()


NO_FRAMES = [
    b"GET / HTTP/1.1\r\n" + bytes(100),
    b"\x81\x01x",  # not masked
    b"\x83\x80mask",  # a reserved opcode
    b"\xc1\x80mask",  # a reserved bit
    b"\x80\x80mask",  # continues nothing
    b"\x09\x80mask",  # a ping in fragments
]


@given(st.sampled_from(NO_FRAMES), st.binary(max_size=300), st.lists(st.integers(0, 400)))
def test_bytes_that_are_no_websocket_end_it(start: bytes, rest: bytes, at: list[int]) -> None:
    page, websocket = client(), WebSocket()
    assert [message for data in cut(start + rest, at) for message in websocket.receive(data)] == []
    assert websocket.is_over
    page.receive_data(websocket.take_answer())
    assert page.close_rcvd.code == 1002
    websocket.release()


@given(st.lists(st.binary(max_size=300), max_size=5))
def test_random_bytes_are_answered_with_whole_frames_or_not_at_all(chunks: list[bytes]) -> None:
    page, websocket = client(), WebSocket()
    for chunk in chunks:
        websocket.receive(chunk)
        page.receive_data(websocket.take_answer())
    assert page.parser_exc is None
    assert (page.close_rcvd is not None) == websocket.is_over
    websocket.release()


@pytest.mark.parametrize("parts", [1, 3])
def test_a_message_that_is_too_long_closes_the_connection(parts: int) -> None:
    page, websocket = client(), WebSocket()
    size = WEB_MESSAGE_BYTES_MAX // parts + 1
    page.send_text(bytes(size), fin=parts == 1)
    for left in range(parts - 2, -1, -1):
        page.send_continuation(bytes(size), fin=left == 0)
    assert websocket.receive(b"".join(page.data_to_send())) == []
    page.receive_data(websocket.take_answer())
    assert page.close_rcvd is not None
    assert page.close_rcvd.code == 1009
    assert websocket.is_over


@given(st.binary(max_size=70_000))
def test_a_client_reads_our_frames(text: bytes) -> None:
    page = client()
    page.receive_data(text_frame(text))
    (frame,) = page.events_received()
    assert isinstance(frame, Frame)
    assert bytes(frame.data) == text

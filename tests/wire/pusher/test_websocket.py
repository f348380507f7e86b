"""The WebSocket's bytes, however they are cut; and bytes that are no WebSocket's."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st
from websockets.client import ClientProtocol
from websockets.frames import Close, Frame, Opcode
from websockets.protocol import State
from websockets.uri import parse_uri

from riverbus._native import Answer, WebSocketReader, close_frame, data_frame
from riverbus.limits import WEB_MESSAGE_BYTES_MAX, WEB_PIECE_BYTES


class Pair:
    """A client, and the reader of its bytes."""

    def __init__(self) -> None:
        self.page = ClientProtocol(parse_uri("ws://node/"), state=State.OPEN, max_size=None)
        self.reader = WebSocketReader(WEB_MESSAGE_BYTES_MAX, WEB_PIECE_BYTES)

    def receive(self, data: bytes | None = None, at: list[int] | None = None) -> list[str | bytes]:
        """The messages in `data`, or else in what the client has to send. The client gets the answers."""
        items = []
        for piece in cut(b"".join(self.page.data_to_send()) if data is None else data, at or []):
            items += self.reader.receive_data(piece)
            while self.reader.has_more:
                items += self.reader.receive_data(b"")
        self.page.receive_data(b"".join(item.frames for item in items if isinstance(item, Answer)))
        return [item for item in items if not isinstance(item, Answer)]

    @property
    def close_code(self) -> int | None:
        assert self.reader.is_over == (self.page.close_rcvd is not None)
        return self.page.close_rcvd and self.page.close_rcvd.code


def cut(data: bytes, at: list[int]) -> list[bytes]:
    ends = sorted({min(each, len(data)) for each in at} | {len(data)})
    return [data[start:end] for start, end in zip([0, *ends], ends, strict=False)]


@given(st.lists(st.lists(st.binary(max_size=200), min_size=1, max_size=3), max_size=4), st.lists(st.integers(0, 2000)))
def test_messages_arrive_whole_whatever_the_network_and_the_client_cut(
    messages: list[list[bytes]], at: list[int]
) -> None:
    pair = Pair()
    for parts in messages:
        pair.page.send_binary(parts[0], fin=len(parts) == 1)
        for left, part in enumerate(parts[1:], 2 - len(parts)):
            pair.page.send_ping(b"between")
            pair.page.send_continuation(part, fin=left == 0)
    assert pair.receive(at=at) == [b"".join(parts) for parts in messages]
    assert (pair.reader.held_bytes, pair.close_code) == (0, None)
    pongs = [event for event in pair.page.events_received() if isinstance(event, Frame)]
    assert [pong.opcode for pong in pongs] == [Opcode.PONG] * sum(len(parts) - 1 for parts in messages)


@given(st.text(max_size=20), st.integers(0, 80))
def test_fragments_may_cut_a_character_of_a_text(text: str, at: int) -> None:
    pair = Pair()
    pair.page.send_text(text.encode()[:at], fin=False)
    pair.page.send_continuation(text.encode()[at:], fin=True)
    assert pair.receive() == [text]


@pytest.mark.parametrize("text", [b"\xff", b"\xc3", b"\xed\xa0\x80"])
def test_a_text_that_is_not_utf8_closes_the_connection(text: bytes) -> None:
    pair = Pair()
    pair.page.send_text(b"before")
    pair.page.send_text(text)
    pair.page.send_text(b"after")
    assert (pair.receive(), pair.close_code) == (["before"], 1007)


@pytest.mark.parametrize(("sent", "answered"), [(1000, 1000), (4000, 4000), (1005, 1002), (999, 1002), (5000, 1002)])
def test_a_close_is_echoed_if_a_client_may_send_its_code(sent: int, answered: int) -> None:
    pair = Pair()
    assert pair.receive(b"\x88\x82\0\0\0\0" + sent.to_bytes(2) + b"\x81\x80mask") == []
    assert pair.close_code == answered


def test_empty_fragments_hold_no_memory_and_others_are_counted() -> None:
    pair = Pair()
    pair.receive(b"\x02\x80mask" + b"\x00\x80mask" * 5000)
    assert pair.reader.held_bytes == 0
    pair.receive(b"\x00\x83maskabc" + b"\x80\x82maska")
    assert pair.reader.held_bytes == 3 + 7
    assert [len(message) for message in pair.receive(b"b")] == [5]
    assert pair.reader.held_bytes == 0


def test_a_call_reads_one_piece_of_a_long_input() -> None:
    reader = Pair().reader
    assert len(reader.receive_data(b"\x81\x82\0\0\0\0hi" * 1000)) == WEB_PIECE_BYTES // 8
    assert (reader.has_more, reader.held_bytes) == (True, 8000 - WEB_PIECE_BYTES)
    assert (reader.take_received_bytes(), reader.take_received_bytes()) == (8000, 0)


NO_FRAMES = [
    b"GET / HTTP/1.1\r\n" + bytes(100),
    b"\x81\x01x",  # not masked
    b"\x83\x80mask",  # a reserved opcode
    b"\xc1\x80mask",  # a reserved bit
    b"\x80\x80mask",  # continues nothing
    b"\x09\x80mask",  # a ping in fragments
    b"\x89\xfe\xff\xffmask",  # the header of a long ping
]


@given(st.sampled_from(NO_FRAMES), st.binary(max_size=300), st.lists(st.integers(0, 400)))
def test_bytes_that_are_no_websocket_end_it(start: bytes, rest: bytes, at: list[int]) -> None:
    pair = Pair()
    assert pair.receive(start + rest, at) == []
    assert (pair.close_code, pair.reader.held_bytes) == (1002, 0)


@given(st.lists(st.binary(max_size=300), max_size=5))
def test_random_bytes_are_answered_with_whole_frames_or_not_at_all(chunks: list[bytes]) -> None:
    pair = Pair()
    for chunk in chunks:
        pair.receive(chunk)
    assert pair.page.parser_exc is None
    assert (pair.page.close_rcvd is not None) == pair.reader.is_over


@pytest.mark.parametrize("parts", [1, 3])
def test_a_message_that_is_too_long_closes_the_connection_before_it_is_whole(parts: int) -> None:
    pair, size = Pair(), WEB_MESSAGE_BYTES_MAX // parts + 1
    pair.page.send_text(bytes(size), fin=parts == 1)
    for left in range(parts - 2, -1, -1):
        pair.page.send_continuation(bytes(size), fin=left == 0)
    assert pair.receive(b"".join(pair.page.data_to_send())[:-size]) == []
    assert pair.close_code == 1009


@given(st.sampled_from([0, 125, 126, 65_535, 65_536]) | st.integers(0, 70_000))
def test_a_client_reads_our_frames(size: int) -> None:
    page = Pair().page
    page.receive_data(data_frame(b"x" * size))
    assert page.events_received() == [Frame(Opcode.TEXT, b"x" * size)]


def test_a_long_reason_for_a_close_is_cut_between_characters() -> None:
    page = Pair().page
    page.receive_data(close_frame(4001, "é" * 100))
    assert page.close_rcvd == Close(4001, "é" * 61)

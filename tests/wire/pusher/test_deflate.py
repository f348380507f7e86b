"""Compressed messages in both directions, against the `websockets` library and against zlib's own streams."""

from __future__ import annotations

import tracemalloc
import zlib
from collections.abc import Callable
from random import Random
from unittest.mock import patch

import pytest
from websockets.extensions.permessage_deflate import PerMessageDeflate
from websockets.frames import Opcode

from riverbus import limits
from riverbus._native import Answer, Deflated, WebSocketReader, data_frame
from riverbus.wire.pusher.deflate import Deflater, inflated
from tests.wire.pusher.test_websocket import Pair, cut

LIMIT = limits.WEB_MESSAGE_BYTES_MAX
FIN, RSV1, RSV2 = 0x80, 0x40, 0x20
WHOLE = FIN | RSV1 | Opcode.TEXT


class DeflatingPair(Pair):
    def __init__(self, window_bits: int = 15, level: int = 6) -> None:
        super().__init__()
        self.page.extensions = [PerMessageDeflate(True, True, 15, window_bits, {"level": level})]
        self.reader = WebSocketReader(LIMIT, limits.WEB_PIECE_BYTES, allows_deflate=True)

    def receive(self, data: bytes | None = None, at: list[int] | None = None) -> list[str | bytes]:
        items = []
        for piece in cut(b"".join(self.page.data_to_send()) if data is None else data, at or []):
            items += inflated(self.reader.receive_data(piece), self.reader)
            while self.reader.has_more:
                items += inflated(self.reader.receive_data(b""), self.reader)
        self.page.receive_data(b"".join(item.frames for item in items if isinstance(item, Answer)))
        return [item for item in items if not isinstance(item, Answer)]


def frame(first_byte: int, payload: bytes) -> bytes:
    """A client's frame, masked by zeros."""
    size = bytes([0x80 | len(payload)]) if len(payload) < 126 else b"\xfe" + len(payload).to_bytes(2)
    return bytes([first_byte]) + size + bytes(4) + payload


def deflate(data: bytes, mode: int = zlib.Z_SYNC_FLUSH, window: bytes = b"") -> bytes:
    compressor = zlib.compressobj(wbits=-15, zdict=window)
    return (compressor.compress(data) + compressor.flush(mode)).removesuffix(b"\0\0\xff\xff")


def some_text(random: Random, words: int) -> str:
    return " ".join(random.choices(["order", "paid", "größe", "€", "🙂", random.randbytes(9).hex()], k=words))


# --- from clients -----------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("seed", range(40))
def test_messages_arrive_whole_however_they_are_compressed_fragmented_and_cut(seed: int) -> None:
    random = Random(seed)
    pair, sent, pings = DeflatingPair(random.randint(9, 15), random.randint(0, 9)), [], 0
    extensions = pair.page.extensions
    for _ in range(8):
        pair.page.extensions = extensions if random.random() < 0.8 else []
        size = random.choice([0, 1, 20, 2000])
        message = some_text(random, size) if random.random() < 0.7 else random.randbytes(size)
        data = message.encode() if isinstance(message, str) else message
        first, *parts = cut(data, [random.randint(0, len(data)) for _ in range(random.choice([0, 1, 4]))])
        (pair.page.send_text if isinstance(message, str) else pair.page.send_binary)(first, fin=not parts)
        for number, part in enumerate(parts, 1):
            pair.page.send_ping(b"between")
            pair.page.send_continuation(part, fin=number == len(parts))
        sent.append(message)
        pings += len(parts)
    assert pair.receive(at=[random.randrange(5000) for _ in range(30)]) == sent
    assert (pair.reader.held_bytes, pair.close_code) == (0, None)
    assert [pong.opcode for pong in pair.page.events_received()] == [Opcode.PONG] * pings


HELLO = b"Hello, hello"
FINAL = deflate(HELLO, zlib.Z_FINISH)


@pytest.mark.parametrize(
    ("payload", "text"),
    [
        (FINAL + b"\0", HELLO),
        (FINAL, HELLO),
        (deflate(HELLO) + b"\0\0\xff\xff\x01", HELLO),  # the empty block at the end is a final one
        (FINAL + deflate(HELLO, window=HELLO), HELLO * 2),  # refers to what came before the final block
        (FINAL * limits.DEFLATE_FINAL_BLOCKS_MAX + b"\0", HELLO * limits.DEFLATE_FINAL_BLOCKS_MAX),
        (b"\0", b""),
    ],
)
def test_a_final_block_ends_neither_the_message_nor_the_connection(payload: bytes, text: bytes) -> None:
    pair = DeflatingPair()
    assert pair.receive(frame(WHOLE, payload) * 2) == [text.decode()] * 2
    assert pair.close_code is None


BEGUN = frame(RSV1 | Opcode.TEXT, deflate(HELLO)[:3])
FAULTS = {
    "a reserved kind of block": (frame(WHOLE, b"\x06"), 1007),
    "no payload": (frame(WHOLE, b""), 1007),
    "cut short": (frame(WHOLE, deflate(HELLO)[:-3]), 1007),
    "refers to the message before": (frame(WHOLE, deflate(HELLO, window=HELLO)), 1007),
    "no block after a final one": (frame(WHOLE, FINAL + b"\xff"), 1007),
    "not UTF-8": (frame(WHOLE, deflate(b"a\xc3")), 1007),
    "too many final blocks": (frame(WHOLE, FINAL * (limits.DEFLATE_FINAL_BLOCKS_MAX + 2)), 1009),
    "too large over several final blocks": (frame(WHOLE, deflate(bytes(LIMIT // 2), zlib.Z_FINISH) * 3), 1009),
    "too large while compressed": (BEGUN + frame(Opcode.CONT, bytes(LIMIT - 1)), 1009),
    "RSV1 on a continuation": (BEGUN + frame(FIN | RSV1 | Opcode.CONT, deflate(HELLO)[3:]), 1002),
    "RSV1 on a ping": (frame(FIN | RSV1 | Opcode.PING, b""), 1002),
    "RSV1 on a close": (frame(FIN | RSV1 | Opcode.CLOSE, b""), 1002),
    "RSV2": (frame(WHOLE | RSV2, deflate(HELLO)), 1002),
    "a message within a message": (BEGUN + frame(WHOLE, deflate(HELLO)), 1002),
}


@pytest.mark.parametrize("fault", FAULTS)
def test_a_fault_closes_the_connection_after_the_messages_before_it(fault: str) -> None:
    pair, good, (bad, code) = DeflatingPair(), frame(WHOLE, deflate(HELLO)), FAULTS[fault]
    assert pair.receive(good + bad + good) == [HELLO.decode()]
    assert (pair.close_code, pair.reader.held_bytes) == (code, 0)


def test_a_compressed_message_is_a_fault_without_an_agreement() -> None:
    pair = Pair()
    assert (pair.receive(frame(WHOLE, deflate(HELLO))), pair.close_code) == ([], 1002)


def test_a_damaged_message_is_read_as_zlib_reads_it_or_closes_the_connection() -> None:
    random, codes = Random(0), set()
    for _ in range(500):
        pair, payload = DeflatingPair(), bytearray(deflate(some_text(random, 30).encode()))
        payload[random.randrange(len(payload))] ^= 1 << random.randrange(8)
        messages = pair.receive(frame(FIN | RSV1 | Opcode.BINARY, payload))
        assert messages == ([] if pair.close_code else [zlib.decompressobj(-15).decompress(payload + b"\0\0\xff\xff")])
        codes.add(pair.close_code)
    assert codes == {None, 1007}


def test_the_limit_and_its_close_are_those_of_a_plain_message() -> None:
    pair, plain = DeflatingPair(), Pair()
    for each in (pair, plain):
        each.page.send_binary(bytes(LIMIT))
        each.page.send_binary(bytes(LIMIT + 1))
        assert (each.receive(), each.close_code) == ([bytes(LIMIT)], 1009)
    assert pair.page.close_rcvd == plain.page.close_rcvd


def test_inflating_stops_at_the_limit() -> None:
    pair, data = DeflatingPair(), frame(WHOLE, deflate(bytes(100 * LIMIT)))
    tracemalloc.start()
    try:
        assert (pair.receive(data), pair.close_code) == ([], 1009)
        assert tracemalloc.get_traced_memory()[1] < 6 * LIMIT
    finally:
        tracemalloc.stop()


def test_a_piece_ends_with_its_first_compressed_message() -> None:
    reader, small = DeflatingPair().reader, frame(WHOLE, deflate(bytes(LIMIT)))
    assert 5 * len(small) < limits.WEB_PIECE_BYTES
    assert [type(item) for item in reader.receive_data(frame(FIN | Opcode.TEXT, b"a") + small * 5)] == [str, Deflated]
    assert (reader.has_more, reader.held_bytes) == (True, 4 * len(small))


# --- to clients -------------------------------------------------------------------------------------------------------


class Turns:
    def __init__(self) -> None:
        self.due: list[Callable[[], None]] = []
        self.deflater = Deflater(self.due.append)

    def next(self) -> None:
        while self.due:
            self.due.pop()()


def test_each_frame_can_be_read_by_a_client_that_has_seen_no_other() -> None:
    random, turns, compressed = Random(0), Turns(), 0
    for _ in range(200):
        text, page = some_text(random, random.choice([5, 60, 500, 8000])).encode(), DeflatingPair().page
        page.receive_data(data := turns.deflater.frame(text))
        assert [(each.opcode, each.data) for each in page.events_received()] == [(Opcode.TEXT, text)]
        assert (data[0] == WHOLE) == (len(data) < len(text)) == (len(text) >= limits.DEFLATE_BYTES_MIN)
        compressed += data[0] == WHOLE
        turns.next()
    assert 100 < compressed < 200


@pytest.mark.parametrize(
    "text",
    [b"a" * (limits.DEFLATE_BYTES_MIN - 1), Random(0).randbytes(1000), b"a" * (limits.DEFLATE_BYTES_PER_TURN + 1)],
    ids=["short", "does not shrink", "too long for a turn"],
)
def test_some_messages_go_as_they_are(text: bytes) -> None:
    assert Turns().deflater.frame(text) == data_frame(text)


def test_a_turn_compresses_so_much_and_sends_the_rest_as_it_is() -> None:
    turns, texts = Turns(), [letter.encode() * (limits.DEFLATE_BYTES_PER_TURN // 3) for letter in "abcde"]
    assert [turns.deflater.frame(text)[0] == WHOLE for text in [*texts, texts[0]]] == [1, 1, 1, 0, 0, 1]
    assert len(turns.due) == 1
    turns.next()
    assert [turns.deflater.frame(text)[0] for text in texts] == [WHOLE] * 5


def test_recent_frames_are_kept_up_to_a_limit() -> None:
    turns, size = Turns(), limits.DEFLATE_BYTES_PER_TURN
    texts = [bytes([number]) * size for number in range(limits.DEFLATE_RECENT_BYTES // size + 1)]
    with patch.object(turns.deflater, "compress", wraps=turns.deflater.compress) as compress:
        for text in [*texts, texts[-1], texts[0]]:
            turns.deflater.frame(text)
            turns.next()
    assert [call.args[0][0] for call in compress.call_args_list] == [*range(len(texts)), 0]

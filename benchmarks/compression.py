"""What does `http.compression` save of an event's bytes, and what does it cost?

    .venv/bin/python -m benchmarks.compression

Events have a JSON list of orders, drawn from a seed, and no two are equal. Each is encoded as for a channel's
subscribers, and inflated as if a client had sent it. Times are thread time for one event, in the best of five rounds.
"""

from __future__ import annotations

import time
import zlib
from collections.abc import Callable, Sequence
from random import Random

import msgspec

from riverbus import limits
from riverbus._native import WebSocketReader
from riverbus.messages import ID_MIN
from riverbus.wire.pusher.deflate import Deflater, inflated
from riverbus.wire.pusher.encoder import PusherEncoder

ORDERS = (1, 2, 8, 80, 800)  # in one event
ORDERS_PER_ROUND = 8000
ROUNDS = 5


def event(random: Random, orders: int) -> bytes:
    data = [
        {
            "id": random.randrange(1_000_000),
            "sku": random.randbytes(6).hex(),
            "status": random.choice(["open", "paid", "shipped"]),
            "price": random.randrange(10_000) / 100,
            "updated_at": f"2026-01-{random.randint(1, 28):02}T10:{random.randrange(60):02}:00Z",
        }
        for _ in range(orders)
    ]
    return msgspec.json.encode({"event": "App\\Events\\OrdersUpdated", "data": data})


def encode(events: Sequence[bytes], compresses: bool) -> list[bytes]:
    """Each event has a turn of its own."""
    due: list[Callable[[], None]] = []
    encoder, frames = PusherEncoder("1", b""), []
    encoder = encoder.deflating(Deflater(due.append)) if compresses else encoder
    for payload in events:
        frames.append(encoder.deliver("bus", b"private-orders.17", None, ID_MIN, [payload]))
        while due:
            due.pop()()
    return frames


def best_us(work: Callable[[], object], count: int) -> float:
    spent = []
    for _ in range(ROUNDS):
        began = time.thread_time()
        work()
        spent.append(time.thread_time() - began)
    return min(spent) / count * 1e6


def as_from_a_client(frame: bytes) -> bytes:
    """Masked by zeros."""
    start = {126: 4, 127: 10}.get(frame[1], 2)
    return bytes([frame[0], frame[1] | 0x80]) + frame[2:start] + bytes(4) + frame[start:]


def measure(orders: int, count: int) -> dict[str, float]:
    random = Random(orders)
    events = [event(random, orders) for _ in range(count)]
    frames = encode(events, True)
    reader = WebSocketReader(limits.MIB, limits.WEB_PIECE_BYTES, allows_deflate=True)
    items = [reader.receive_data(as_from_a_client(frame)) for frame in frames]
    return {
        "plain bytes": sum(map(len, encode(events, False))) / count,
        "compressed bytes": sum(map(len, frames)) / count,
        "plain us": best_us(lambda: encode(events, False), count),
        "compressed us": best_us(lambda: encode(events, True), count),
        "inflating us": best_us(lambda: [inflated(each, reader) for each in items], count),
    }


if __name__ == "__main__":
    print(f"zlib {zlib.ZLIB_RUNTIME_VERSION}")
    for size in ORDERS:
        print(", ".join(f"{name} {value:.1f}" for name, value in measure(size, ORDERS_PER_ROUND // size).items()))

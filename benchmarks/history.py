"""`python -m benchmarks.history`: what do 2,000,000 streams cost one node, at 1 GB and at 10 GB?

Riverbus, redis-server and JetStream get the same messages, one after the other, and each is measured once. It needs
22 GB of memory for Redis, and 30 GB of disk. docs/benchmarks/README.md has the method.
"""

from __future__ import annotations

import argparse
import random
import signal
import statistics
import sys
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from dataclasses import replace

from benchmarks import report, terminal
from benchmarks.harness import QUICK, SUSTAINED, BenchmarkError, Budget, Row, scratch_directory
from benchmarks.history_stores import JETSTREAM, PATIENCE_S, PAYLOAD_BYTES, Batch, JetStream, Redis, Riverbus, Store
from benchmarks.load import generate
from benchmarks.peers import REDIS, resp_call
from benchmarks.results import PUBLISHED, Results, this_machine

TITLE = "History on disk"
STREAMS = 2_000_000
BURSTS = (2, 22)  # consecutive messages to each short stream, in the first load and in the second
READ = 100  # each load gives each long stream so many messages, one by one from its start to its end
COLD_READS = 5
LIVE_RATE = 2_000
_PEER_NAMES = {REDIS: "Redis (1 server, synced every second)", JETSTREAM: "NATS JetStream (1 server, not synced)"}
_BATCH_MESSAGES = 2_000
_MB = 10**6
_POOL = 1 << 16  # different payloads: far more bytes than any block that a server compresses
_DICE = random.Random(0)
_PAYLOADS = [_DICE.randbytes(PAYLOAD_BYTES) for _ in range(_POOL + max(BURSTS))]

Figures = dict[str, float]


def _long_streams(streams: int) -> int:
    return streams // 2 // READ


def _batches(streams: int, burst: int) -> Iterator[Batch]:
    for start in range(0, streams, step := _BATCH_MESSAGES // burst):
        batch: Batch = []
        for number in range(start, min(start + step, streams)):
            at = number * burst % _POOL
            batch.append((b"run:%d" % number, _PAYLOADS[at : at + burst]))
            if number % 2:
                batch.append((b"room:%d" % (number // 2 % _long_streams(streams)), [_PAYLOADS[number % _POOL]]))
        yield batch


def _cold_read_ms(store: Store, streams: int) -> float:
    times, rooms = [], _long_streams(streams)
    for room in range(0, rooms, rooms // COLD_READS):
        store.uncache()
        with store.connect() as wire:
            began = time.monotonic()
            payloads = store.read_last(wire, b"room:%d" % room, READ)
            times.append((time.monotonic() - began) * 1000)
        if payloads != [_PAYLOADS[number % _POOL] for number in range(2 * room + 1, streams, 2 * rooms)]:
            raise BenchmarkError(f"{store.name} has given {len(payloads)} messages, and not the right ones")
    return statistics.median(times)


def _await_rest(store: Store, budget: Budget) -> None:
    until, before = time.monotonic() + PATIENCE_S, None
    while before != (before := store.files()) and time.monotonic() < until:
        time.sleep(2 * budget.warmup_seconds)


def _live_p99_ms(store: Store, budget: Budget) -> float:
    ports = {"publish_ports": [store.port], "subscribe_ports": [store.port]}
    outcome = generate(budget, **ports, subscribers=1, stamps=1, rate=LIVE_RATE, bytes=PAYLOAD_BYTES)
    if (times := outcome.must_be_complete().deliver_times) is None:
        raise BenchmarkError("nothing was delivered")
    return times.p99


def _disturbed_p99_ms(store: Store, streams: int, budget: Budget) -> float:
    """BUS.ERASE starts a compaction of all segments, and one client reads cold streams as fast as it can."""
    before = store.files("history")
    resp_call(store.port, "BUS.ERASE", "room:0")
    with ThreadPoolExecutor(1) as pool, store.connect() as wire:
        live = pool.submit(_live_p99_ms, store, budget)
        while not live.done():
            store.read_last(wire, b"room:%d" % _DICE.randrange(_long_streams(streams)), 2 * READ)
    written = sum(size for path, size in store.files("history").items() if path not in before)
    if written < 20 * _MB and not budget.is_quick:
        raise BenchmarkError("no compaction ran during the measurement")
    return live.result()


def _sample(kind: type[Store], streams: int, budget: Budget, figures: Figures) -> None:
    with scratch_directory() as directory, ExitStack() as stack:
        store = kind(directory, stack)
        store.start()
        for burst, size in zip(BURSTS, ("small", "large"), strict=True):
            began = time.monotonic()
            store.load(_batches(streams, burst))
            figures["rate"] = (store.stored - store.stored_before) / (time.monotonic() - began)
            figures[size], figures["late"] = store.resident_bytes() / _MB, store.late
            print(store.name, figures, flush=True)
        if kind is Redis:
            time.sleep(2 * budget.warmup_seconds)  # it may put off its writes for two seconds
        store.kill()
        store.uncache()
        figures["start"] = store.start()
        if kind is not Redis:
            _await_rest(store, budget)
            figures["space"] = sum(store.files().values()) / _MB
            figures["read"] = _cold_read_ms(store, streams)
        if kind is Riverbus:
            longer = replace(budget, seconds=3 * budget.seconds)
            figures["calm"] = _live_p99_ms(store, longer)
            figures["disturbed"] = _disturbed_p99_ms(store, streams, longer)


def measure(budget: Budget, streams: int) -> list[Row]:
    figures: dict[str, Figures] = {}
    errors = []
    for kind in (Riverbus, Redis, JetStream):
        try:
            _sample(kind, streams, budget, figures.setdefault(kind.name, {}))
        except (BenchmarkError, OSError) as error:
            errors.append(f"{kind.name}: {error}")
        print(kind.name, figures[kind.name], *errors, flush=True)
    return rows_of(figures, streams, errors)


def rows_of(figures: dict[str, Figures], streams: int, errors: list[str]) -> list[Row]:
    """Returns the rows for each server's figures."""
    ours, gb = figures[Riverbus.name], 10 * streams / STREAMS
    figures[small := f"Riverbus with {gb / 10:g} GB"] = {"large": ours.get("small", 0)}
    figures[calm := "Riverbus without a replay or compaction"] = {"disturbed": ours.get("calm", 0)}
    faster = min((REDIS, JETSTREAM), key=lambda name: figures[name].get("start", 0))
    stored = f"1 node with {gb:g} GB in {streams:,} streams"

    def row(question: str, unit: str, key: str, peer: str, floor: float | None = None, aim: float | None = None) -> Row:
        kind = "peer" if peer in _PEER_NAMES else "reference"
        made = Row("history", f"{stored}: {question}", unit, _PEER_NAMES.get(peer, peer), key, kind)
        made = replace(made, is_more_better=key == "rate", floor=floor, aim=aim)
        if not ours.get(key) or not figures[peer].get(key):
            return replace(made, error="; ".join(errors))
        return made.take([ours[key]], [figures[peer][key]])

    disturbed = "99th percentile of the delivery time during an uncached replay and a compaction"
    late = f"{stored}: writes that were not acknowledged in time"
    return [
        row("resident memory", "MB", "large", small, 0.77, 0.91),
        row("resident memory", "MB", "large", REDIS, 10, 20),
        row("resident memory", "MB", "large", JETSTREAM),
        row("time to restart after being killed", "s", "start", faster, 3, 10),
        row("time to read the last 100 messages of an uncached stream", "ms", "read", JETSTREAM, 5, 50),
        row("disk space", "MB", "space", JETSTREAM, 0.834, 1.12),
        row(disturbed, "ms", "disturbed", calm, 0.334, 0.67),
        *(row("rate at which the data was written", "messages/s", "rate", peer) for peer in (REDIS, JETSTREAM)),
        Row("history", late, "messages", key="late", ours=ours.get("late"), judged="ours"),
    ]


def main(arguments: list[str] | None = None) -> int:
    parser = argparse.ArgumentParser(prog="benchmarks.history", description=__doc__)
    parser.add_argument("--streams", type=int, default=STREAMS, help="fewer make less data, and write no results")
    parser.add_argument("--quick", action="store_true", help="a smoke test, which fails on errors only")
    options = parser.parse_args(arguments)
    if options.streams <= 0 or options.streams % 1000:
        parser.error("--streams must be a multiple of 1000")
    budget, streams = (QUICK, 1000) if options.quick else (SUSTAINED, options.streams)
    rows = measure(budget, streams)
    terminal.show(rows, terminal.new_console())
    if streams == STREAMS:
        (PUBLISHED / "history.md").write_text(report.separate_page("history", TITLE, Results(this_machine(), rows)))
    return 1 if any(row.fails(budget) for row in rows) else 0


if __name__ == "__main__":
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))  # leave every `with`: the servers stop
    sys.exit(main())

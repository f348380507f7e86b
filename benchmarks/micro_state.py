"""What it costs a replica to decode and apply an entry with one run of messages: microseconds a message.

One shard's state machine alone, without Raft. Every node of a cluster does this for every message. Each entry is for
the next channel. Run: python -m benchmarks.micro_state
"""

from __future__ import annotations

import time
from collections.abc import Callable, Sequence

from riverbus.commands import Publish
from riverbus.core.model.rules import UNLIMITED, ChannelRule, Rules
from riverbus.core.state.entries import decode_entry, encode_batch, encode_entry
from riverbus.core.state.machine import StateMachine
from riverbus.messages import Kind

ROUNDS = 7  # the best one counts, so that a busy machine disturbs it little
ENTRIES = 20_000  # a round
WINDOW = 1_000  # messages that a channel keeps, so that old ones are dropped as in a node that has run for a while
PAYLOAD = b"x" * 100


def entries_of(run: int, channels: int) -> list[bytes]:
    found = []
    for at in range(ENTRIES // run):
        batch = encode_batch(1, 1, [Publish(b"channel:%d" % (at % channels), Kind.PUBLISH, [PAYLOAD] * run)])
        found.append(encode_entry(at, [batch]))
    return found


def best_us(entries: Sequence[bytes], act: Callable[[bytes], object]) -> float:
    """Of an entry."""
    best = float("inf")
    for _ in range(ROUNDS):
        start = time.process_time()
        for entry in entries:
            act(entry)
        best = min(best, time.process_time() - start)
    return best / len(entries) * 1e6


def main() -> None:
    print(f"{'microseconds a message':<34}{'decode':>8}{'decode and apply':>18}")
    rule = ChannelRule(count=WINDOW, age_ms=UNLIMITED, bytes=UNLIMITED)
    for run in (1, 16, 256):
        for channels in (1, 50, 1_000):
            entries = entries_of(run, channels)
            machine = StateMachine(Rules(default=rule, shard_bytes_max=UNLIMITED))

            def apply(entry: bytes, machine: StateMachine = machine) -> None:
                machine.apply(machine.applied_index + 1, entry)

            decoded, applied = best_us(entries, decode_entry) / run, best_us(entries, apply) / run
            print(f"{f'runs of {run}, {channels:,} channels':<34}{decoded:>8.2f}{applied:>18.2f}")


if __name__ == "__main__":
    main()

"""A new leader drains a full queue of webhook events: its rate, its longest pause and the memory of its index.

The node runs in this process with a virtual clock, and its receiver is down for the first 20 s. Times are processor
time. Exits with 1 if a pause is above its bound. Run: python -m benchmarks.webhook_queue [EVENTS]
"""

from __future__ import annotations

import gc
import sys
import time
import tracemalloc
from collections.abc import Callable, Mapping
from functools import partial

from msgspec.structs import replace

from riverbus.commands import Hook
from riverbus.core.pusher.ports import HookAnswer
from riverbus.messages.pusher import Webhook
from tests.core.fakes import FakeNode
from tests.core.pusher.attending import APP, edge_of

EVENTS = 390_000  # a full queue with 4 GiB of `limits.retained`
PAUSE_S_MAX = 0.020
OUTAGE_S = 20.0
_STEP_S = 0.002
_ANSWER_S = 0.02
_DRAIN_S_MAX = 3600.0


class Leader:
    def __init__(self, events: int, channels: int) -> None:
        self.node = FakeNode()
        self.queue = self.node.machines[0].keyspace.tables.hooks
        for first in range(0, events, 1000):
            names = [b"1:room-%d" % (number % channels) for number in range(first, min(events, first + 1000))]
            self.queue.add([Hook("member_added", name, b'{"user_id":"7"}') for name in names], 1 << 40)
        self.is_up = False
        self.longest_s = 0.0
        self._pusher = edge_of(self.node, replace(APP, webhooks=(Webhook(url="https://receiver", batch=100),)))
        self._pusher.hooks.poster = self

    def post(self, url: str, headers: Mapping[str, str], body: bytes, done: Callable[[HookAnswer], None]) -> None:
        self.node.schedule(self.node.time() + _ANSWER_S, partial(done, HookAnswer(200 if self.is_up else 502)))

    def run(self, seconds: float, until_left: int = 0) -> float:
        """Runs turns for a virtual time, or until few enough events are left. Returns the processor time."""
        node, began = self.node, time.thread_time()
        end = node.now + seconds
        while node.now < end and len(self.queue.waiting) > until_left:
            turn_began = time.thread_time()
            node.now += _STEP_S
            node.fire_timers()
            if any(node.queues):
                node.commit()
            node.run_engine()
            self.longest_s = max(self.longest_s, time.thread_time() - turn_began)
        return time.thread_time() - began


def index_bytes(events: int, channels: int) -> int:
    leader = Leader(events, channels)
    tracemalloc.start()
    leader.run(OUTAGE_S)
    held, _ = tracemalloc.get_traced_memory()
    tracemalloc.stop()
    return held


def main(events: int = EVENTS) -> int:
    longest_s = 0.0
    for channels in (events, 1000, 1):
        leader = Leader(events, channels)
        gc.collect()
        gc.freeze()  # as a node does after its start
        leader.run(OUTAGE_S)
        leader.is_up = True
        rates = [events / 4 / leader.run(_DRAIN_S_MAX, events * left // 4) for left in (3, 2, 1, 0)]
        assert not leader.queue.waiting
        longest_s = max(longest_s, leader.longest_s)
        print(
            f"{channels:,} channels: {', '.join(f'{rate:,.0f}' for rate in rates)} events/s by quarter;",
            f"longest turn {leader.longest_s * 1000:.1f} ms;",
            f"index {index_bytes(events, channels) / events:.0f} B/event",
        )
    return int(longest_s > PAUSE_S_MAX)


if __name__ == "__main__":
    sys.exit(main(*map(int, sys.argv[1:])))

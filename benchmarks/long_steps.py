"""How long one heavy command holds up a node: the longest turn or log entry, in processor time, beside its bound.

The situations are those whose work the tests count. Exits with 1 if one is above its bound in each of three tries.
Run: python -m benchmarks.long_steps [part of a name]
"""

from __future__ import annotations

import gc
import sys
import time
from collections.abc import Callable
from contextlib import nullcontext
from functools import partial

from tests.core import heavy

TRIES = 3  # the host of a virtual machine may interrupt one
ENTRY_S_MAX = 0.020
TURN_S_MAX = 3 * ENTRY_S_MAX
KEYS = 1_000_000
SITUATIONS = {
    **{name: (situation, TURN_S_MAX) for name, situation in heavy.TURNS.items()},
    "FLUSHALL": (partial(heavy.flush, keys=KEYS, has_snapshot=False), ENTRY_S_MAX),
    "FLUSHALL during a snapshot": (partial(heavy.flush, keys=KEYS, has_snapshot=True), ENTRY_S_MAX),
    "EXEC of FLUSHDB": (partial(heavy.flush_database, streams=100_000, is_on_disk=False), TURN_S_MAX),
    "EXEC of FLUSHDB on disk": (partial(heavy.flush_database, streams=100_000, is_on_disk=True), TURN_S_MAX),
    "pending entries of each consumer": (partial(heavy.search_pending, pending=1_000_000, consumers=2000), TURN_S_MAX),
    "DEL of keys that expire": (partial(heavy.delete_expiring, keys=KEYS), ENTRY_S_MAX),
    "ACL SETUSER with many patterns": (partial(heavy.set_user, count=10_000), 1.5),
}


class Seconds(nullcontext[None]):
    """A meter like those of tests/core/meters.py."""

    most = _begun = 0.0

    def begin(self) -> None:
        self._begun = time.thread_time()

    def end(self) -> None:
        self.most = max(self.most, time.thread_time() - self._begun)


def longest_step_s(situation: Callable[[Seconds], None]) -> float:
    gc.collect()
    situation(meter := Seconds())
    return meter.most


def main(wanted: str = "") -> int:
    gc.disable()  # as in a node
    is_slow = False
    for name, (situation, bound_s) in SITUATIONS.items():
        if wanted in name:
            took_s = min(longest_step_s(situation) for _ in range(TRIES))
            print(f"{took_s * 1000:7.1f} ms, bound {bound_s * 1000:4.0f} ms  {name}")
            is_slow |= took_s > bound_s
    return int(is_slow)


if __name__ == "__main__":
    sys.exit(main(*sys.argv[1:]))

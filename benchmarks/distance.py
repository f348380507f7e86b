"""What makes three zones of one machine: a relay that delays the bytes between servers, and slower flushes."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from contextlib import contextmanager

from benchmarks.harness import child, compiled, scratch_directory, wait_until

ROUND_TRIP_US = 1_000
SYNC_DELAY_US = 1_000


@contextmanager
def relay(routes: Mapping[int, int]) -> Iterator[None]:
    """Runs native/relay.c. `routes` has the target port for each port at which it listens."""
    command = [str(compiled("relay")), str(ROUND_TRIP_US // 2)]
    command += [f"{port}:{target}" for port, target in routes.items()]
    with scratch_directory() as directory:
        log = directory / "log"
        with child(command, log) as process:
            wait_until(lambda: log.read_text() == "ready\n", "the relay", process, log)
            yield


def network_disk() -> tuple[str, ...]:
    """Returns the variables that delay each flush of a process, each as NAME=VALUE."""
    return f"LD_PRELOAD={compiled('slow_sync')}", f"SYNC_DELAY_US={SYNC_DELAY_US}"

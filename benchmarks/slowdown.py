"""A planted slowdown, which shows that the floors can fail: the servers stand still for a third of the time."""

from __future__ import annotations

import os
import signal
import threading
import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager

from benchmarks.application_loads import Load, Run
from benchmarks.harness import Budget
from benchmarks.peers import Cluster

_STOPPED_S = 0.02  # far below an election timeout
_RUNNING_S = 2 * _STOPPED_S


@contextmanager
def slowed(load: Load, servers: list[Cluster], budget: Budget) -> Iterator[Run]:
    """Connects the load, and slows its servers down until it ends."""
    is_over = threading.Event()
    brake = threading.Thread(target=_brake, args=(servers, is_over))
    with load(servers, budget) as run:
        brake.start()
        try:
            yield run
        finally:
            is_over.set()
            brake.join()


def _brake(servers: Sequence[Cluster], is_over: threading.Event) -> None:
    while not is_over.wait(_RUNNING_S):
        for server in servers:
            os.kill(server.pid, signal.SIGSTOP)
        time.sleep(_STOPPED_S)
        for server in servers:
            os.kill(server.pid, signal.SIGCONT)

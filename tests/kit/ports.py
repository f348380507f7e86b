"""The ports that this process of pytest may take: below those of outgoing connections, and not the other worker's.

A node that a test kills leaves its ports free until it is started again; nobody may take them meanwhile.
"""

from __future__ import annotations

import os
import random
import socket

WORKERS_MAX = 4
_FIRST, _END = 20_000, 32_000
_SHARE = (_END - _FIRST) // WORKERS_MAX
_WORKER = int(os.environ.get("PYTEST_XDIST_WORKER", "gw0").removeprefix("gw")) % WORKERS_MAX

PORTS = range(_FIRST + _WORKER * _SHARE, _FIRST + (_WORKER + 1) * _SHARE)


def free_ports(count: int) -> list[int]:
    """Ports that nothing listens on now. Held together while chosen, so that they differ."""
    chosen: list[int] = []
    held: list[socket.socket] = []
    try:
        while len(chosen) < count:
            port = random.choice(PORTS)
            probe = socket.socket()
            held.append(probe)
            try:
                probe.bind(("127.0.0.1", port))
            except OSError:
                continue
            chosen.append(port)
    finally:
        for probe in held:
            probe.close()
    return chosen


def free_port_range(count: int) -> int:
    """The first of `count` consecutive ports that nothing listens on, below those of outgoing connections."""
    for _ in range(100):
        first = random.choice(PORTS[:-count])
        held = []
        try:
            for port in range(first, first + count):
                probe = socket.socket()
                held.append(probe)
                probe.bind(("127.0.0.1", port))
        except OSError:
            continue
        finally:
            for probe in held:
                probe.close()
        return first
    raise AssertionError("no free ports")

"""Ports for tests: below those of outgoing connections, and from a range that this process has for itself.

A node that a test kills leaves its ports free until it starts again, and no other run of pytest may take them
meanwhile. So a process locks a range by binding its first port. The kernel releases that when the process ends.
"""

import functools
import itertools
import socket

FIRST, END, RANGE_SIZE = 12_000, 32_000, 1000


def free_ports(count):
    """Different ports that are not in use."""
    return [free_port_range(1) for _ in range(count)]


def free_port_range(count):
    """The first of `count` consecutive ports that are not in use."""
    found = []
    for port in itertools.islice(_own_ports(), RANGE_SIZE + count):
        with socket.socket() as probe:
            if _binds(probe, port):
                found = [*found, port] if port - 1 in found else [port]
        if len(found) == count:
            return found[0]
    raise AssertionError(f"no {count} consecutive ports are free")


@functools.cache
def _own_ports():
    """In a cycle, so that a port is given out again as late as possible."""
    for first in range(FIRST, END, RANGE_SIZE):
        with socket.socket() as lock:
            if _binds(lock, first):
                lock.detach()
                return itertools.cycle(range(first + 1, first + RANGE_SIZE))
    raise AssertionError("other processes hold all ranges of ports")


def _binds(probe, port):
    try:
        probe.bind(("127.0.0.1", port))
    except OSError:
        return False
    return True

"""Sets the options of clients' sockets."""

from __future__ import annotations

import contextlib
import os
import socket

from riverbus import system

KEEPALIVE_IDLE_S, KEEPALIVE_INTERVAL_S, KEEPALIVE_PROBES = 60, 20, 3  # a dead client is gone after two minutes


def tune(client_socket: socket.socket) -> None:
    if client_socket.family in (socket.AF_INET, socket.AF_INET6):
        with contextlib.suppress(OSError):  # macOS refuses options once the client has reset the connection
            client_socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            system.keep_alive(client_socket, KEEPALIVE_IDLE_S, KEEPALIVE_INTERVAL_S, KEEPALIVE_PROBES)


def hold_for_end(client_socket: socket.socket) -> None:
    """The last reply waits for the end of the connection, 200 ms at most.

    Both then reach the client together. If the end came later, the client could have sent another command by then.
    """
    system.cork(client_socket)


def end_at_once(descriptor: int) -> None:
    """Say that nothing follows. The event loop would say it in its next round."""
    with socket.socket(fileno=os.dup(descriptor)) as twin, contextlib.suppress(OSError):  # the client may be gone
        twin.shutdown(socket.SHUT_WR)

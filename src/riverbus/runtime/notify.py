"""Reports this node's state to a service manager, such as systemd. The protocol is sd_notify(3).

Once a second the node says that it is ready and alive, and why it can't take writes, if so. Each message has all of
that, so a lost one does no harm. A manager with a watchdog kills a node that falls silent.

READY does not wait for a majority of the nodes. Otherwise the manager would not finish the start of a cluster's first
node, and perhaps never begin that of the others.
"""

from __future__ import annotations

import asyncio
import os
import socket
from collections.abc import Callable

import structlog

from riverbus import system

log = structlog.get_logger("riverbus.node")

BEAT_S = 1.0


class ServiceManager:
    """Does nothing if the environment has no NOTIFY_SOCKET."""

    def __init__(self, loop: asyncio.AbstractEventLoop, reasons: Callable[[], list[str]]) -> None:
        """`reasons` returns why the node can't take writes, or an empty list."""
        self._loop = loop
        self._reasons = reasons
        self._address = system.socket_address(os.environ.get("NOTIFY_SOCKET", ""))
        self._socket: socket.socket | None = None
        self._timer: asyncio.TimerHandle | None = None
        self._is_heard = True

    def start(self) -> None:
        """Idempotent. Call it when the node waits for others, or has read its data: meanwhile it could not beat."""
        if self._address and self._socket is None:
            self._socket = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM)
            self._socket.setblocking(False)
            self._beat()

    def stop(self) -> None:
        """Idempotent."""
        if self._timer is not None and self._socket is not None:
            self._timer.cancel()
            self._timer = None
            self._send(self._socket, "STOPPING=1", "stops")
            self._socket.close()

    def _beat(self) -> None:
        assert self._socket is not None
        self._timer = self._loop.call_later(BEAT_S, self._beat)
        self._send(self._socket, "READY=1\nWATCHDOG=1", "; ".join(self._reasons()) or "takes writes")

    def _send(self, to_manager: socket.socket, state: str, status: str) -> None:
        status = " ".join(status.split())  # after a line break the manager would read another assignment
        try:
            to_manager.sendto(f"{state}\nSTATUS={status}".encode(), self._address)
            self._is_heard = True
        except BlockingIOError:
            pass  # the manager is busy, and the next beat says the same
        except OSError as error:
            if self._is_heard:
                log.warning("the service manager does not hear this node", reason=error.strerror or str(error))
            self._is_heard = False

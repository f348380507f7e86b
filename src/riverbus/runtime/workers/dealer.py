"""Accepts connections on a node's port, and deals each to the worker with the fewest. The node keeps no descriptor.

While no worker can take one, the port is not read, and connections wait in the system's backlog.
"""

from __future__ import annotations

import asyncio
import socket
from collections import deque
from collections.abc import Collection

from riverbus import limits
from riverbus.runtime.workers.child import Child


class Dealer:
    """One listening socket. `children` is a live view of the workers."""

    def __init__(self, listening: socket.socket, is_http: bool, children: Collection[Child]) -> None:
        self.is_http = is_http
        self._listening = listening
        self._children = children
        self._loop = asyncio.get_running_loop()
        self._accepted: deque[socket.socket] = deque()  # no worker has taken them yet
        self._is_paused = True
        self._is_open = True
        listening.setblocking(False)
        self.resume()

    def resume(self) -> None:
        """Call it when a worker may have room again."""
        if self._is_paused and self._is_open:
            self._is_paused = False
            self._loop.add_reader(self._listening.fileno(), self._accept)
            if self._accepted:
                self._loop.call_soon(self._accept)

    def _pause(self) -> None:
        self._is_paused = True
        self._loop.remove_reader(self._listening.fileno())

    def _accept(self) -> None:
        if self._is_paused:
            return
        accepted, is_short = self._accepted, False
        try:
            while len(accepted) < limits.HTTP_ACCEPTS:
                accepted.append(self._listening.accept()[0])
        except (BlockingIOError, ConnectionAbortedError):
            pass
        except OSError:  # no files or no memory: the next tick tries again
            is_short = True
        for child in self._children:
            child.control.read()  # it has reported these clients' earlier connections by now
        while accepted and self._deal(accepted[0]):
            accepted.popleft().close()
        if accepted or is_short:
            self._pause()

    def _deal(self, client: socket.socket) -> bool:
        fit = sorted((child for child in self._children if child.has_room), key=Child.load)
        return any(child.deal(client, self.is_http) for child in fit)

    def close(self) -> None:
        """Idempotent."""
        if self._is_open:
            self._pause()
            self._is_open = False
            self._listening.close()
            while self._accepted:
                self._accepted.pop().close()

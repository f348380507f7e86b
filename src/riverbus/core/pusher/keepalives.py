"""Frequent keepalives for the web clients that ask for them, so that they notice a silent node within seconds.

A browser cannot tell a quiet connection from one whose node has frozen. A WebSocket client could send pings, but the
node would have to read and parse each one before it writes the answer, and an event stream cannot send anything. The
node therefore sends `pusher:pong` every WEB_KEEPALIVE_S without being asked again, which costs one write of a shared
frame. `SilenceDetector` in js/resume.js is the receiving side.
"""

from __future__ import annotations

from collections import deque
from typing import Protocol

from riverbus import limits
from riverbus.core.ports.interfaces import Backend

_PAUSE_S_MIN = 0.02  # between steps, so that each timer serves many clients
_CLIENTS_PER_STEP_MAX = 500  # their writes take a few milliseconds


class Receiver(Protocol):
    """What keepalives need from a `WebSession`."""

    has_keepalives: bool

    @property
    def is_closed(self) -> bool: ...

    @property
    def is_socket_full(self) -> bool: ...

    def pong(self) -> bytes: ...

    def send_keepalive(self, frame: bytes) -> None: ...


class Keepalives:
    def __init__(self, backend: Backend) -> None:
        self._backend = backend
        self._queue: deque[tuple[float, Receiver, bytes]] = deque()  # in the order in which they are due
        self._frames: dict[bytes, bytes] = {}  # one shared copy for each transport

    def add(self, session: Receiver) -> None:
        """Sends the session a keepalive every WEB_KEEPALIVE_S until it ends. Idempotent."""
        if session.has_keepalives:
            return
        session.has_keepalives = True
        frame = session.pong()
        due_at = self._backend.time() + limits.WEB_KEEPALIVE_S
        if not self._queue:
            self._backend.schedule(due_at, self._send_due)
        self._queue.append((due_at, session, self._frames.setdefault(frame, frame)))

    def _send_due(self) -> None:
        queue, now = self._queue, self._backend.time()
        next_at = now + limits.WEB_KEEPALIVE_S
        for _ in range(_CLIENTS_PER_STEP_MAX):
            if not queue or queue[0][0] > now:
                break
            _, session, frame = queue.popleft()
            if session.is_closed:
                continue
            queue.append((next_at, session, frame))
            if not session.is_socket_full:  # the output that already waits shows the client that the node is alive
                session.send_keepalive(frame)
        if queue:
            due_at = queue[0][0]
            self._backend.schedule(now if due_at <= now else max(due_at, now + _PAUSE_S_MIN), self._send_due)

"""Enforces a deadline on a blocking database call, for a driver that has no timeout of its own.

TCP keepalives detect a server that has vanished, but not a proxy that keeps the connection open and forwards nothing.
A background thread therefore shuts the socket down at the deadline, which makes the blocked call fail.
"""

from __future__ import annotations

import socket
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from math import inf

_CHECK_S = 0.5


class Watchdog:
    """Watches the socket with the given file descriptor until `close` is called."""

    def __init__(self, descriptor: int) -> None:
        # The driver may close its descriptor at any time, and the system may then reuse the number for another file.
        self._socket = socket.socket(fileno=socket.dup(descriptor))
        self._expires_at = inf
        self._has_expired = False
        self._closing = threading.Event()
        self._thread = threading.Thread(target=self._watch, name="riverbus outbox watchdog", daemon=True)
        self._thread.start()

    @contextmanager
    def deadline(self, seconds: float) -> Iterator[None]:
        """Interrupts the block's use of the socket after `seconds`, and then raises TimeoutError."""
        self._expires_at = time.monotonic() + seconds
        try:
            yield
        except Exception:
            if self._has_expired:
                raise TimeoutError(f"the server must answer within {seconds:g} s, got no answer") from None
            raise
        finally:
            self._expires_at = inf

    def close(self) -> None:
        self._closing.set()
        self._thread.join()
        self._socket.close()

    def _watch(self) -> None:
        while not self._closing.wait(_CHECK_S):
            if time.monotonic() >= self._expires_at:
                self._has_expired = True
                with suppress(OSError):  # the server has disconnected in the meantime
                    self._socket.shutdown(socket.SHUT_RDWR)
                return

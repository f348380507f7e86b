"""An event loop whose clock jumps to the next timer when nothing else is to be done: a wait of an hour takes no time.

For programs whose both ends are in the test's process. What one end writes to a socket of loopback can be read at once,
so that an idle selector means that only time can bring something.
"""

from __future__ import annotations

import asyncio
import selectors
import socket
from collections.abc import Callable
from typing import Any

from tests.kit.polling import wait_readable


class _Selector(selectors.DefaultSelector):
    now = 0.0
    awaited: Callable[[], list[int]] = list

    def select(self, timeout: float | None = None) -> list[tuple[selectors.SelectorKey, int]]:
        for descriptor in self.awaited():
            assert wait_readable(descriptor, 60), "a thread has not finished its work"
        found = super().select(0)
        if not found and timeout is None:
            raise AssertionError("nothing will ever happen: no timer is set, and nothing is to be read")
        if not found and timeout:
            self.now += timeout
        return found


class Loop(asyncio.SelectorEventLoop):
    def __init__(self) -> None:
        self._virtual = _Selector()
        super().__init__(self._virtual)

    def time(self) -> float:
        return self._virtual.now

    async def getaddrinfo(self, host: Any, port: Any, **options: Any) -> Any:
        """It uses no thread, because the clock would jump while that works."""
        return socket.getaddrinfo(host, port, **options)


def wait_for_threads(awaited: Callable[[], list[int]]) -> None:
    """Makes the work of threads take no time: each turn waits until the descriptors of `awaited` are readable."""
    loop = asyncio.get_running_loop()
    assert isinstance(loop, Loop)
    loop._virtual.awaited = awaited


async def advance(seconds: float) -> None:
    """Lets virtual time pass. All that is due before its end has then happened, on every machine."""
    assert isinstance(asyncio.get_running_loop(), Loop), "the test must have the marker virtual_time"
    await asyncio.sleep(seconds)


def hold_up(seconds: float) -> None:
    """Time passes within this turn, as in a program that computes."""
    loop = asyncio.get_running_loop()
    assert isinstance(loop, Loop)
    loop._virtual.now += seconds

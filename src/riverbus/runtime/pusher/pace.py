"""Paces the input of web clients, so that the event loop stays free for Redis clients and other nodes.

When a node dies, thousands of its clients reconnect to the others at once. Each turn spends WEB_TURN_S on their input,
in order of arrival. The rest waits, and its connections are not read meanwhile. A client that sends much at once takes
turns with the others, piece by piece.
"""

from __future__ import annotations

import asyncio
from collections import OrderedDict
from collections.abc import Callable
from time import perf_counter

from riverbus import limits

Act = Callable[[], bool | None]  # True: it has more to do, and is called again


class Pace:
    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self._loop = loop
        # What each connection waits for. A plain dict would be slow: to find its first item it passes all deleted ones.
        self._queue: OrderedDict[asyncio.Transport, list[Act]] = OrderedDict()
        self._left_s = limits.WEB_TURN_S
        self._is_scheduled = False

    def hear(self, transport: asyncio.Transport, act: Act) -> None:
        """Call `act` now, or after the connections that wait. By then the connection may have ended."""
        if not self._is_scheduled:
            self._is_scheduled = True
            self._loop.call_soon(self._go_on)
        if not self._queue and self._left_s > 0:
            began = perf_counter()
            has_more = act()
            self._left_s -= perf_counter() - began
            if not has_more:
                return
        if not transport.is_closing():
            transport.pause_reading()
        self._queue.setdefault(transport, []).append(act)

    def _go_on(self) -> None:
        """Serves the connections that wait. It runs after the loop has read all that it could."""
        self._is_scheduled = False
        self._left_s = limits.WEB_TURN_S
        queue, until = self._queue, perf_counter() + limits.WEB_TURN_S
        try:
            while queue:
                transport, acts = queue.popitem(last=False)
                act = acts.pop(0)
                if acts:
                    queue[transport] = acts
                elif not transport.is_closing():
                    transport.resume_reading()
                if act():
                    if not transport.is_closing():
                        transport.pause_reading()
                    queue.setdefault(transport, []).insert(0, act)
                if perf_counter() >= until:
                    break
        finally:
            if queue and not self._is_scheduled:
                self._is_scheduled = True
                self._loop.call_soon(self._go_on)

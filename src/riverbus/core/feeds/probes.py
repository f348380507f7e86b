"""Asks a gateway whether it still has its link, on behalf of blocked commands (core/handlers/blocking.py).

A home notices a silent gateway only after seconds, and an edge may have left long before. A probe is an empty question,
which every gateway answers. Records keep their order, so the home has heard of all clients that left before the answer.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from typing import TYPE_CHECKING

from riverbus.messages.feed import Ask

if TYPE_CHECKING:
    from riverbus.core.feeds.frames import Frame
    from riverbus.core.ports.interfaces import Clock

PROBE = 0  # other questions are numbered from 1


class Probes:
    def __init__(self, frame: Frame, clock: Clock, is_edge: bool) -> None:
        self.is_edge = is_edge
        self._frame = frame
        self._clock = clock
        self._unanswered: deque[tuple[float, Callable[[], None]]] = deque()  # with the time of each

    def send(self, done: Callable[[], None]) -> float:
        """`done` is called at the answer, or at the end of the link. Returns the time of the oldest open probe."""
        self._frame.add(Ask(PROBE, b""))
        self._unanswered.append((self._clock.time(), done))
        return self._unanswered[0][0]

    def on_answer(self) -> None:
        if self._unanswered:
            self._unanswered.popleft()[1]()

    def on_closed(self) -> None:
        """Call it when all proxies are released."""
        while self._unanswered:
            self.on_answer()

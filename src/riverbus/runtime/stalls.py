"""Measures how late the event loop is, and finds out what holds it when it does not turn.

The loop records a heartbeat every HEARTBEAT_S. A thread checks them, and if one is late, it takes the stack of the
loop's thread. When the loop turns again, it decides whether something has held it (`was_held`), and logs the stack.

A process that was merely not scheduled is no case for this. The kernel says which it was. A loop that computes uses up
processor time: a thread gets none while it waits for a processor, while the machine's own processor is away (steal), or
while it is stopped (SIGSTOP). A loop in a system call that blocks uses none either, but then this thread, which does
run, finds it asleep.
"""

from __future__ import annotations

import asyncio
import os
import re
import sys
import threading
from collections import deque
from dataclasses import dataclass
from pathlib import Path
from time import monotonic, thread_time

import msgspec
import structlog

from riverbus import system
from riverbus.runtime.turn import Histogram

log = structlog.get_logger("riverbus.node")

HEARTBEAT_S = 0.025
HELD_S = 0.05  # a loop that is so late was held, and that is logged
_OVERDUE_S = 0.01  # then the thread samples the loop
_KEPT = 64
_AGAIN_S = 60.0  # between two lines about the same function
_FRAMES = 12
_PACKAGE = str(Path(__file__).parents[1]) + os.sep


class Stall(msgspec.Struct, frozen=True):
    """A time during which the event loop did not turn.

    `location` is the innermost line of Python that ran, `stack` has those that led there.
    """

    at: float  # monotonic seconds: its end
    seconds: float
    location: str
    stack: tuple[str, ...]


@dataclass(eq=False, slots=True)
class _Suspicion:
    """The loop should have recorded a heartbeat at `due`, and has not."""

    due: float
    stack: tuple[str, ...]
    waited_s: float
    samples_asleep: int = 0


def was_held(late_s: float, ran_s: float, waited_s: float, asleep_s: float) -> bool:
    """Did the loop's thread work for HELD_S without a turn, or block for so long?

    It ran for `ran_s` since the note before, of which the time until the next one was due is no matter. Since it was
    overdue it has waited for a processor for `waited_s`, and was seen asleep for `asleep_s`.
    """
    has_computed = ran_s - HEARTBEAT_S >= HELD_S
    has_blocked = asleep_s >= HELD_S and waited_s < late_s / 2
    return late_s >= HELD_S and (has_computed or has_blocked)


class StallWatch:
    """Measures how late the event loop is, and records its stalls.

    Make it in the loop's thread. `lags` are for /metrics, `recent` has the last stalls, `count` counts all.
    """

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self.lags = Histogram()
        self._has_begun = False
        self.count = 0
        self.recent: deque[Stall] = deque(maxlen=_KEPT)
        self._worst_s = 0.0
        self._loop = loop
        self._native_id = threading.get_native_id()
        self._ran_s = thread_time()
        self._suspicion: _Suspicion | None = None
        self._said: dict[str, float] = {}  # when, by function
        self._due = monotonic() + HEARTBEAT_S
        self._timer = loop.call_later(HEARTBEAT_S, self._note)
        self._running = threading.Lock()  # held until the end. To wait for an Event takes several times as long
        self._running.acquire()
        self._thread = threading.Thread(
            target=self._watch, args=(threading.get_ident(),), name="stall watch", daemon=True
        )
        self._thread.start()

    def begin(self) -> None:
        """Begins to count stalls, once clients are served. An earlier stall of the loop held up nobody."""
        self._has_begun = True
        self._timer.cancel()
        self._due = monotonic() + HEARTBEAT_S
        self._timer = self._loop.call_later(HEARTBEAT_S, self._note)

    def take_worst_s(self) -> float:
        """Returns the loop's worst lag since the last call."""
        worst, self._worst_s = self._worst_s, 0.0
        return worst

    def stop(self) -> None:
        self._timer.cancel()
        if self._running.locked():
            self._running.release()
            self._thread.join()

    # --- the loop -----------------------------------------------------------------------------------------------------

    def _note(self) -> None:
        now, due = monotonic(), self._due  # the loop's own time stands still within a turn
        self._due = now + HEARTBEAT_S
        self._timer = self._loop.call_later(HEARTBEAT_S, self._note)
        late_s = max(0.0, now - due)
        self.lags.observe(late_s)
        self._worst_s = max(self._worst_s, late_s)
        ran_before, self._ran_s = self._ran_s, thread_time()
        if late_s < HELD_S or not self._has_begun:
            return
        stack: tuple[str, ...] = ()
        waited_s = asleep_s = 0.0
        if (suspicion := self._suspicion) is not None and suspicion.due == due:
            stack, asleep_s = suspicion.stack, (suspicion.samples_asleep - 1) * HEARTBEAT_S
            waited_s = system.thread_waited_s(self._native_id) - suspicion.waited_s
        if was_held(late_s, self._ran_s - ran_before, waited_s, asleep_s):
            self._on_held(late_s, stack)

    def _on_held(self, seconds: float, stack: tuple[str, ...]) -> None:
        now, location = monotonic(), stack[0] if stack else "unknown"
        self.count += 1
        self.recent.append(Stall(now, seconds, location, stack))
        function = re.sub(r":\d+", "", location)
        if now - self._said.get(function, float("-inf")) >= _AGAIN_S:
            if len(self._said) >= _KEPT:
                self._said.clear()
            self._said[function] = now
            log.warning("the event loop was blocked: all clients had to wait", ms=round(seconds * 1000), calls=stack)

    # --- the thread ---------------------------------------------------------------------------------------------------

    def _watch(self, loops_thread: int) -> None:
        while not self._running.acquire(timeout=HEARTBEAT_S):
            due = self._due
            if monotonic() - due < _OVERDUE_S:
                continue
            if self._suspicion is None or self._suspicion.due != due:
                self._suspicion = _Suspicion(due, _stack_of(loops_thread), system.thread_waited_s(self._native_id))
            self._suspicion.samples_asleep += system.is_thread_asleep(self._native_id)


def _stack_of(thread: int) -> tuple[str, ...]:
    """Returns a thread's present calls as `file:line function`, the innermost first."""
    found: list[str] = []
    frame = sys._current_frames().get(thread)
    while frame is not None and len(found) < _FRAMES:
        code = frame.f_code
        found.append(f"{code.co_filename.removeprefix(_PACKAGE)}:{frame.f_lineno} {code.co_name}")
        frame = frame.f_back
    return tuple(found)

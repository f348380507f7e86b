"""What other nodes and `riverbus trace` ask of a node: to begin a trace, to hand out its records, to end it.

The caller gives the trace a name, and asks again every second. A trace that nobody asks about for TRACE_SILENCE_S is
forgotten. There is one at a time.

    begin  name, seconds     {} or {"refused": why}
    part   name, [part]      how many parts there are, and the one with this number, in base64; to ask for one ends the
                             recording
    end    name              {}, whether there is such a trace or not
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable

from riverbus import limits
from riverbus.core.delivery.reports import Given
from riverbus.runtime.tracing.recorder import Recorder
from riverbus.runtime.tracing.records import FORMAT, Begun, Head, Part


class Tracing:
    def __init__(self, loop: asyncio.AbstractEventLoop, node: int, start: Callable[[], Recorder]) -> None:
        """`start` begins to record. `node` is this one's peer number."""
        self._loop = loop
        self._node = node
        self._start = start
        self._name = ""
        self._recorder: Recorder | None = None
        self._asked_at = 0.0
        self._timers: list[asyncio.TimerHandle] = []

    def begin(self, given: Given) -> Begun:
        name, seconds = given.get("name", ""), _seconds(given.get("seconds", ""))
        if self._recorder is not None or Recorder.is_on():
            return {} if name == self._name else {"refused": "another trace is being recorded"}
        self._name = name
        self._recorder = self._start()
        self._asked_at = self._loop.time()
        self._timers = [
            self._loop.call_later(seconds, self._recorder.stop),
            self._loop.call_later(limits.TRACE_SILENCE_S, self._poll),
        ]
        return {}

    def part(self, given: Given) -> Head:
        recorder = self._known(given)
        self._asked_at = self._loop.time()
        records, size = recorder.records, limits.TRACE_PART_BYTES
        is_whole = len(records) <= limits.TRACE_BYTES_MAX
        head = Head(
            format=FORMAT, node=self._node, is_whole=is_whole, wall_ns=time.time_ns(), clock_ns=time.perf_counter_ns()
        )
        if "part" not in given:
            return head
        recorder.stop()
        start = int(given["part"]) * size
        return Part(**head, parts=-(-len(records) // size), records=bytes(records[start : start + size]))

    def end(self, given: Given) -> object:
        if given.get("name") == self._name:
            self.close()
        return {}

    def close(self) -> None:
        """Idempotent."""
        for timer in self._timers:
            timer.cancel()
        if self._recorder is not None:
            self._recorder.stop()
        self._recorder = None

    def _known(self, given: Given) -> Recorder:
        if self._recorder is None or given.get("name") != self._name:
            raise ValueError("there is no such trace at this node: it was ended, or the node has started anew")
        return self._recorder

    def _poll(self) -> None:
        """Is anybody still there?"""
        silent_s = self._loop.time() - self._asked_at
        if silent_s >= limits.TRACE_SILENCE_S:
            self.close()
        else:
            self._timers[1] = self._loop.call_later(limits.TRACE_SILENCE_S - silent_s, self._poll)


def _seconds(text: str) -> float:
    """Raises ValueError."""
    try:
        seconds = float(text)
    except ValueError:
        seconds = 0.0
    if not 0 < seconds <= limits.TRACE_S_MAX:
        raise ValueError(f"a trace takes up to {limits.TRACE_S_MAX:.0f} seconds, and not {text[:20]!r}")
    return seconds

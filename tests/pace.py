"""Bounds in seconds of the processor mean the same on a machine that is slow today."""

from __future__ import annotations

import time
from collections.abc import Callable

_TRIES = 3
_STEPS = 100_000
_STEPS_S = 0.006  # what they take on the machine for which the tests' bounds were set


def slowness() -> float:
    """How many times longer this machine works now than the bounds expect; at least 1."""
    fastest_s = min(_time_steps() for _ in range(3))
    return max(1.0, fastest_s / _STEPS_S)


def assert_brief(measure: Callable[[], float], bound_s: float, what: object = "") -> None:
    """`measure` does the same work each time, from its beginning, and returns the seconds of its longest step.

    A step that does too much is long in every try. One that a virtual machine's host has interrupted is long in one:
    the thread's own clock goes on meanwhile.
    """
    tries: list[tuple[float, float]] = []
    for _ in range(_TRIES):
        took_s = measure()
        if took_s < bound_s or took_s < (allowed_s := bound_s * slowness()):
            return
        tries.append((took_s, allowed_s))
    raise AssertionError(f"{what} seconds taken and allowed: {tries}".strip())


def _time_steps() -> float:
    total = 0
    begun = time.thread_time()
    for step in range(_STEPS):
        total += step
    return time.thread_time() - begun

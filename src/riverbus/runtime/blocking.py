"""Runs blocking calls that an external service can delay without limit, such as name lookups.

A thread pool is unsuitable, because a few calls that hang would occupy all of the pool's threads, and the process would
wait for those threads when it exits. Each call therefore runs in its own daemon thread, and callers with the same
argument share one call.
"""

from __future__ import annotations

import asyncio
import errno
import threading
import time
from collections import deque
from collections.abc import Callable
from concurrent.futures import Future
from copy import copy
from typing import Generic, TypeVar

T = TypeVar("T")


class SharedCalls(Generic[T]):
    """Calls `function` at most once at a time for each argument. Event loops of several threads may share an instance.

    A result is reused for `cache_s` seconds. An error is never reused.
    """

    def __init__(self, function: Callable[[str], T], thread_name: str, cache_s: float = 0.0) -> None:
        self._function = function
        self._thread_name = thread_name
        self._cache_s = cache_s
        self._lock = threading.Lock()
        self._running: dict[str, Future[T | Exception]] = {}
        self._cached: dict[str, T] = {}
        self._expiries: deque[tuple[float, str]] = deque()

    async def call(self, argument: str) -> T:
        """Returns the function's result, or raises its error. Cancellation does not end the call."""
        with self._lock:
            while self._expiries and self._expiries[0][0] <= time.monotonic():
                self._cached.pop(self._expiries.popleft()[1], None)
            if argument in self._cached:
                return self._cached[argument]
            running = self._running.get(argument) or self._start(argument)
        outcome = await asyncio.wrap_future(running)
        if isinstance(outcome, Exception):
            raise copy(outcome)  # a shared error would collect the tracebacks of all callers
        return outcome

    def running(self, argument: str) -> Future[T | Exception] | None:
        """Returns the call with this argument, if one is in progress."""
        return self._running.get(argument)

    def forget(self, argument: str) -> None:
        with self._lock:
            self._cached.pop(argument, None)

    def _start(self, argument: str) -> Future[T | Exception]:
        running: Future[T | Exception] = Future()
        running.set_running_or_notify_cancel()  # so that one caller's cancellation does not affect the others
        try:
            threading.Thread(target=self._run, args=(argument, running), name=self._thread_name, daemon=True).start()
        except RuntimeError:
            raise OSError(errno.EAGAIN, "the process cannot start another thread") from None
        self._running[argument] = running
        return running

    def _run(self, argument: str, running: Future[T | Exception]) -> None:
        outcome: T | Exception
        try:
            outcome = self._function(argument)
        except Exception as error:  # noqa: BLE001 - the callers raise it
            outcome = copy(error)  # without its traceback, which refers to this frame
        with self._lock:
            del self._running[argument]
            if not isinstance(outcome, Exception):
                self._cached[argument] = outcome
                self._expiries.append((time.monotonic() + self._cache_s, argument))
        running.set_result(outcome)

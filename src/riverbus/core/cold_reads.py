"""Reads of history on disk that don't block the event loop.

A read is a function that is safe to repeat. It is tried against memory alone. On a miss its task yields a `Fetch`, and
is parked until a thread has read the page. Then the read begins again, so its result shows the state of one moment.
Entries are applied and channels evicted in between: a read must look its channel up each time, or use a frozen one.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterable
from contextlib import suppress
from functools import partial

from riverbus import limits
from riverbus._native import Job, NotYet, Volume
from riverbus.core.steps import Made, Task
from riverbus.messages import ErrorReply

Wake = Callable[[], object]
_WARNING_S = 600  # a failure may pass, as a lack of descriptors does
_TRY_US, _PART_US = 30, 10


class Fetch(int):
    """The cost of a step that missed the cache. A driver that ignores it, as `whole` does, makes the read block."""

    job: Job
    wake: Wake | None = None
    is_started = False
    is_over = False


def without_blocking(volume: Volume, read: Callable[[], Made]) -> Made:
    """One try. Raises NotYet."""
    before, volume.may_block = volume.may_block, False
    try:
        return read()
    finally:
        volume.may_block = before


def fetching(
    volume: Volume, read: Callable[[], Made], parts: Iterable[Callable[[], object]] | None = None
) -> Task[Made]:
    """Returns `read()`, in the same step that called it. Raises OSError, such as HistoryDamaged.

    A read of many names would begin again for each of them. So after a miss, `parts` look them up one by one.
    """
    pages: list[object] = []  # they stay available while they are referred to
    if parts is not None:
        with suppress(NotYet):
            return without_blocking(volume, read)
        for part in parts:
            yield from _tries(volume, part, pages)
            yield _PART_US
    return (yield from _tries(volume, read, pages))


def _tries(volume: Volume, read: Callable[[], Made], pages: list[object]) -> Task[Made]:
    for _ in range(limits.COLD_READ_TRIES_MAX):
        try:
            return without_blocking(volume, read)
        except NotYet as miss:
            fetch = Fetch(_TRY_US)
            fetch.job = miss.args[0]
        yield fetch
        if not fetch.is_started:
            break
        while not fetch.is_over:
            yield fetch
        pages.append(fetch.job.finish())
    return read()


class ColdReads:
    """Runs the fetches of a node's readers, in order of arrival. `run` calls back within a turn, perhaps at once."""

    def __init__(self, volume: Volume, run: Callable[[Job, Callable[[], None]], None]) -> None:
        self.volume = volume
        self.running = 0
        self.warnings: dict[str, str] = {}  # about the last read that failed
        self._warned_s = 0.0
        self._run = run
        self._waiting: deque[Fetch] = deque()

    def parks(self, fetch: Fetch, wake: Wake | None) -> bool:
        """Starts a fetch that a task has yielded. True: the task must wait for `wake`."""
        if not fetch.is_started:
            fetch.is_started = True
            self._waiting.append(fetch)
            self._start_next()
        if not fetch.is_over:
            fetch.wake = wake
        return not fetch.is_over

    def _start_next(self) -> None:
        if self._waiting and self.running < limits.COLD_FETCHES_MAX:
            self.running += 1
            fetch = self._waiting.popleft()
            self._run(fetch.job, partial(self._on_fetched, fetch))

    def _on_fetched(self, fetch: Fetch) -> None:
        self.running -= 1
        self._start_next()
        wake, fetch.wake, fetch.is_over = fetch.wake, None, True
        if wake is not None:
            wake()

    def call(
        self, read: Callable[[], Made], done: Callable[[Made], object], failed: Callable[[ErrorReply], object]
    ) -> None:
        """`fetching` with callbacks. On a hit, `done` is called before this returns."""

        def task() -> Task[None]:
            try:
                made = yield from fetching(self.volume, read)
            except OSError as error:
                failed(self.report(error))
            else:
                done(made)

        self.drive(task())

    def drive(self, task: Task[None]) -> None:
        """Runs a short task outside of the run queue: now, and after each of its fetches."""
        for cost in task:
            if type(cost) is Fetch and self.parks(cost, partial(self.drive, task)):
                return

    def report(self, error: OSError) -> ErrorReply:
        """Makes a warning of a failed read, and returns the error for its client."""
        text = " ".join(["this node can't read its history:", *str(error).split()])
        self.warnings, self._warned_s = {"unreadable history": text}, 0.0
        return ErrorReply(f"ERR {text}")

    def on_tick(self) -> None:
        self._warned_s += limits.TICK_S
        if self._warned_s > _WARNING_S:
            self.warnings = {}

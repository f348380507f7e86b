"""Reads on-disk history without blocking the event loop.

A read is a function that is safe to run again. It first runs against memory only. On a cache miss, its task yields a
`Fetch` and is suspended until a thread has loaded the page. The read then restarts from the beginning, so that its
result reflects a single moment.

Between attempts, log entries may be applied and channels may be evicted. A read must therefore look up its channel
again on each attempt, or use an immutable ("frozen") copy.

While the disk is stuck, commands that need the disk fail. Waiting commands fail, and new commands fail immediately, so
that the timeouts of pipelined commands do not add up. Only *patient* readers keep waiting, such as a subscriber that is
catching up.

The same mechanism hides a partly applied log entry. While a shard is partway through an entry, its lookups behave like
cache misses, and the reader waits for a `Gate` instead of a disk job.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterable
from contextlib import suppress
from functools import partial

from riverbus import limits
from riverbus._native import Job, NotYet, Volume
from riverbus.core.loop.steps import Made, Task
from riverbus.messages import ErrorReply, NotAccepted, unreadable

Wake = Callable[[], object]
IsWanted = Callable[[], bool]  # whether anybody still waits for a read
_WARNING_S = 600  # a failure may pass, as a lack of descriptors does
_TRY_US, _PART_US = 30, 10
STUCK = NotAccepted("this node's disk did not answer in time; retry is safe")
STUCK_REPLY = ErrorReply(str(STUCK))
DROPPED = NotAccepted("the read has waited too long; retry is safe")
_MIDWAY_REPLY = ErrorReply(str(NotAccepted("the shard is applying a long transaction; retry is safe")))


class DiskStuck(OSError):
    """A fetch was abandoned. Its reader must not go on, because it would block."""


class Unwanted(OSError):
    """A read was dropped, because nobody waits for it any more."""


class Midway(OSError):
    """A reader that can't wait has met a shard that is halfway through an entry."""


class Gate:
    """Makes tasks wait until somebody opens it. It stands in for the job of a fetch, and no thread runs it."""

    bytes_done = 0

    def __init__(self, is_closed: bool = False) -> None:
        self.is_closed = is_closed
        self.refused = 0  # lookups that could not wait
        self._fetches: list[Fetch] = []

    @property
    def is_awaited(self) -> bool:
        return bool(self._fetches)

    def add(self, fetch: Fetch) -> None:
        if self.is_closed:
            self._fetches.append(fetch)
        else:
            fetch.is_over = True

    def open(self) -> None:
        fetches, self._fetches, self.is_closed = self._fetches, [], False
        for fetch in fetches:
            fetch.end()

    def finish(self) -> None: ...


class Fetch(int):
    """What a task yields to wait for a disk job or a gate. As a number, it is the cost of the step that missed.

    A driver that ignores it, as `whole` does, makes the read block.
    """

    job: Job | Gate
    wake: Wake | None = None
    is_wanted: IsWanted | None = None
    is_started = False
    is_over = False
    is_patient = False
    is_abandoned = False

    def abandon(self) -> None:
        self.is_abandoned = True
        self.end()

    def end(self) -> None:
        wake, self.wake, self.is_over = self.wake, None, True
        if wake is not None:
            wake()


def without_blocking(volume: Volume, read: Callable[[], Made]) -> Made:
    """Returns `read()`, or raises NotYet if that would have to wait for the disk."""
    before, volume.may_block = volume.may_block, False
    try:
        return read()
    finally:
        volume.may_block = before


def fetching(
    volume: Volume,
    read: Callable[[], Made],
    parts: Iterable[Callable[[], object]] | None = None,
    *,
    is_patient: bool = False,
) -> Task[Made]:
    """Repeats a read until all that it needs is fetched from disk, and returns its result.

    It returns in the same step that last called `read`. Raises OSError, such as HistoryDamaged or DiskStuck.

    A read of many names would begin again for each of them. So after a miss, `parts` look them up one by one.
    Their results are kept until the end, so that the last step need not decode evicted names again.
    """
    pages: list[object] = []  # they stay available while they are referred to
    if parts is not None:
        with suppress(NotYet):
            return without_blocking(volume, read)
        for part in parts:
            found = yield from _tries(volume, part, pages, is_patient)
            pages.append(found)
            yield _PART_US
    return (yield from _tries(volume, read, pages, is_patient))


def _tries(volume: Volume, read: Callable[[], Made], pages: list[object], is_patient: bool) -> Task[Made]:
    """Returns `read()`, and fetches into `pages` after each miss. After too many misses, the read may block."""
    tries = 0
    while tries < limits.COLD_READ_TRIES_MAX:
        try:
            return without_blocking(volume, read)
        except NotYet as miss:
            job: Job | Gate = miss.args[0]
        if not (yield from waiting_for(job, is_patient)):
            break
        if not isinstance(job, Gate):  # a blocking read would not get past that
            pages.append(job.finish())
            tries += 1
    return read()


def waiting_for(job: Job | Gate, is_patient: bool = False) -> Task[bool]:
    """Yields a `Fetch` until a thread has run the job. False if the task's driver ignores fetches. Raises DiskStuck."""
    fetch = Fetch(_TRY_US)
    fetch.job, fetch.is_patient = job, is_patient
    yield fetch
    if not fetch.is_started:
        return False
    while not fetch.is_over:
        yield fetch
    if fetch.is_abandoned:
        raise DiskStuck(STUCK.reason)
    return True


def always_wanted() -> bool:
    return True


def while_wanted(read: Task[Made], is_wanted: IsWanted) -> Task[Made]:
    """Runs a read for as long as somebody waits for it, and returns its result. Raises Unwanted.

    Its fetch is dropped too, unless a thread has begun that.
    """
    while is_wanted():
        try:
            cost = next(read)
        except StopIteration as end:
            made: Made = end.value
            return made
        if type(cost) is Fetch:
            cost.is_wanted = is_wanted
        yield cost
    raise Unwanted


class ColdReads:
    """Runs the fetches of a node's readers, in order of arrival. `run` calls back within a turn, perhaps at once."""

    fetches_max = limits.COLD_FETCHES_MAX

    def __init__(self, volume: Volume, run: Callable[[Job, Callable[[], None]], None]) -> None:
        self.volume = volume
        self.warnings: dict[str, str] = {}  # about the last read that failed
        self._warned_s = 0.0
        self._run = run
        self._waiting: deque[Fetch] = deque()
        self._running: dict[Job, Fetch] = {}  # oldest first. An abandoned one counts until its thread returns
        self._stalled_ticks = self._bytes_done = 0  # of the oldest

    @property
    def is_stuck(self) -> bool:
        return self._stalled_ticks >= limits.COLD_STALL_TICKS

    def parks(self, fetch: Fetch, wake: Wake | None) -> bool:
        """Starts a fetch that a task has yielded. True: the task must wait for `wake`."""
        if not fetch.is_started:
            fetch.is_started = True
            if isinstance(fetch.job, Gate):
                fetch.job.add(fetch)
            elif self.is_stuck and not fetch.is_patient:
                fetch.is_abandoned = fetch.is_over = True
            else:
                self._waiting.append(fetch)
                self._start_next()
        if not fetch.is_over:
            fetch.wake = wake
        return not fetch.is_over

    def _start_next(self) -> None:
        while self._waiting and len(self._running) < self.fetches_max:
            fetch = self._waiting.popleft()
            if fetch.is_wanted is not None and not fetch.is_wanted():
                fetch.abandon()
                continue
            assert not isinstance(fetch.job, Gate)
            self._running[fetch.job] = fetch
            self._run(fetch.job, partial(self._on_fetched, fetch.job, fetch))

    def _on_fetched(self, job: Job, fetch: Fetch) -> None:
        if job is next(iter(self._running)):
            self._stalled_ticks = self._bytes_done = 0
        del self._running[job]
        self._start_next()
        fetch.end()

    def _watch(self, oldest: Job) -> None:
        """Detects a stuck disk by counting the ticks in which the oldest job has read nothing.

        At COLD_STALL_TICKS, it abandons all fetches except those marked `is_patient`.
        """
        before, self._bytes_done = self._bytes_done, oldest.bytes_done
        self._stalled_ticks = self._stalled_ticks + 1 if self._bytes_done == before else 0
        if self._stalled_ticks == limits.COLD_STALL_TICKS:
            fetches = [*self._running.values(), *self._waiting]
            self._waiting = deque(fetch for fetch in self._waiting if fetch.is_patient)
            for fetch in fetches:
                if not fetch.is_patient:
                    fetch.abandon()

    def call(
        self,
        read: Callable[[], Made],
        done: Callable[[Made], object],
        failed: Callable[[ErrorReply], object],
        *,
        is_patient: bool = False,
    ) -> None:
        """Runs a read that may wait for the disk, and passes its result to `done`, or its error to `failed`.

        On a hit, `done` is called before this returns.
        """
        self.run(fetching(self.volume, read, is_patient=is_patient), done, failed)

    def run(self, read: Task[Made], done: Callable[[Made], object], failed: Callable[[ErrorReply], object]) -> None:
        """Does what `call` does, for a short task that makes several reads."""

        def task() -> Task[None]:
            try:
                made = yield from read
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
        if isinstance(error, DiskStuck):
            return STUCK_REPLY  # nothing is damaged
        if isinstance(error, Unwanted):
            return ErrorReply(str(DROPPED))
        if isinstance(error, Midway):
            return _MIDWAY_REPLY
        text = unreadable(str(error))
        self.warnings, self._warned_s = {"unreadable history": text}, 0.0
        return ErrorReply(f"ERR {text}")

    def on_tick(self) -> None:
        if self._running:
            self._watch(next(iter(self._running)))
        self._warned_s += limits.TICK_S
        if self._warned_s > _WARNING_S:
            self.warnings = {}

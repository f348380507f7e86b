"""A thread for work on files, so that the event loop never waits for a disk."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from queue import SimpleQueue
from threading import Thread
from traceback import clear_frames
from typing import TypeVar

T = TypeVar("T")


class FileThread:
    """Runs jobs one after another. An unexpected exception in a job stops the node."""

    def __init__(self, loop: asyncio.AbstractEventLoop, name: str) -> None:
        self._loop = loop
        self._jobs: SimpleQueue[Callable[[], None] | None] = SimpleQueue()
        self._thread = Thread(target=self._run, name=name, daemon=True)
        self._is_closed = False
        self._thread.start()

    def submit(self, job: Callable[[], None]) -> None:
        """Queue a job. After `close` it is dropped."""
        if not self._is_closed:
            self._jobs.put(job)

    def submit_then(self, job: Callable[[], T], done: Callable[[T], None]) -> None:
        """Queue a job, and call `done(result)` on the event loop, unless the thread is closed by then."""

        def run() -> None:
            result = job()
            self._loop.call_soon_threadsafe(lambda: None if self._is_closed else done(result))

        self.submit(run)

    async def run(self, job: Callable[[], T], undo: Callable[[T], None] | None = None) -> T:
        """Wait for a job's result. Raises its OSError. If the caller was cancelled, `undo` gets the result."""
        future: asyncio.Future[T] = self._loop.create_future()

        def try_job() -> T | OSError:
            try:
                return job()
            except OSError as error:
                clear_frames(error.__traceback__)  # they may hold files, and the error ends up in a reference cycle
                return error

        def finish(result: T | OSError) -> None:
            if isinstance(result, OSError):
                if not future.done():
                    future.set_exception(result)
            elif not future.done():
                future.set_result(result)
            elif undo is not None:
                undo(result)

        self.submit_then(try_job, finish)
        return await future

    def close(self) -> None:
        """Finish the queued jobs, without their callbacks."""
        if not self._is_closed:
            self._is_closed = True
            self._jobs.put(None)
            self._thread.join()

    def _run(self) -> None:
        while (job := self._jobs.get()) is not None:
            try:
                job()
            except BaseException as error:  # noqa: BLE001 - the loop's exception handler gets it
                context = {"message": f"{self._thread.name} failed", "exception": error}
                self._loop.call_soon_threadsafe(self._loop.call_exception_handler, context)

"""Writes the progress of webhook deliveries to a shard's log, in batches.

Whatever a report has not yet recorded is repeated by the next leader. Reports therefore follow each other closely, and
continue after this node has lost the leadership.
"""

from __future__ import annotations

from itertools import islice

from riverbus import limits
from riverbus.commands import HooksProgress, HooksSent
from riverbus.core.model.levels import HOOK_PROGRESS
from riverbus.core.ports.interfaces import Backend
from riverbus.core.ports.queries import AboutHookQueue
from riverbus.core.pusher.hook_sender import STEP_S
from riverbus.core.pusher.ports import write
from riverbus.messages import BusError

_RETRY_S = 0.25


class HookReports:
    """Has at most one write in flight, and repeats what a failed write contained."""

    def __init__(self, backend: Backend, shard: int) -> None:
        self.removed: list[int] = []  # hooks that no webhook needs any more, until the log has removed them
        self._backend = backend
        self._shard = shard
        self._partly_finished: dict[int, dict[int, bool]] = {}
        self._outages: dict[int, int] | None = None
        self._is_flushing = False

    def remove(self, number: int) -> None:
        self.removed.append(number)
        self._partly_finished.pop(number, None)
        self._flush_later(limits.HOOK_REPORT_S)

    def add_progress(self, number: int, progress: dict[int, bool]) -> None:
        """Notes which webhooks have finished with a hook that stays in the queue."""
        earlier = self._partly_finished.get(number, {})
        self._partly_finished[number] = progress | {webhook: True for webhook in earlier if earlier[webhook]}
        self._flush_later(limits.HOOK_REPORT_S)

    def set_outages(self, outages: dict[int, int]) -> None:
        self._outages = outages
        self._flush_later(limits.HOOK_REPORT_S)

    def _flush_later(self, pause_s: float) -> None:
        if not self._is_flushing and (self.removed or self._partly_finished or self._outages is not None):
            self._is_flushing = True
            self._backend.schedule(self._backend.time() + pause_s, self._flush)

    def _flush(self) -> None:
        most = limits.TABLE_ROWS_PER_STEP
        partly_finished = tuple(islice(self._partly_finished.items(), most - min(len(self.removed), most // 2)))
        report = HooksProgress(tuple(self.removed[: most - len(partly_finished)]), partly_finished, self._outages)

        def on_flushed(error: BusError | None) -> None:
            self._is_flushing = False
            if error is not None:
                self._flush_later(_RETRY_S)
                return
            self._forget(report)
            is_behind = len(self.removed) + len(self._partly_finished) >= most
            self._flush_later(STEP_S if is_behind else limits.HOOK_REPORT_S)

        if self._backend.query(self._shard, AboutHookQueue()).level >= HOOK_PROGRESS:
            write(self._backend, self._shard, report, on_flushed)
        elif report.removed:
            write(self._backend, self._shard, HooksSent(report.removed), on_flushed)
        else:
            on_flushed(None)

    def _forget(self, report: HooksProgress) -> None:
        """Drops what the log now has, except for rows that were replaced during the write."""
        del self.removed[: len(report.removed)]
        for number, progress in report.partly_finished:
            if self._partly_finished.get(number) is progress:
                del self._partly_finished[number]
        if self._outages is report.outages:
            self._outages = None

"""Sends a writer's messages in batches, in order, with one request in flight.

A batch stays first in the queue, unchanged, until its outcome is known. Nobody waits for an appended message, so its
batch is repeated through an outage, and if it can't be stored the whole attempt fails. A `write` is a batch of its own,
whose caller gets the error: one that surely had no effect leaves the queue, and the attempt goes on.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass, field
from math import inf

from riverbus import limits
from riverbus.client.commander import randomized
from riverbus.client.stream_link import StreamEnd
from riverbus.client.values import Ended, logger
from riverbus.client.writing.attempt import LOSSES, WritingAttempt
from riverbus.messages import BusError, DiskFull, MessageId, NotAccepted, OutcomeUnknown, OutOfMemory, Unavailable

_PACE_S = 0.04  # between two batches that nobody waits for


@dataclass(slots=True, eq=False)
class MessageBatch:
    """One request. Without messages, a step or the end, it is a probe."""

    messages: list[bytes] = field(default_factory=list)
    size: int = 0  # of appended messages
    is_sealed: bool = False  # it takes no more messages, and leaves as soon as it can
    is_last: bool = False
    step: bytes = b""  # the name of one that begins here. Then it has no messages
    was_sent: bool = False
    is_done: bool = False
    caller: asyncio.Future[MessageId] | None = None
    failing_since: float = inf


class BatchSender:
    def __init__(self, attempt: WritingAttempt, is_over: asyncio.Event) -> None:
        """It sets `is_over` when it will send no more messages."""
        self.attempt = attempt
        self.error: Exception | None = None  # why the attempt can't go on
        self._is_over = is_over
        self._loop = asyncio.get_running_loop()
        self._queue: deque[MessageBatch] = deque()
        self._appended_bytes = 0  # in the queue
        self._progress = asyncio.Event()
        self._task: asyncio.Task[None] | None = None
        self._pace_timer: asyncio.TimerHandle | None = None
        self._idle_timer: asyncio.TimerHandle | None = None
        self._due_at = -inf  # of the next batch that is not sealed
        self._is_idle = True
        self._wants_probe = False
        self._has_appended = False

    async def take(self) -> None:
        try:
            await self.attempt.take(self._probe)
        except BaseException:
            self.attempt.release()
            raise
        self._idle_timer = self._loop.call_later(self.attempt.idle_s, self._check_idle)

    def append(self, message: bytes) -> None:
        self._has_appended = True
        batch = self._open_batch()
        batch.messages.append(message)
        batch.size += len(message)
        self._appended_bytes += len(message)
        if batch.size >= limits.WRITER_BATCH_BYTES or len(batch.messages) >= limits.WRITER_BATCH_MESSAGES_MAX:
            batch.is_sealed = True
        if batch.is_sealed or self._pace_timer is None:
            self._advance()

    def has_room(self) -> bool:
        return len(self._queue) <= limits.WRITER_BATCHES_MAX and self._appended_bytes <= limits.WRITER_BUFFER_BYTES

    async def write(self, message: bytes) -> MessageId:
        self._seal()
        caller: asyncio.Future[MessageId] = self._loop.create_future()
        self._queue.append(MessageBatch([message], is_sealed=True, caller=caller))
        self._advance()
        return await caller

    async def mark_step(self, name: bytes) -> None:
        self._seal()
        self._queue.append(MessageBatch(is_sealed=True, step=name))
        await self.flush()

    async def flush(self) -> None:
        self._seal()
        batches = list(self._queue)
        await self.wait_until(lambda: all(batch.is_done for batch in batches))

    async def complete(self) -> None:
        """Sends the rest with the end. Raises why the answer is not complete."""
        self._open_batch().is_last = True
        await self.flush()

    async def give_up(self, failure: StreamEnd) -> None:
        """Sends the rest and then the failure, within the bus's deadline. The program has another error to raise."""
        try:
            async with asyncio.timeout(self.attempt.commander.deadline):
                with suppress(BusError):
                    await self.flush()
                self._stop_sending()
                await self.attempt.give_up(failure)
        except LOSSES as loss:
            self.fail(loss)
        except (BusError, TimeoutError) as error:
            logger.warning("%s may stay open until it is abandoned or expires: %r", self.attempt.link.name, error)

    async def wait_until(self, condition: Callable[[], bool]) -> None:
        """Waits for the queue to move on. Raises the error that ends the attempt."""
        while self.error is None:
            if condition():
                return
            self._advance()
            self._progress.clear()
            await self._progress.wait()
        raise self.error

    def is_outage(self, error: BusError) -> bool:
        """True if no node serves now, and waiting may help."""
        is_lasting = isinstance(error, Ended | OutOfMemory | DiskFull) or self.attempt.commander.is_closed
        return isinstance(error, Unavailable) and not is_lasting

    def fail(self, error: Exception) -> None:
        self.error = self.error or error
        for batch in self._queue:
            if batch.caller is not None and not batch.caller.done():
                batch.caller.set_exception(self.error)
        self._queue.clear()
        self.close()

    def close(self) -> None:
        if self._queue:
            self.fail(OutcomeUnknown("the writer's block has ended before the bus has answered"))
        self._stop_sending()
        self.attempt.release()

    def _stop_sending(self) -> None:
        self._is_over.set()
        self._progress.set()
        for pending in (self._task, self._pace_timer, self._idle_timer):
            if pending is not None:
                pending.cancel()

    def _open_batch(self) -> MessageBatch:
        if not self._queue or self._queue[-1].is_sealed:
            self._queue.append(MessageBatch())
        return self._queue[-1]

    def _seal(self) -> None:
        if self._queue:
            self._queue[-1].is_sealed = True

    def _probe(self) -> None:
        self._wants_probe = True
        self._advance()

    def _check_idle(self) -> None:
        self._idle_timer = self._loop.call_later(self.attempt.idle_s, self._check_idle)
        if self._is_idle:
            self._probe()
        self._is_idle = True

    def _advance(self) -> None:
        """Starts the next request, or the timer for it."""
        is_sending = self._task is not None and not self._task.done()
        if is_sending or self._is_over.is_set():
            return
        if self._wants_probe and not self._queue:
            self._wants_probe = False
            self._queue.append(MessageBatch(is_sealed=True))
        if not self._queue:
            return
        if self._queue[0].is_sealed or self._loop.time() >= self._due_at:
            self._task = self._loop.create_task(self._send(self._queue[0]))
        elif self._pace_timer is None:
            self._pace_timer = self._loop.call_at(self._due_at, self._on_due)

    def _on_due(self) -> None:
        self._pace_timer = None
        self._due_at = -inf  # a timer may fire a little early
        self._advance()

    async def _send(self, batch: MessageBatch) -> None:
        batch.is_sealed = True
        began = self._loop.time()
        if batch.messages:
            self._is_idle = False
            self._due_at = began + _PACE_S
        if self._pace_timer is not None:
            self._pace_timer.cancel()
            self._pace_timer = None
        try:
            await self._store(batch)
        except BusError as error:
            batch.failing_since = min(batch.failing_since, began)
            self._on_error(batch, error)
            if not batch.is_done:
                await asyncio.sleep(randomized(limits.CLIENT_BACKOFF_MAX_S))
        except Exception as error:  # noqa: BLE001 - the program gets it at its next call
            self.fail(error)
        finally:
            self._progress.set()
        self._task = None
        self._advance()

    async def _store(self, batch: MessageBatch) -> None:
        caller = batch.caller
        is_withdrawn = caller is not None and caller.cancelled() and not batch.was_sent
        if batch.step:
            await self.attempt.mark_step(batch.step)
        elif not is_withdrawn:
            batch.was_sent = True
            last_id = await self.attempt.send(batch.messages, batch.is_last)
            if caller is not None and not caller.done():
                caller.set_result(last_id)
        self._remove(batch)
        if batch.is_last:
            self._is_over.set()

    def _on_error(self, batch: MessageBatch, error: BusError) -> None:
        """Drops the batch, keeps it for another try, or fails the attempt."""
        is_outage = self.is_outage(error)
        is_probe = not batch.messages and not batch.step and not batch.is_last
        # A program that only uses `write` waits for its end no longer than for any other call.
        is_awaited_end = self._queue[-1].is_last and not self._has_appended
        is_overdue = self._loop.time() - batch.failing_since >= limits.WRITER_OUTAGE_S_MAX
        if batch.caller is not None:
            self._refuse(batch, error)
        elif is_probe and (is_outage or isinstance(error, OutOfMemory | DiskFull)):
            self._remove(batch)
        elif not is_outage or is_awaited_end or is_overdue:
            self.fail(error)
        else:
            for write in [each for each in self._queue if each.caller is not None]:
                self._refuse(write, NotAccepted(f"earlier messages still wait for the bus: {error.reason}"))

    def _refuse(self, write: MessageBatch, error: BusError) -> None:
        caller, write.caller = write.caller, None
        if caller is not None and not caller.done():
            caller.set_exception(error)
        if not isinstance(error, OutcomeUnknown):
            self._remove(write)

    def _remove(self, batch: MessageBatch) -> None:
        self._queue.remove(batch)
        self._appended_bytes -= batch.size
        batch.is_done = True

"""`StreamWriter`: the block in which a program writes one attempt of an answer."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable, Coroutine, Mapping
from contextlib import suppress
from math import inf
from typing import Any, Protocol, Self

from riverbus.client.framework_json import is_terminator
from riverbus.client.stream_json import json_of
from riverbus.client.stream_link import StreamEnd, StreamLink
from riverbus.client.values import StreamStopped, limited
from riverbus.client.writing.attempt import WriterOptions, WritingAttempt, step_name
from riverbus.client.writing.leases import LeaseKeeper
from riverbus.client.writing.piping import Append, Model, ModelStopper, close_model, feed
from riverbus.client.writing.sender import BatchSender
from riverbus.limits import MESSAGE_BYTES_MAX
from riverbus.messages import BusError, MessageId

_HOLD_S_MAX = 0.02  # a program that appends for longer without a turn of its loop is made to yield
_TURNS_TO_SEND = 5  # to read a reply, and to hand the next request to the socket
_shielded: set[asyncio.Task[None]] = set()  # the event loop alone would not keep them alive


class _Writable(Protocol):
    """What a writer needs of its `Stream`."""

    _link: StreamLink
    _keeper: Callable[[], LeaseKeeper]


class StreamWriter:
    """Writes messages to a stream, which has one writer at a time. Create a writer with `Stream.writer`.

    If the writer's block ends with an exception, readers receive `{"streamError": "failed"}` as the last message. If
    the block is cancelled, they receive `{"streamError": "cancelled"}`. The text of the exception is never sent to
    readers.

    A writer that has lost its stream raises one of these exceptions on its next call and at the end of its block:

    - `StreamTaken` if another attempt has taken over.
    - `StreamFailed` if the cluster has ended this attempt.
    - `StreamGone` if the stream was deleted.
    """

    def __init__(self, stream: _Writable, options: WriterOptions | None = None) -> None:
        self._stream = stream
        self._options = options or WriterOptions()
        self._sender: BatchSender | None = None
        self._earlier: list[Any] = []
        self._is_open = False
        self._is_over = asyncio.Event()
        self._yield_at = -inf  # so the first token leaves even if the program blocks right after it

    @property
    def is_stopped(self) -> bool:
        """Whether someone else has closed the stream, or it had already finished when the block started.

        `end` tells you how the stream ended.
        """
        return self._sender is not None and isinstance(self._sender.error, StreamStopped)

    @property
    def attempt(self) -> int:
        """The number of this attempt, counting from 1. The value is 0 until the block starts."""
        return 0 if self._sender is None else self._sender.attempt.number

    @property
    def earlier(self) -> list[Any]:
        """With `again="continue"`, the payloads that the stream contained when this attempt started."""
        return self._earlier

    @property
    def end(self) -> StreamEnd | None:
        """How the attempt ended, or `None` if it has not ended.

        The value is `"complete"`, `"stopped"`, `"failed"`, `"cancelled"` or `"abandoned"`. If it is already set when
        the block starts, the stream was finished earlier and nothing will be written.
        """
        return None if self._sender is None else self._sender.attempt.end

    async def __aenter__(self) -> Self:
        if self._is_over.is_set():  # by an earlier block
            self._is_over = asyncio.Event()
        taking = _start(self._take())
        try:
            await asyncio.shield(taking)
            assert self._sender is not None
            self._earlier = await self._sender.attempt.read_earlier()
        except (Exception, asyncio.CancelledError) as error:
            await asyncio.shield(_start(self._undo(taking, error)))
            raise
        self._is_open = True
        return self

    async def __aexit__(self, kind: object, error: BaseException | None, traceback: object) -> bool:
        """Ends the attempt, even if the task is cancelled meanwhile. Swallows this writer's StreamStopped."""
        assert self._sender is not None
        self._is_open = False
        await asyncio.shield(_start(self._finish(error)))
        return self.is_stopped and error is self._sender.error

    async def append(self, message: Any) -> None:
        """Encode a message as JSON, and queue it to be sent in a batch.

        This method waits only if too much data is still unsent. Queued messages survive a cluster outage of up to 5
        minutes. If they can't be stored, the attempt fails, and the error is raised by the next call or at the end of
        the block.

        Raises `StreamStopped` if the stream was closed, `TypeError` if the message can't be encoded, and `TooLarge` if
        the message is too long.
        """
        sender = self._usable_sender()
        if type(message) is not dict and is_terminator(message):  # most messages are spared the call
            return
        sender.append(_body_of(message))
        if not sender.has_room():
            await sender.wait_until(sender.has_room)
        if time.monotonic() > self._yield_at:
            for _ in range(_TURNS_TO_SEND):
                await asyncio.sleep(0)
            self._on_turn()
        if self._yield_at == inf:
            self._yield_at = time.monotonic() + _HOLD_S_MAX
            asyncio.get_running_loop().call_soon(self._on_turn)

    async def write(self, message: Any) -> MessageId:
        """Append a message as JSON, and return its ID once the message is persisted on a quorum of nodes.

        A failover does not duplicate the message.

        Raises `StreamStopped` if the stream was closed, which ends the writer's block without an error. Also raises the
        same errors as `Bus.publish`, after which you can continue writing. After `OutcomeUnknown`, the writer resends
        the message automatically.
        """
        return await self._usable_sender().write(_body_of(message))

    async def step(self, name: str) -> None:
        """Mark the start of a step, so that a later attempt can resume there by passing `from_step`.

        Readers don't see the mark. Step names must be unique within a stream, and a repeated name makes the attempt
        fail. This method waits like `flush`, and raises the same errors.
        """
        await self._usable_sender().mark_step(step_name(name))

    async def flush(self) -> None:
        """Wait until all appended messages are persisted on a quorum of nodes. Raises the same errors as `append`."""
        await self._usable_sender().flush()

    async def pipe(self, model: Model, *, on_stop: Callable[[], object] | None = None) -> None:
        """Append each item of `model`, which is an iterable or an async iterable, and then close `model`.

        If the stream is stopped, this method cancels the model and returns. If the stream has already finished, the
        model is not started. A blocking generator runs in another thread and can't be interrupted, so it is closed when
        it yields its next item.

        `on_stop` is called once if reading ends before the model has finished or raised an exception. Use the callback
        to close the source that a generator reads from, as in `on_stop=stream.close`. The callback may be async. For a
        blocking model, it is called in another thread.
        """
        await self._pipe(model, self.append, on_stop)

    async def _pipe(self, model: Model, write: Append, on_stop: Callable[[], object] | None = None) -> None:
        if isinstance(model, str | bytes | Mapping):
            raise TypeError(
                f"pipe must be given an iterable of messages, got {type(model).__name__}: use append for one"
            )
        stopper = ModelStopper(model, on_stop)
        try:
            if self._is_open and not self._is_over.is_set():
                await self._feed_until_over(model, write, stopper)
            else:
                stopper.stop()
                await close_model(model)
            self._usable_sender()
        except StreamStopped:
            if not self.is_stopped:
                raise
        except asyncio.CancelledError:
            stopper.stop()
            raise
        finally:
            await stopper.wait()

    async def wait_stopped(self) -> bool:
        """Wait until the stream is stopped, and return `True`.

        Returns `False` if the writer loses the stream for another reason, or if the writer's block ends.
        """
        await self._is_over.wait()
        return self.is_stopped

    def _on_turn(self) -> None:
        self._yield_at = inf

    def _usable_sender(self) -> BatchSender:
        if self._sender is None or not self._is_open:
            raise RuntimeError("a writer must be used inside its `with` block, which creates and closes the stream")
        if self._sender.error is not None:
            raise self._sender.error.with_traceback(None)
        return self._sender

    async def _feed_until_over(self, model: Model, write: Append, stopper: ModelStopper) -> None:
        """Runs the model in the caller's task, whose context and cancel scopes it may rely on."""

        async def interrupt() -> None:
            await self._is_over.wait()
            stopper.stop()  # first, since the model's cleanup may wait for its source
            scope.reschedule(0)

        scope = asyncio.timeout(None)
        interrupting = asyncio.create_task(interrupt())

        async def append(message: Any) -> None:
            try:
                await write(message)
            except Exception:
                interrupting.cancel()  # nothing may interrupt the model while it closes
                stopper.stop()
                if not scope.expired():
                    scope.reschedule(None)
                raise

        try:
            async with scope:
                await feed(model, append)
        except TimeoutError:
            if not scope.expired():
                raise
        finally:
            interrupting.cancel()

    async def _take(self) -> None:
        attempt = WritingAttempt(self._stream._link, self._options, self._stream._keeper())
        self._sender = BatchSender(attempt, self._is_over)
        try:
            await self._sender.take()
        except StreamStopped as stop:
            self._sender.fail(stop)

    async def _undo(self, taking: asyncio.Task[None], cause: BaseException) -> None:
        """Ends the attempt of a block that never began, if its take succeeds."""
        await asyncio.wait([taking])
        if not taking.cancelled() and taking.exception() is None:
            await self._finish(cause)
        self._is_over.set()

    async def _finish(self, cause: BaseException | None) -> None:
        sender = self._sender
        assert sender is not None
        try:
            if cause is not None:
                await sender.give_up("failed" if isinstance(cause, Exception) else "cancelled")
                return
            with suppress(StreamStopped):
                await sender.complete()
        except BusError as error:
            if not sender.is_outage(error):
                await sender.give_up("failed")
            raise
        finally:
            sender.close()


def _body_of(message: Any) -> bytes:
    return limited("message", json_of(message), MESSAGE_BYTES_MAX)


def _start(work: Coroutine[Any, Any, None]) -> asyncio.Task[None]:
    """Starts a task that may outlive its caller."""
    task = asyncio.create_task(work)
    _shielded.add(task)
    task.add_done_callback(_shielded.discard)
    return task

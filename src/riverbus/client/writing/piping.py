"""Feeds a writer from a model's iterator, and closes the model however that ends.

A blocking iterator runs in a thread of its own. So the loop goes on sending, and a Stop need not wait for a token.
"""

from __future__ import annotations

import asyncio
import contextvars
import inspect
import threading
from collections.abc import AsyncGenerator, AsyncIterable, Awaitable, Callable, Generator, Iterable
from concurrent.futures import Future
from queue import SimpleQueue
from typing import Any, TypeAlias

from riverbus.client.writing.cancelling import abort_next_response, abort_response, cancel_agent_runs, cancel_generator

Model: TypeAlias = Iterable[Any] | AsyncIterable[Any]
Append: TypeAlias = Callable[[Any], Awaitable[None]]

_CLOSING_S = 0.25  # the wait for a blocking model to close. Python can't interrupt every wait
_END = object()


async def feed(model: Model, append: Append) -> None:
    """Appends all that the model gives. To cancel this cancels the model."""
    if isinstance(model, AsyncIterable):
        await _feed_async(model, append)
    elif isinstance(model, list | tuple):
        for message in model:
            await append(message)
    else:
        await _feed_blocking(model, append)


async def close_model(model: object) -> None:
    close = getattr(model, "aclose", None) or getattr(model, "close", None)
    if close is not None and inspect.isawaitable(closing := close()):
        await closing


async def _feed_async(model: AsyncIterable[Any], append: Append) -> None:
    messages = aiter(model)
    try:
        while (message := await anext(messages, _END)) is not _END:
            await append(message)
    except (Exception, asyncio.CancelledError):
        cancel_agent_runs(messages)
        if isinstance(messages, AsyncGenerator):
            await cancel_generator(messages)
        raise
    finally:
        await close_model(messages)
        if messages is not model:
            await close_model(model)


async def _feed_blocking(model: Iterable[Any], append: Append) -> None:
    messages = _delegate(model)
    thread = ModelThread()
    try:
        while (message := await thread.call(lambda: next(messages, _END))) is not _END:
            await append(message)
    except asyncio.CancelledError:
        thread.abort()
        raise
    finally:
        closings = [thread.end_with(messages.close)]
        if hasattr(model, "close") and not inspect.isgenerator(model):  # as an HTTP response, which ends its read
            closings.append(ModelThread().end_with(model.close))
        await asyncio.wait(closings, timeout=_CLOSING_S)
        for closing in closings:
            closing.cancel()  # it goes on, but no longer reports to this loop


def _delegate(model: Iterable[Any]) -> Generator[Any, None, None]:
    """Wraps the model in a generator, which passes `close` on to its iterator."""
    yield from model


class ModelThread:
    """Runs calls in order, with its maker's context variables. Unlike an executor, it does not keep a program alive."""

    def __init__(self) -> None:
        self._calls: SimpleQueue[tuple[Callable[[], Any], Future[Any]] | None] = SimpleQueue()
        self._last_call: Future[Any] | None = None
        context = contextvars.copy_context()
        self._thread = threading.Thread(target=context.run, args=(self._run,), name="riverbus model", daemon=True)
        self._thread.start()

    def call(self, function: Callable[[], Any]) -> asyncio.Future[Any]:
        result: Future[Any] = Future()
        result.set_running_or_notify_cancel()  # so it takes the result even if the caller was cancelled
        self._last_call = result
        self._calls.put((function, result))
        return asyncio.wrap_future(result)

    def end_with(self, function: Callable[[], Any]) -> asyncio.Future[Any]:
        result = self.call(function)
        self._calls.put(None)
        return result

    def abort(self) -> None:
        """Aborts the HTTP response that the last call is reading, or else the next that it reads."""
        if not abort_response(self._thread):  # at once: a socket that the caller has closed can't be shut down
            watched = self._thread, self._last_call
            threading.Thread(target=abort_next_response, args=watched, name="riverbus stop", daemon=True).start()

    def _run(self) -> None:
        for function, result in iter(self._calls.get, None):
            try:
                result.set_result(function())
            except Exception as error:  # noqa: BLE001 - the caller gets it
                result.set_exception(error)
            except BaseException as error:  # noqa: BLE001 - in a task, SystemExit would end the whole loop
                result.set_exception(RuntimeError(f"the model has raised {error!r}"))

"""Feeds a writer from a model's iterator, and closes the model however that ends.

A blocking iterator runs in a thread of its own. So the loop goes on sending, and a Stop need not wait for a token.
Nothing interrupts a generator there, since it may be calling a tool.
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

from riverbus.client.values import logger
from riverbus.client.writing.agent_runs import cancel_agent_runs
from riverbus.client.writing.cancelling import cancel_generator, disconnect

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
    except Exception, asyncio.CancelledError:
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
        disconnect(model)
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


class ModelStopper:
    """Notifies a model's source, once, that the rest of its items is not wanted."""

    def __init__(self, model: Model, on_stop: Callable[[], object] | None) -> None:
        if on_stop is not None and not callable(on_stop):
            raise TypeError(f"on_stop must be a function, got {type(on_stop).__name__}")
        self._model = model
        self._on_stop = on_stop
        self._calling: asyncio.Task[None] | None = None

    def stop(self) -> None:
        cancel_agent_runs(self._model)
        if self._on_stop is not None and self._calling is None:
            self._calling = asyncio.create_task(self._call(self._on_stop))

    async def wait(self) -> None:
        """Waits for `on_stop`, if it was called."""
        if self._calling is not None:
            await self._calling

    async def _call(self, on_stop: Callable[[], object]) -> None:
        try:
            if isinstance(self._model, AsyncIterable):
                result = on_stop()
            else:
                if inspect.ismethod(on_stop) and on_stop.__name__ == "close":
                    disconnect(on_stop.__self__)
                result = await ModelThread().end_with(on_stop)
            if inspect.isawaitable(result):
                await result
        except Exception:  # noqa: BLE001 - it must not hide why the model was stopped
            logger.exception("on_stop has failed, so the model may still run")


class ModelThread:
    """Runs calls in order, with its maker's context variables. Unlike an executor, it does not keep a program alive."""

    def __init__(self) -> None:
        self._calls: SimpleQueue[tuple[Callable[[], Any], Future[Any]] | None] = SimpleQueue()
        context = contextvars.copy_context()
        threading.Thread(target=context.run, args=(self._run,), name="riverbus model", daemon=True).start()

    def call(self, function: Callable[[], Any]) -> asyncio.Future[Any]:
        result: Future[Any] = Future()
        result.set_running_or_notify_cancel()  # so it takes the result even if the caller was cancelled
        self._calls.put((function, result))
        return asyncio.wrap_future(result)

    def end_with(self, function: Callable[[], Any]) -> asyncio.Future[Any]:
        result = self.call(function)
        self._calls.put(None)
        return result

    def _run(self) -> None:
        for function, result in iter(self._calls.get, None):
            try:
                result.set_result(function())
            except Exception as error:  # noqa: BLE001 - the caller gets it
                result.set_exception(error)
            except BaseException as error:  # noqa: BLE001 - in a task, SystemExit would end the whole loop
                result.set_exception(RuntimeError(f"the model has raised {error!r}"))

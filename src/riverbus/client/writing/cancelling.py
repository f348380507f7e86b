"""Ends the work of a model that closing its iterator would leave running.

Programs wrap a library's stream in generators of their own, which pass nothing on to it. So these functions search
the generators for what must end. They never resume one, since its next statement may call a tool.
"""

from __future__ import annotations

import asyncio
import gc
import socket
import sys
import threading
import traceback
from collections.abc import AsyncGenerator
from concurrent.futures import Future
from contextlib import suppress
from types import AsyncGeneratorType, CellType, FrameType
from typing import Any

from riverbus.client.framework_json import is_instance

# The functions that read the body of an HTTP/1 response. Other connections are left alone: HTTP/2 shares one among
# requests, and a provider's library repeats a request that fails before its headers.
_BODY_READERS = (
    "HTTP11Connection._receive_response_body",  # httpx and httpx2
    "HTTPResponse.read",  # http.client and urllib3, with readline, read_chunked and the like
)
_WATCH_S = 0.1


async def cancel_generator(generator: AsyncGenerator[Any, Any]) -> None:
    """Raises CancelledError at the generator's `yield`, and waits for it to clean up."""
    task = asyncio.current_task()
    assert task is not None
    cancellations = task.cancelling()
    try:
        with suppress(StopAsyncIteration):
            await generator.athrow(asyncio.CancelledError())
    except asyncio.CancelledError:
        if task.cancelling() > cancellations:  # the caller itself was cancelled meanwhile
            raise


def cancel_agent_runs(model: object) -> None:
    """Cancels the runs of OpenAI Agents that a generator holds, directly or through other generators.

    Such a run is a task of its own. After any exception at a `yield`, its `stream_events` lets it go on to its end.
    """
    pending: list[Any] = [model]
    seen: set[int] = set()
    while pending:
        held = pending.pop()
        if id(held) in seen:
            continue
        seen.add(id(held))
        if type(held) in (AsyncGeneratorType, CellType):
            pending += gc.get_referents(held)  # unlike f_locals, these include the iterator of an `async for`
        elif is_instance(held, "agents.result", "RunResultStreaming") and not held.is_complete:
            held.cancel()


def abort_response(thread: threading.Thread) -> bool:
    """Shuts down the connection of the HTTP response that a thread is reading. Returns False if there is none.

    `close` would neither wake the thread nor notify the server, as long as the read blocks.
    """
    innermost = sys._current_frames().get(thread.ident or 0)
    if innermost is None or not thread.is_alive():  # another thread may have its number by now
        return False
    callers = (frame.f_code.co_qualname for frame, _ in traceback.walk_stack(innermost))
    is_reading_body = any(caller.startswith(_BODY_READERS) for caller in callers)
    if not is_reading_body or (connection := _socket_of(innermost)) is None:
        return False
    with suppress(OSError):
        socket.socket.shutdown(connection, socket.SHUT_RDWR)  # SSLSocket's would drop state that the reader uses
    return True


def abort_next_response(thread: threading.Thread, call: Future[Any]) -> None:
    """Waits until the thread's call reads a response, and aborts only that: the model's cleanup may make requests."""
    while not call.done() and not abort_response(thread):
        thread.join(_WATCH_S)


def _socket_of(frame: FrameType) -> socket.socket | None:
    reader = frame.f_locals.get("self")
    connection = getattr(reader, "_sock", reader)
    return connection if isinstance(connection, socket.socket) else None

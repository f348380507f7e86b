"""Ends the work of a model that closing its iterator would leave running.

Only the generator or provider's stream that the program has passed is ended, through its public interface. Anything
else that a generator uses may belong to a tool. No generator is resumed, because its next statement may call a tool.
"""

from __future__ import annotations

import asyncio
import socket
from collections.abc import AsyncGenerator
from contextlib import suppress
from typing import Any

from riverbus.client.framework_json import is_instance

_PROVIDERS = ("openai", "anthropic")  # their streams have the `response` of httpx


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


def disconnect(stream: Any) -> None:
    """Shuts down the connection of a provider's blocking stream, or of an HTTP response. Ignores other objects.

    Their `close` neither wakes a thread that reads, nor notifies the server, as long as that read blocks.
    """
    is_providers = type(stream).__module__.partition(".")[0] in _PROVIDERS
    response: Any = getattr(stream, "response", None) if is_providers else stream
    with suppress(OSError):
        if is_instance(response, "httpx", "Response") or is_instance(response, "httpx2", "Response"):
            _disconnect_httpx(response)
        elif is_instance(response, "requests.models", "Response"):
            disconnect(response.raw)
        elif any(is_instance(response, module, "HTTPResponse") for module in ("http.client", "urllib3.response")):
            with suppress(AttributeError):  # raised by `fileno` once the response has ended
                _shut_down(response.fileno())


def _disconnect_httpx(response: Any) -> None:
    network = response.extensions.get("network_stream")
    is_shared = response.is_closed or not response.http_version.startswith("HTTP/1")  # by the pool, or by HTTP/2
    if network is not None and not is_shared and (connection := network.get_extra_info("socket")) is not None:
        _shut_down(connection.fileno())


def _shut_down(descriptor: int) -> None:
    """Shuts a socket down through a duplicate: SSLSocket's own method would drop state that its reader uses."""
    with socket.fromfd(descriptor, socket.AF_INET, socket.SOCK_STREAM) as duplicate:
        duplicate.shutdown(socket.SHUT_RDWR)

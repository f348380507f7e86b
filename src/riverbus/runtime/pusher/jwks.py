"""Fetches the JWKS of identity providers for a node, from a URL or a file (core/pusher/provider_keys.py).

No redirect is followed, and nothing is decompressed. Clients see the errors, so those quote neither URL nor answer.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from pathlib import Path

from riverbus import limits
from riverbus.messages.tokens import FetchedKeys
from riverbus.runtime.blocking import SharedCalls
from riverbus.runtime.descriptors import RequestQuota
from riverbus.runtime.pusher.webhooks import LazyClient
from riverbus.runtime.turn import Turn
from riverbus.text_files import decode_text

_HEADERS = {"Accept": "application/jwk-set+json, application/json"}


class JwksFetcher:
    def __init__(self, turn: Turn) -> None:
        self._turn = turn
        self._client = LazyClient(RequestQuota.for_providers)
        self._files = SharedCalls(_read_file, "riverbus jwks")  # a network file system can hang
        self._fetches: set[asyncio.Task[None]] = set()
        self._is_closed = False

    def fetch(self, source: str, _kid: str | None, done: Callable[[FetchedKeys], None]) -> None:
        if self._is_closed:
            done(FetchedKeys(error="this node stops"))
            return
        task = asyncio.get_running_loop().create_task(self._fetch(source, done))
        self._fetches.add(task)
        task.add_done_callback(self._fetches.discard)

    async def _fetch(self, source: str, done: Callable[[FetchedKeys], None]) -> None:
        try:
            fetched = FetchedKeys(await self._read(source))
        except TimeoutError:
            fetched = FetchedKeys(error=f"it did not answer within {limits.JWKS_ANSWER_S:g} s")
        except OSError as error:
            fetched = FetchedKeys(error=error.strerror or type(error).__name__)
        except (ValueError, ImportError) as error:
            fetched = FetchedKeys(error=str(error).partition(":")[0] or type(error).__name__)  # a host may follow
        self._turn.enter()
        done(fetched)

    async def _read(self, source: str) -> bytes:
        if source.startswith("/"):
            document = await asyncio.wait_for(self._files.call(source), limits.JWKS_ANSWER_S)
        else:
            document = await self._get(source)
        if len(document) > limits.JWKS_BYTES_MAX:
            raise ValueError(f"a JWKS must not have more than {limits.JWKS_BYTES_MAX} bytes")
        return decode_text(document).encode()

    async def _get(self, url: str) -> bytes:
        """Returns the body at a URL. It stops reading once that is too long."""
        client = await self._client.load()
        status, body, error = await client.request(
            "GET", url, _HEADERS, None, timeout_s=limits.JWKS_ANSWER_S, bytes_max=limits.JWKS_BYTES_MAX
        )
        if status and status != 200:
            more = ", and redirects are not followed" if 300 <= status < 400 else ""
            raise ValueError(f"it answered with status {status}{more}")
        if error:
            raise ValueError(error)
        return body

    async def close(self) -> None:
        self._is_closed = True
        for task in self._fetches:
            task.cancel()
        await asyncio.gather(*self._fetches, return_exceptions=True)
        await self._client.close()


def _read_file(source: str) -> bytes:
    path = Path(source)
    if not path.is_file():  # a pipe would hold its thread for ever
        raise ValueError("there is no such file: tokens.jwks must name a regular file or a URL")
    with path.open("rb") as file:
        return file.read(limits.JWKS_BYTES_MAX + 1)

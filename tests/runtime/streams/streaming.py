"""A node with an app, and what its backend and its browsers do with streams."""

from __future__ import annotations

import asyncio
import json
import time
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Any
from unittest.mock import patch

import httpx2
from msgspec.structs import replace

from riverbus.commands import Command
from riverbus.core.ports.writes import submit_one
from riverbus.messages.pusher import App
from riverbus.messages.tokens import Rights, issue
from tests.runtime.pusher.edges import Front, serving

APP = App(id="1", key="k", secret="a secret that is long enough for tokens", prefix=b"1:")
URL, KEY = "/streams/k/runs/7", b"1:stream:runs/7"
SECRET = {"authorization": f"Bearer {APP.secret}"}
WRITER = SECRET | {"content-type": "application/json"}


def token(life_s: int = 600, **rights: tuple[str, ...]) -> str:
    return issue(APP.secret, Rights(**rights), "ann", None, time.time_ns() / 1e9, life_s)


@asynccontextmanager
async def streaming(**settings: Any) -> AsyncIterator[Front]:
    """URL is an empty JSON stream. The wall clock follows the loop's, which may be virtual."""
    loop = asyncio.get_running_loop()
    began_ns = time.time_ns() - round(loop.time() * 1e9)
    with patch.object(time, "time_ns", lambda: began_ns + round(loop.time() * 1e9)):
        async with serving(replace(APP, **settings)) as front:
            front.client.timeout = httpx2.Timeout(100)
            assert (await front.client.put(URL, headers=WRITER)).status_code == 201
            yield front


async def append(front: Front, *messages: object, url: str = URL, **headers: str) -> httpx2.Response:
    return await front.client.post(url, headers=WRITER | headers, content=json.dumps(messages) if messages else b"")


async def submit(front: Front, command: Command) -> object:
    assert front.node.engine is not None
    return await front.node.turn.call(submit_one, front.node.engine, None, command)


@asynccontextmanager
async def events(front: Front, query: str = "offset=-1", url: str = URL, **headers: str) -> AsyncIterator[Any]:
    """The data and the id of each event. Without a token in the query, it sends the secret."""
    headers |= {} if "token=" in query else SECRET
    async with front.stream(f"{url}?live=sse&{query}", **headers) as lines:

        async def parsed() -> AsyncIterator[tuple[Any, str]]:
            async for line in lines:
                if line.startswith("data:"):
                    yield json.loads(line[5:]), (await anext(lines)).removeprefix("id: ")

        yield parsed()

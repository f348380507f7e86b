"""Narrowing an app's origins disconnects the pages that the app no longer allows, and only those."""

from __future__ import annotations

import json
import time
from contextlib import AsyncExitStack

import pytest
from websockets.asyncio.client import connect

from riverbus.messages.tokens import Rights, issue
from tests.kit.cluster import operate
from tests.kit.deadlines import within
from tests.runtime.admin.test_apps import SECRET, what
from tests.runtime.test_defaults import PLACES, served_at

KEPT, DROPPED = "https://kept.example", "https://dropped.example"
CONFIGURED = f'[[app]]\nid = "7"\nkey = "shop-key"\nsecret = "{SECRET}"\n'
STREAM = "/streams/shop-key/run"


@PLACES
@pytest.mark.parametrize("is_added", [True, pytest.param(False, marks=pytest.mark.variation)])
async def test_pages_of_a_forbidden_origin_are_disconnected(tmp_path, place, is_added) -> None:
    token = issue(SECRET, Rights(read=("run",)), None, None, time.time(), 3600)
    async with served_at(place, tmp_path, "" if is_added else CONFIGURED) as (node, _, web), AsyncExitStack() as stack:
        if is_added:
            await operate(node, "app", "add", "id=7", "key=shop-key", f"secret={SECRET}")
        as_backend = {"authorization": f"Bearer {SECRET}", "content-type": "text/plain"}
        assert (await web.put(STREAM, headers=as_backend)).status_code == 201
        pages, channels, readers = {}, {}, {}
        for origin in (KEPT, DROPPED):
            url, headers = f"{web.base_url}/app/shop-key?protocol=7".replace("http", "ws", 1), {"origin": origin}
            pages[origin] = await stack.enter_async_context(connect(url, origin=origin))
            await pages[origin].recv()
            channels[origin] = await stack.enter_async_context(web.stream("GET", "/sse/shop-key/news", headers=headers))
            live = {"offset": "-1", "live": "sse", "token": token}
            readers[origin] = await stack.enter_async_context(web.stream("GET", STREAM, params=live, headers=headers))
        if is_added:
            await operate(node, "app", "set", "7", f"origins={json.dumps([KEPT])}")
        else:
            (tmp_path / "riverbus.toml").write_text(f"{CONFIGURED}origins = {json.dumps([KEPT])}\n")
            await operate(node, "config", "reload")
        await web.post(STREAM, headers=as_backend, content="later")
        async with within(5):
            assert what(await pages[DROPPED].recv()) == 4009
            assert b"does not allow the origin" in await channels[DROPPED].aread()
            assert b"later" not in await readers[DROPPED].aread()
            await pages[KEPT].send(json.dumps({"event": "pusher:ping", "data": {}}))
            assert "pusher:pong" in await pages[KEPT].recv()
            assert await anext(line async for line in readers[KEPT].aiter_lines() if "later" in line)

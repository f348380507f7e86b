"""A change that takes an app's access away succeeds only if that access has ended."""

from __future__ import annotations

import time
from contextlib import suppress

import pytest
import redis.asyncio
from websockets.exceptions import ConnectionClosed

from riverbus.messages.tokens import Rights, issue
from tests.kit.cluster import operate
from tests.runtime.admin.test_apps import SECRET, what
from tests.runtime.test_defaults import PLACES, served_at, subscribed

NEW = "the new secret, which is long enough too"
ADD = ("app", "add", "id=7", "key=shop-key", f"secret={NEW}", f"old_secret={SECRET}")
CONFIGURED = f'[[app]]\nid = "7"\nkey = "shop-key"\nsecret = "{NEW}"\n'
OLD_SECRET = f'old_secret = "{SECRET}"\n'
CHANGES = {
    "remove": ("app", "remove", "7"),
    "disable": ("app", "set", "7", "enabled=false"),
    "drop": ("app", "set", "7", "--drop-old-secret"),
    "reload": ("config", "reload"),
}


async def add_app(node, path, change):
    """Adds the app, or prepares the file for a reload that drops its old secret."""
    if change == "reload":
        (path / "riverbus.toml").write_text(CONFIGURED)
    else:
        await operate(node, *ADD)


async def send_confidential(node):
    async with redis.asyncio.Redis(port=node.resp_port) as client:
        await client.publish("7@riverbus:private-a", "confidential")
        await client.xadd("7@riverbus:stream:run", {"data": "confidential"})


def config_for(change):
    return CONFIGURED + OLD_SECRET if change == "reload" else ""


@PLACES
@pytest.mark.parametrize("change", CHANGES)
async def test_holders_of_the_old_secret_receive_nothing_after_the_command(tmp_path, place, change) -> None:
    token = issue(SECRET, Rights(read=("run",)), None, None, time.time(), 3600)
    url = "/streams/shop-key/run"
    async with served_at(place, tmp_path, config_for(change)) as (node, _, web):
        await add_app(node, tmp_path, change)
        as_backend = {"authorization": f"Bearer {NEW}", "content-type": "text/plain"}
        assert (await web.put(url, headers=as_backend)).status_code == 201
        live = {"offset": "-1", "live": "sse"}
        async with (
            subscribed(web, "shop-key", "private-a") as page,
            web.stream("GET", url, params=live | {"token": token}) as by_token,
            web.stream("GET", url, params=live, headers={"authorization": f"Bearer {SECRET}"}) as by_secret,
        ):
            assert (by_token.status_code, by_secret.status_code) == (200, 200)
            await operate(node, *CHANGES[change])
            await send_confidential(node)
            assert what(await page.recv()) in (4001, 4003, 4200)
            assert b"confidential" not in await by_token.aread() + await by_secret.aread()


@pytest.mark.full
@pytest.mark.parametrize("change", ["drop", "reload"])
async def test_the_command_fails_while_a_silent_edge_may_still_serve_clients(tmp_path, change) -> None:
    async with served_at("edge", tmp_path, config_for(change)) as (node, edge, web):
        await add_app(node, tmp_path, change)
        async with subscribed(web, "shop-key", "private-a") as page:
            edge.pause()
            await operate(node, *CHANGES[change])
            await send_confidential(node)
            edge.resume()
            with suppress(ConnectionClosed):
                async for frame in page:
                    assert "confidential" not in frame

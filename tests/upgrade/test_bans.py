"""A backend takes access away at each step of an upgrade. `make upgrade` runs it."""

import json
from contextlib import asynccontextmanager

import pytest
from websockets.asyncio.client import connect

from riverbus.contrib.pusher import App
from tests.kit.cluster import operate, supervised
from tests.kit.deadlines import within
from tests.upgrade.test_rolling_upgrade import THIS, install
from tests.upgrade.test_scripts import cluster_before

pytestmark = pytest.mark.long

APP = App("app-key", "app-secret", prefix="")
ROOM = "presence-room"


def sign_in(socket_id):
    return {"event": "pusher:signin", "data": APP.sign_in(socket_id, {"id": "ann"})}


def join_room(socket_id):
    return {"event": "pusher:subscribe", "data": {"channel": ROOM} | APP.authorize(socket_id, ROOM, {"user_id": "ann"})}


@asynccontextmanager
async def browser(node, credential):
    async with within(30), connect(f"ws://127.0.0.1:{node.http_port}/app/app-key?protocol=7") as socket:
        greeting = json.loads(json.loads(await socket.recv())["data"])
        await socket.send(json.dumps(credential(greeting["socket_id"])))
        answer = json.loads(await socket.recv())
        assert answer["event"] in ("pusher:signin_success", "pusher_internal:subscription_succeeded")
        yield socket


async def close_code(socket):
    await socket.wait_closed()
    return socket.close_code


def url_of(node):
    return f"http://127.0.0.1:{node.http_port}"


async def test_a_ban_crosses_releases_and_is_confirmed(tmp_path):
    async with supervised(cluster_before(tmp_path)) as cluster:
        one, two, three = cluster.nodes
        await install(THIS, one)
        async with browser(one, join_room) as at_new, browser(two, sign_in) as at_old:
            assert await APP.terminate_connections(url_of(one), "ann") == {}
            assert [await close_code(at_new), await close_code(at_old)] == [4009, 4009]
        async with browser(one, sign_in) as at_new:
            assert await APP.terminate_connections(url_of(two), "ann") == {}
            assert await close_code(at_new) == 4009

        await install(THIS, two)
        await install(THIS, three)
        async with browser(two, join_room) as from_before:
            await operate(one, "upgrade", "finalize")
            await cluster.wait_converged()
            assert await APP.terminate_connections(url_of(one), "ann") == {}
            assert await close_code(from_before) == 4009

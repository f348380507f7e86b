"""The plugs' buses say at once that their URL is wrong, and find nodes that start later."""

from __future__ import annotations

import asyncio

import pytest

import riverbus
from riverbus.contrib.buses import Buses
from riverbus.contrib.socketio import RiverbusManager
from tests.kit.virtual_time import advance
from tests.python_client.fake_server import fake_cluster, url_of


@pytest.mark.virtual_time
async def test_a_wrong_port_is_an_error_at_once_and_each_call_tries_anew() -> None:
    async with fake_cluster() as nodes:
        port = nodes[0].port
        await nodes[0].stop()
        buses = Buses(url_of(nodes), None)
        started_at = asyncio.get_running_loop().time()
        with pytest.raises(riverbus.Unreachable, match=f"127.0.0.1:{port}: Connection refused"):
            await (await buses.here()).publish("c", "x")
        assert asyncio.get_running_loop().time() - started_at < 1
        await nodes[0].start(port)
        await (await buses.here()).publish("c", "x")
        await buses.close()


@pytest.mark.virtual_time
async def test_a_socketio_server_says_why_it_does_not_hear_the_others_and_tries_again(
    caplog: pytest.LogCaptureFixture,
) -> None:
    async with fake_cluster() as nodes:
        port = nodes[0].port
        await nodes[0].stop()
        manager = RiverbusManager(url_of(nodes))
        emits = manager._listen()
        first = asyncio.ensure_future(anext(emits))
        await advance(5)
        assert 4 <= len(caplog.messages) <= 11  # each pause lasts 0.5 to 1 s
        assert caplog.messages[0].endswith(f"127.0.0.1:{port}: Connection refused")
        await nodes[0].start(port)
        await manager.listening()
        nodes[0].cluster.publish(b"socketio", b"{}")
        assert await first == b"{}"
        await emits.aclose()
        await manager.close()

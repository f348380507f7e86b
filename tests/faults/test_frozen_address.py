"""The Python client leaves a frozen node, also if one name has the addresses of all nodes. `-s` shows how soon."""

from __future__ import annotations

import asyncio
import time
from contextlib import AsyncExitStack, suppress
from pathlib import Path

import pytest

import riverbus
from riverbus.client import dialer
from tests.kit.cluster import READY_S, running
from tests.kit.deadlines import within
from tests.kit.ports import free_ports

pytestmark = pytest.mark.full

ADDRESSES = ["127.0.0.1", "127.0.0.2"]


async def forward(stack: AsyncExitStack, address: str, port: int, target_port: int) -> None:
    """Makes a node reachable at another loopback address."""

    async def copy(source: asyncio.StreamReader, target: asyncio.StreamWriter) -> None:
        with suppress(OSError):
            while data := await source.read(1 << 16):
                target.write(data)
        target.close()

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        far_reader, far_writer = await asyncio.open_connection("127.0.0.1", target_port)
        copies = asyncio.gather(copy(reader, far_writer), copy(far_reader, writer))
        stack.push_async_callback(asyncio.wait_for, copies, READY_S)

    stack.callback((await asyncio.start_server(serve, address, port)).close)


@pytest.mark.timeout(90)
async def test_readers_move_to_the_next_address_of_a_name(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    async def resolve(host: str, port: int) -> list[str]:
        return ADDRESSES if host == "bus.invalid" else [host]

    async def receive(name: str, reader) -> None:
        assert (await anext(reader)).payload == b"missed"
        print(f"{time.monotonic() - frozen_at:.1f} s: {name}")

    monkeypatch.setattr(dialer, "_resolve", resolve)
    [port] = free_ports(1)
    async with running(tmp_path) as cluster, AsyncExitStack() as forwarders:
        healthy = await cluster.busiest_leader()
        frozen = next(node for node in cluster.nodes if node is not healthy)
        for address, node in zip(ADDRESSES, (frozen, healthy), strict=True):
            await forward(forwarders, address, port, node.resp_port)
        url = f"redis://bus.invalid:{port}"
        async with (
            riverbus.connect(f"redis://127.0.0.1:{healthy.resp_port}") as publisher,
            riverbus.connect(url) as first,
            riverbus.connect(url) as second,
            riverbus.connect(url) as idle,
            first.subscribe("c") as subscription,
            second.group("c", "g") as group,
        ):
            await idle.execute("PING")
            frozen.pause()
            frozen_at = time.monotonic()
            try:
                async with within(READY_S):
                    await idle.close()
                    print(f"{time.monotonic() - frozen_at:.1f} s: closing")
                    await publisher.publish("c", "missed")
                    await asyncio.gather(receive("subscription", subscription), receive("consumer group", group))
            finally:
                frozen.resume()

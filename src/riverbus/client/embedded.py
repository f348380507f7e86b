"""A bus inside this process, with the interface of `connect()`. It needs no server and no socket.

It is a cluster of one node with the engine of every node (runtime/embedded/node.py), so what works here works on a
cluster. Client and node speak RESP to each other through memory.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator, Mapping
from pathlib import Path
from typing import Any

from riverbus.client.address import Address
from riverbus.client.bus import Bus
from riverbus.client.connection import Connection, PushHandler, handshake
from riverbus.client.installation import remedy
from riverbus.client.lifetime import Home, until_loop_ends
from riverbus.client.values import ConnectionLost, Ended

try:
    from riverbus.runtime.config.config import Config, load
    from riverbus.runtime.embedded.node import EmbeddedNode
except ModuleNotFoundError as missing:
    text = f"there is no {missing.name}: an embedded bus is a node. {remedy()}"
    raise ModuleNotFoundError(text, name=missing.name) from None


def configuration(settings: Mapping[str, Any] | None, **node: int) -> Config:
    """`node` overrides settings of the section with this name. Raises ConfigError for bad settings."""
    given = {"journal": {"size": 0}, **(settings or {})}  # without an admin port nobody asks where a message went
    return load(flags={**given, "node": {**given.get("node", {}), **node}}, environ={}, for_development=True)


async def dial_node(node: EmbeddedNode, on_push: PushHandler | None) -> Connection:
    """Raises ConnectionError when the node has ended."""
    connection = Connection(Address.reply_timeout, on_push, f"node {node.config.node.id}")
    node.connect(connection)
    try:
        await connection.call(handshake(None, None, None))
    except ConnectionLost as lost:
        raise ConnectionError(f"{connection.node}: {lost}") from None
    return connection


class EmbeddedDialer:
    """Starts the node at the first connection, on the event loop that asks for it."""

    def __init__(self, config: Config, data: Path | None) -> None:
        self._config = config
        self._data = data
        self._node: EmbeddedNode | None = None
        self._home: Home | None = None  # the node's, whose loop may have ended
        self._lifetime: AsyncGenerator[None, None] | None = None
        self._starting = asyncio.Lock()

    def __str__(self) -> str:
        return "in this process"

    async def dial(self, on_push: PushHandler | None = None) -> Connection:
        if self._home is not None and self._home.loop is not asyncio.get_running_loop():
            if self._node is not None:
                raise RuntimeError("the embedded bus runs on another event loop: use it there, or make one per loop")
            if self._data is None:
                raise RuntimeError("the embedded bus has ended with its event loop: make a new one, or pass data=DIR")
        async with self._starting:
            if self._node is None:
                node = EmbeddedNode(self._config, self._data)
                await node.start()
                self._node, self._home, self._lifetime = node, Home(), until_loop_ends(self.close)
        try:
            return await dial_node(self._node, on_push)
        except ConnectionError as error:
            raise Ended(str(error)) from None

    async def close(self) -> None:
        if self._home is not None:
            await self._home.run(self._close)

    async def _close(self) -> None:
        node, self._node = self._node, None
        self._starting = asyncio.Lock()  # a lock belongs to the loop that has waited for it
        if node is not None:
            await node.close()


def embedded(data: Path | str | None = None, settings: Mapping[str, Any] | None = None) -> Bus:
    """Return a bus that runs inside this process, for use as `async with riverbus.embedded() as bus`.

    By default, messages are stored in memory and are lost when the bus closes. To keep messages across restarts, pass a
    directory as `data`. `settings` accepts the same keys as a configuration file, for example
    `{"history": {"count": 100}}`.

    Raises `ConfigError` for invalid settings. If the directory can't be used, the first call on the bus raises
    `OSError`, `IdentityError` or `LogError`.
    """
    dialer = EmbeddedDialer(configuration(settings), None if data is None else Path(data))
    return Bus(dialer, Address.deadline)

"""How much Python one message passes through: a lone PUBLISH on a node of one, until its only subscriber has it.

Each call costs every message, and each file is one more that a reader has to know. Lower the bounds when you can. If
CALLS_MAX is 0, the test fails and prints all calls in their order.
"""

from __future__ import annotations

import asyncio
import os
import socket
import sys
from collections import deque
from collections.abc import Callable
from pathlib import Path
from types import FrameType
from typing import Any, cast

import riverbus
from riverbus.limits import TICK_S
from riverbus.runtime.clients.server import ClientConnection, ClientServer
from riverbus.runtime.turn import Turn
from tests.core.churn import RESP2, RESP3, Node
from tests.faults.churn import request

CALLS_MAX = 145
FILES_MAX = 26

PACKAGE = str(Path(riverbus.__file__).parent) + os.sep


class _Loop:
    """Runs what is to run soon, in order."""

    def __init__(self) -> None:
        self.soon: deque[Callable[[], None]] = deque()

    def call_soon(self, callback: Callable[[], None]) -> None:
        self.soon.append(callback)


class _Transport(asyncio.Transport):
    """Of one end of a socket pair; `client` is the other end."""

    def __init__(self) -> None:
        ours, self.client = socket.socketpair()
        ours.setblocking(False)
        self.client.setblocking(False)
        super().__init__({"socket": ours, "peername": ("127.0.0.1", 1), "sockname": ("127.0.0.1", 2)})

    def is_closing(self) -> bool:
        return False

    def set_write_buffer_limits(self, high: int | None = None, low: int | None = None) -> None: ...

    def received(self) -> bytes:
        try:
            return self.client.recv(4096)
        except BlockingIOError:
            return b""

    def end(self) -> None:
        self.client.close()
        self.get_extra_info("socket").close()


class _Server:
    """Clients' connections to an engine, which are driven as runtime/node.py does."""

    def __init__(self) -> None:
        self._loop = _Loop()
        self._turn = Turn(cast(asyncio.AbstractEventLoop, self._loop), self._begin, self._end)
        self._node = Node(age_ms=60_000, snapshot_log_s=1000.0, touch=self._turn.touch)
        self.engine = self._node.engine
        self.clients = ClientServer(self.engine.registry, self._turn, (RESP2, RESP3), sessions_max=10)

    def _begin(self) -> None:
        self._node.now += 0.0001
        self._node.begin_turn()

    def _end(self) -> None:
        self.engine.timers.fire()
        self.engine.do_work()
        self.clients.flush()
        self.engine.timers.next_at()

    def connect(self) -> tuple[ClientConnection, _Transport]:
        connection, transport = ClientConnection(self.clients), _Transport()
        connection.connection_made(transport)
        return connection, transport

    def settle(self) -> None:
        """Turns, and the log's disk, until nobody wants another."""
        soon, engine = self._loop.soon, self.engine
        while soon or engine.flushed_batch > engine.completed_batch:
            if soon:
                soon.popleft()()
            else:
                self._node.log.sync()
                self._turn.enter()
                engine.on_log()

    def rest(self) -> None:
        """Nobody wants anything until it is nearly time for another tick."""
        self._node.now += TICK_S
        self._turn.enter()
        self.engine.on_tick()
        self.settle()
        self._node.now += 0.9 * TICK_S


class _Calls:
    """The package's functions that are called up to the last write to a socket, each as `file function`."""

    def __init__(self) -> None:
        self._seen: list[str] = []
        self.until_write: list[str] = []

    def __call__(self, frame: FrameType, event: str, argument: Any) -> None:
        if event == "call" and (path := frame.f_code.co_filename).startswith(PACKAGE):
            self._seen.append(f"{path.removeprefix(PACKAGE)} {frame.f_code.co_qualname}")
        elif event == "c_call" and argument is os.write:
            self.until_write = list(self._seen)


async def test_a_lone_publish_passes_through_few_calls_and_files() -> None:
    server = _Server()
    publisher, replies = server.connect()
    subscriber, messages = server.connect()
    subscriber.data_received(request("SUBSCRIBE", "news"))
    for _ in range(3):  # what only a first publish does is done
        publisher.data_received(request("PUBLISH", "news", "old"))
        server.settle()
        server.rest()
    messages.received()
    replies.received()
    publish = request("PUBLISH", "news", "new")
    profile = _Calls()
    sys.setprofile(profile)
    try:
        publisher.data_received(publish)
        server.settle()
    finally:
        sys.setprofile(None)
    assert replies.received() == b":1\r\n"
    assert messages.received() == b"*3\r\n$7\r\nmessage\r\n$4\r\nnews\r\n$3\r\nnew\r\n"
    for transport in (replies, messages):
        transport.end()
    calls = profile.until_write
    files = {call.split()[0] for call in calls}
    assert len(calls) <= CALLS_MAX, "\n".join(calls)
    assert len(files) <= FILES_MAX, "\n".join(sorted(files))

"""The socket between a node and its worker."""

from __future__ import annotations

import asyncio
import socket
from contextlib import closing

from riverbus.runtime.workers.control import Control, Deal, Message, News


async def test_each_socket_arrives_with_its_deal_and_none_is_queued_behind_a_backlog() -> None:
    heard: asyncio.Queue[object] = asyncio.Queue()

    def on_message(message: Message) -> None:
        if isinstance(message, Deal):
            with worker.take_socket() as client:
                heard.put_nowait((message.is_http, client.recv(1)))
        else:
            heard.put_nowait(message)

    def deal(is_http: bool, said: bytes) -> bool:
        client, accepted = socket.socketpair()
        with client, accepted:
            client.send(said)
            return node.deal(Deal(is_http), accepted)

    ends = socket.socketpair()
    node = Control(ends[0], print, lambda: None, 1)
    worker = Control(ends[1], on_message, lambda: heard.put_nowait("the end"), 4)
    large = News([(1, "x" * 1000, at) for at in range(2000)])
    with closing(node), closing(worker):
        assert deal(True, b"a")
        assert deal(False, b"b")
        node.send(large)
        assert node.has_backlog
        assert not deal(True, b"c")
        assert [await heard.get() for _ in range(3)] == [(True, b"a"), (False, b"b"), large]
        assert deal(True, b"d")
        assert await heard.get() == (True, b"d")
        node.close()
        assert await heard.get() == "the end"

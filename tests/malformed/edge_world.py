"""A node's port for pages and backends, in memory: the code that ships, on a `FakeNode`."""

from __future__ import annotations

import asyncio
import json
from random import Random
from typing import Any

from websockets.client import ClientProtocol
from websockets.frames import Frame, Opcode
from websockets.protocol import State
from websockets.uri import parse_uri

from riverbus.core.model.rules import ChannelRule, Rules
from riverbus.messages.pusher import App
from riverbus.runtime.pusher.server import PusherServer
from riverbus.runtime.turn import Turn
from tests.core.fakes import FakeNode
from tests.core.shapes import SHAPES
from tests.malformed.http_edge import connect, errors_of

APP = App(id="1", key="key", secret="secret", prefix=b"1:")
RULES = Rules(default=ChannelRule(count=50, bytes=200_000), shard_bytes_max=1_000_000)
_HANDSHAKE = (
    b"GET /app/key?protocol=7 HTTP/1.1\r\nupgrade: websocket\r\nconnection: upgrade\r\n"
    b"sec-websocket-key: AAAAAAAAAAAAAAAAAAAAAA==\r\nsec-websocket-version: 13\r\n\r\n"
)


class Transport:
    """What a connection writes is read by `take`."""

    def __init__(self) -> None:
        self.data = bytearray()
        self.protocol: Any = None
        self.is_closed = False

    def get_extra_info(self, name: str, default: object = None) -> object:
        return ("127.0.0.1", 1) if name in ("peername", "sockname") else default

    def write(self, data: bytes) -> None:
        if not self.is_closed:
            self.data += data

    def close(self) -> None:
        self.is_closed = True

    abort = close

    def can_write_eof(self) -> bool:
        return False

    def is_closing(self) -> bool:
        return self.is_closed

    def get_write_buffer_size(self) -> int:
        return 0

    def set_write_buffer_limits(self, high: int, low: int) -> None: ...

    def pause_reading(self) -> None: ...

    def resume_reading(self) -> None: ...

    def set_protocol(self, protocol: object) -> None:
        self.protocol = protocol

    def take(self) -> bytes:
        data = bytes(self.data)
        self.data.clear()
        return data


class World:
    def __init__(self, seed: int) -> None:
        self.node = FakeNode(RULES, *Random(seed).choice(SHAPES))  # its socket ids are 1.1, 1.2 and so on
        self.loop = asyncio.new_event_loop()
        self.errors = errors_of(self.loop)
        self.turn = Turn(self.loop, lambda: None, self._end_turn)
        self.server = self.loop.run_until_complete(self._serve())

    async def _serve(self) -> PusherServer:
        server = PusherServer(self.node.engine, self.turn, 100)
        server.configure([APP])
        return server

    def _end_turn(self) -> None:
        node = self.node
        node.now += 0.3
        for shard, waiting in enumerate(node.queues):
            if waiting or node.registry.turn % 8 == 0:  # time passes there, too
                node.commit(shard)
        node.release_reads()
        node.release_questions()
        node.fire_timers()
        node.run_engine()
        node.registry.flush()

    def run_once(self) -> None:
        """What is due in the event loop now."""
        self.turn.touch()
        self.loop.call_soon(self.loop.stop)
        self.loop.run_forever()
        assert not self.errors, self.errors

    def connect(self) -> Transport:
        transport = Transport()
        transport.protocol = connect(self.loop, self.server.http, transport)
        return transport

    def open_web_client(self) -> Page:
        return Page(self)

    def close(self) -> None:
        self.run_once()
        self.node.settle()
        self.node.registry.invariants()
        assert not self.node.pusher.sessions, "closed pages are forgotten"
        for machine in self.node.machines:
            machine.invariants()
            while machine.release_some():
                pass
        self.loop.close()


class Page:
    """A client that reads as a browser does: what it gets has to be events."""

    def __init__(self, world: World) -> None:
        self._world = world
        self._client = ClientProtocol(parse_uri("ws://node/"), state=State.OPEN, max_size=None)
        self.transport = world.connect()
        self.send(_HANDSHAKE)
        world.run_once()
        while world.server.scheduler._queue or world.server.scheduler._newcomers:
            world.run_once()
        switched, _, rest = self.transport.take().partition(b"\r\n\r\n")
        assert switched.startswith(b"HTTP/1.1 101 ")
        self._client.receive_data(rest)
        (established,) = self.events()
        self.socket_id = json.loads(established["data"])["socket_id"]

    @property
    def is_over(self) -> bool:
        return self.transport.is_closed

    def send(self, data: bytes) -> None:
        self.transport.protocol.data_received(data)

    def events(self) -> list[dict[str, Any]]:
        """What has arrived since the last call."""
        self._client.receive_data(self.transport.take())
        found = []
        for frame in self._client.events_received():
            assert isinstance(frame, Frame)
            if frame.opcode is Opcode.TEXT:
                event = json.loads(bytes(frame.data).decode())
                assert isinstance(event["event"], str)
                assert isinstance(event["data"], dict if event["event"] == "pusher:error" else str)
                found.append(event)
        assert self._client.parser_exc is None
        return found

    def close(self) -> None:
        self.transport.protocol.connection_lost(None)

"""A real engine and real gateways in one process. Frames wait in their links until `settle`, or while stalled."""

from __future__ import annotations

from collections import deque
from itertools import count

import hiredis

from riverbus import limits
from riverbus.core.gateway.gateway import Gateway
from riverbus.core.model.rules import Rules
from riverbus.wire.redis.protocol import GatewayProtocol, RedisProtocol, parse_forwarded
from tests.core.fakes import CATEGORIES, RESP2, RESP3, FakeAccess, FakeOutput
from tests.core.lone_node import LoneNode
from tests.core.pusher.browser import APP, Browser

_origins = count(1000)


class Pipe:
    """One direction of a link."""

    def __init__(self) -> None:
        self.frames: deque[bytes] = deque()
        self.is_stalled = False
        self.reason: str | None = None  # why the sender has closed it

    def send(self, frame: bytes) -> None:
        self.frames.append(frame)

    def backlog_bytes(self) -> int:
        return sum(map(len, self.frames))

    def close(self, reason: str) -> None:
        self.reason = reason


class Home(LoneNode):
    def __init__(self, rules: Rules | None = None, shards: int = 1, **settings) -> None:
        self.users: dict[str, bytes] = {}
        self.settings = {"port": "6380"}
        self.password_checks, self.is_slow_to_check = [], False
        self.access = FakeAccess(self)
        self.gateways: list[Linked] = []
        self.is_touched = False
        super().__init__(rules or Rules(), shards, self.access, touch=self.touch, **settings)
        self.registry = self.engine.registry
        self.engine.pusher.configure([APP])
        self.engine.feeds.start(parse_forwarded, (RESP2, RESP3), "cluster", limits.FEED_KEEP_S)

    def touch(self) -> None:
        self.is_touched = True

    def release_passwords(self) -> None:
        while self.password_checks:
            self.password_checks.pop(0)()

    def add_gateway(self, is_worker: bool = False, journal_bytes: int = 0) -> Linked:
        self.gateways.append(linked := Linked(self, is_worker, journal_bytes))
        linked.link()
        self.settle()
        return linked

    def connect(self, version: int = 2) -> Client:
        return Client(self, self.registry, RedisProtocol(), version)

    def end_turn(self) -> None:
        self.engine.end_turn(self.registry.flush)
        self.sync_log()

    def settle(self) -> None:
        """Turns at all of them, until some in a row have moved nothing."""
        quiet = 0
        for _ in range(10_000):
            is_holding = any(route.is_waiting and route.term for each in self.gateways for route in each.gateway.routes)
            self.now += 0.0002 if is_holding or self.has_log_work else 0.00005  # group commits wait
            moved = [each.turn() for each in self.gateways]
            self.end_turn()
            queues = [self.registry, *(each.registry for each in self.gateways)]
            is_busy = (
                any(moved) or self.has_log_work or any(each.queue or each.connections.receivers for each in queues)
            )
            quiet = 0 if is_busy else quiet + 1
            if quiet > (20 if is_holding else 4):  # longer than a linger
                self.engine.invariants()
                for each in self.gateways:
                    each.gateway.invariants()
                return
        raise AssertionError("it does not come to rest")

    def advance(self, seconds: float) -> None:
        for _ in range(round(seconds / limits.TICK_S)):
            self.now += limits.TICK_S
            self.engine.on_tick()
            for each in self.gateways:
                each.begin_turn()
                each.gateway.on_tick()
            self.settle()


class Linked:
    """A gateway with its link. `up` goes to the home, and `down` to the gateway."""

    def __init__(self, home: Home, is_worker: bool, journal_bytes: int) -> None:
        self.home = home
        self.gateway = Gateway(next(_origins), CATEGORIES, bytes, lambda: None, journal_bytes)
        self.gateway.is_worker = is_worker
        self.registry, self.pusher = self.gateway.registry, self.gateway.pusher
        self.feed = None
        self.begin_turn()

    def begin_turn(self) -> None:
        self.gateway.begin_turn(self.home.now, self.home.engine.wall_ms())

    def link(self) -> None:
        self.up, self.down = Pipe(), Pipe()
        self.feed = self.home.engine.feeds.open(self.down, f"gateway {self.gateway.origin}", self.gateway.is_worker)
        self.gateway.on_link_up(self.up)

    def cut(self) -> None:
        """Frames on their way are lost."""
        feed, self.feed = self.feed, None
        feed.on_closed()
        self.gateway.on_link_down()

    def turn(self) -> bool:
        """True if a frame has arrived at either end."""
        self.begin_turn()
        has_moved = self.feed is not None and _pass(self.down, self.gateway.on_frame)
        self.gateway.end_turn(self.registry.flush)
        if self.feed is not None:
            has_moved |= _pass(self.up, self.feed.on_frame)
            if self.up.reason is not None or (self.down.reason is not None and not self.down.frames):
                self.cut()
        return has_moved

    def connect(self, version: int = 2) -> Client:
        return Client(self.home, self.registry, GatewayProtocol(), version)

    def browser(self) -> Browser:
        return Browser(self.pusher)


def _pass(pipe: Pipe, take) -> bool:
    has_frames = bool(pipe.frames) and not pipe.is_stalled
    while pipe.frames and not pipe.is_stalled:
        take(pipe.frames.popleft())
    return has_frames


class Client:
    """A Redis client. Commands are lines of words, or lists of arguments."""

    def __init__(self, home: Home, registry, protocol, version: int) -> None:
        self.home, self._protocol = home, protocol
        self.output = FakeOutput()
        self._reader = hiredis.Reader(notEnoughData=...)
        self.session = registry.open(self.output, RESP2, RESP3, f"127.0.0.1:{next(_origins)}", "127.0.0.1:1", home.now)
        if version == 3:
            self.do("HELLO 3")

    def send(self, *commands) -> None:
        split = [each.encode().split() if isinstance(each, str) else each for each in commands]
        self._read(b"".join(hiredis.pack_command(tuple(each)) for each in split))

    def _read(self, data: bytes) -> None:
        session, protocol = self.session, self._protocol
        protocol.authenticated, protocol.is_traced = session.is_authenticated, session.registry.monitors.are_on
        session.registry.receive([session], [protocol.receive_data(data)])

    def do(self, *commands):
        """The reply, or if there isn't just one, the list of replies."""
        self.send(*commands)
        self.home.settle()
        while self._protocol.has_more and self.session.wants_read:
            self._read(b"")
            self.home.settle()
        replies = self.read()
        return replies[0] if len(replies) == 1 else replies

    def read(self) -> list:
        self._reader.feed(bytes(self.output.data))
        self.output.data.clear()
        return [list(item) if isinstance(item, list) else item for item in iter(self._reader.gets, ...)]

    def messages(self) -> list[bytes]:
        """The payloads that have arrived since the last call."""
        return [push[-1] for push in self.read()]

    @property
    def is_cut(self) -> bool:
        return self.output.is_closed or self.output.is_aborted

    def disconnect(self) -> None:
        self.session.registry.hung_up.on_lost(self.session)
        self.home.settle()

"""The HTTP API for backends: requests through the parser into the application, signed and not.

As http_edge.py does it for the admin port. Checked besides: only a request that was signed changes anything.
"""

from __future__ import annotations

import json
from collections.abc import Callable
from hashlib import md5
from random import Random

from riverbus.core.pusher.signatures import sign
from tests.core.fakes import START_MS
from tests.malformed.edge_world import APP, World
from tests.malformed.http_edge import HEADERS, MUTATIONS, statuses
from tests.malformed.http_edge import STATUSES as ADMIN_STATUSES
from tests.malformed.mutations import mutate, pick, splice

STATUSES = ADMIN_STATUSES | {101, 408, 411, 413, 426, 504}
TURNS_MAX = 24  # an answer takes a few; a request that is not whole has none
NOW_S = START_MS // 1000 + 400  # about, by the clock of FakeNode


class ApiSubject:
    def __init__(self, seed: int) -> None:
        self.world = World(seed)
        self.state = self.world.server.http

    def feed(self, data: bytes) -> str:
        cut, data = data[0], data[1:]
        at = len(data) * cut // 256
        transport = self.world.connect()
        for chunk in (data[:at], data[at:]):
            if chunk and not transport.is_closed:
                transport.protocol.data_received(chunk)
        self._run_tasks(lambda: bool(transport.data) or transport.is_closed)
        is_closed = transport.is_closed
        transport.protocol.connection_lost(None)
        if self.state.tasks:
            self._run_tasks(lambda: False)
        assert not self.state.tasks, "no task outlives its connection"
        if not transport.data:
            return "closed" if is_closed else "incomplete"
        found = statuses(bytes(transport.data))
        assert STATUSES.issuperset(found), found
        return ("refused: " if found[-1] >= 400 else "answered ") + str(found[-1])

    def _run_tasks(self, is_enough: Callable[[], bool]) -> None:
        """A request whose body is not whole waits for more of it, and ends with its connection."""
        for _ in range(TURNS_MAX):
            self.world.run_once()
            is_busy = self.state.tasks or any(each.request or each.held_bytes for each in self.state.connections)
            if not is_busy or is_enough():
                return

    def finish(self) -> None:
        self.world.close()
        assert not self.state.connections
        assert not self.state.service.body_bytes


# --- inputs -----------------------------------------------------------------------------------------------------------

EVENT = {"name": "news", "channel": "chat", "data": "hello"}
BODIES: tuple[object, ...] = (
    EVENT, EVENT, {**EVENT, "info": "subscription_count,user_count,cache"}, {**EVENT, "idempotency_key": "k"},
    {**EVENT, "channels": ["a", "presence-b"], "channel": None}, {"batch": [EVENT, EVENT]}, {"batch": []}, [], None,
    {**EVENT, "socket_id": "1.1"}, {**EVENT, "data": "\ud800"}, {**EVENT, "name": "pusher:x"}, {**EVENT, "data": 1},
    {**EVENT, "data": "x" * 11_000}, {**EVENT, "channel": "#server-to-user-1"},
)  # fmt: skip
GETS = ("/channels", "/channels/chat", "/channels/presence-a/users", "/channels/a:b", "/channels/%23", "/nothing")
POSTS = ("/events", "/events", "/events", "/batch_events", "/users/u/terminate_connections")
QUERIES: tuple[dict[str, str], ...] = (
    {},
    {},
    {"info": "user_count"},
    {"info": "cache,subscription_count"},
    {"filter_by_prefix": "presence-"},
)


def _request(random: Random) -> bytes:
    is_post = random.random() < 0.6
    path = f"/apps/{random.choice('1112')}" + random.choice(POSTS if is_post else GETS)
    body = json.dumps(random.choice(BODIES)).encode() if is_post else b""
    if is_post and random.random() < 0.2:
        body = mutate(body, random, MUTATIONS)
    query = {"auth_key": "key", "auth_timestamp": f"{NOW_S}", "auth_version": "1.0", **random.choice(QUERIES)}
    if is_post:
        query["body_md5"] = md5(body).hexdigest()
    method = "POST" if is_post else "GET"
    text = "&".join(f"{name}={query[name]}" for name in sorted(query))
    signature = sign(APP.secret, f"{method}\n{path}\n{text}")
    target = f"{path}?{text}&auth_signature={signature}"
    lines = [f"{method} {target} HTTP/1.1".encode(), b"Host: a"]
    while random.random() < 0.2:
        lines.append(pick(random, HEADERS))
    if is_post:
        lines.append(b"Content-Length: %d" % len(body))
    return b"\r\n".join(lines) + b"\r\n\r\n" + body


PLACES = (b"", b"now", b"-5", b"0-0", b"1-1", b"18446744073709551615-18446744073709551615", b"-", b"x", b"%FF")
PAGES = ("/app/key", "/app/key?protocol=7", "/a/b/app/key/", "/app", "//[/app/key", "http://[/app/key", "/app/%FF", "*")


def _page(random: Random) -> bytes:
    """It asks for a WebSocket."""
    lines = [f"GET {random.choice(PAGES)} HTTP/1.1".encode(), b"Host: " + pick(random, (b"a", b"[", b"\xff", b""))]
    lines += [b"Upgrade: websocket", b"Connection: Upgrade", b"Sec-WebSocket-Version: 13"]
    lines += [
        b"Sec-WebSocket-Key: AAAAAAAAAAAAAAAAAAAAAA==",
        b"Origin: " + pick(random, (b"http://a", b"http://[", b"")),
    ]
    return b"\r\n".join(lines) + b"\r\n\r\n"


def _stream(random: Random) -> bytes:
    """It asks for an event stream."""
    path = (
        b"GET /sse/key/"
        + pick(random, (b"chat", b"private-a", b"%23", b"", b"a/b"))
        + b"?since="
        + pick(random, PLACES)
    )
    return path + b" HTTP/1.1\r\nHost: a\r\nLast-Event-ID: " + pick(random, PLACES) + b"\r\n\r\n"


def generator(random: Random) -> Callable[[], bytes]:
    def generate() -> bytes:
        draw = random.random
        make = (_page, _stream)[random.getrandbits(1)] if draw() < 0.1 else _request
        data = make(random)
        if draw() < 0.2:
            data = splice(data, _request(random), random) if draw() < 0.3 else data * random.choice((2, 2, 3, 30))
        while draw() < 0.3:
            data = mutate(data, random, MUTATIONS)
        return bytes((random.getrandbits(8),)) + data

    return generate

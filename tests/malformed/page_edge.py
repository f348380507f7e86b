"""WebSocket frames of pages, and what publishers send to them.

Some pages are connected to a node and subscribe to each other's channels. An input is what one of them sends, or a
message that somebody publishes. Checked: nothing is raised, every page gets whole frames with events that it can read,
and no page leaves anything behind.
"""

from __future__ import annotations

import json
from collections.abc import Callable
from random import Random

from websockets.frames import Frame, Opcode

from riverbus.commands import Publish
from riverbus.core.ports.writes import submit_one
from riverbus.core.pusher.signatures import sign
from riverbus.messages import Kind
from tests.malformed.driver import kind_of
from tests.malformed.edge_world import APP, World
from tests.malformed.mutations import BYTES, Mutation, mutate, pick, splice

PAGES = 3
PUBLISHED = 200  # inputs whose first byte is at least this are published
CHANNELS = ("chat", "cache-a", "private-a", "private-encrypted-a", "presence-a", "private-cache-a", "#server-to-user-u")


class PageSubject:
    def __init__(self, seed: int) -> None:
        self.world = World(seed)
        self.pages = [self.world.open_web_client() for _ in range(PAGES)]

    def feed(self, data: bytes) -> str:
        at, data = data[0], data[1:]
        if at >= PUBLISHED:
            channel = APP.prefix + CHANNELS[at % len(CHANNELS)].encode()
            submit_one(self.world.node, None, Publish(channel, Kind.PUBLISH, [data]))
        else:
            self.pages[at % PAGES].send(data)
        self.world.run_once()
        heard = [page.events() for page in self.pages]
        for number, page in enumerate(self.pages):
            if page.is_over:
                page.close()
                self.pages[number] = self.world.open_web_client()
        events = [event for some in heard for event in some]
        if at >= PUBLISHED:
            return f"published: {len(events)} pages"
        return _outcome(heard[at % PAGES][-1]) if heard[at % PAGES] else "no answer"

    def finish(self) -> None:
        for page in self.pages:
            page.close()
        self.world.close()


def _outcome(event: dict[str, object]) -> str:
    data = event["data"]
    if isinstance(data, dict):
        return "refused: " + kind_of(str(data["message"]))
    return ("refused: " if "error" in str(event["event"]) else "") + str(event["event"])[:40]


# --- inputs -----------------------------------------------------------------------------------------------------------

DATA = (b'"x"', b'{"a":1}', b'"{}"', b"null", b"[1,2]", b'"\\ud83d\\ude00"', b'"\\ud83d"', b"1e999", b'"\xff"', b"[[[[")
TOKENS = (b'"', b"{", b"}", b"\\", b"\\u0000", b"\xff", b"\xed\xa0\x80", b"null", b'"since":"-5"', b'"since":"1-1",',
          b'"was":["1.1"],', b"[" * 3000, b"pusher:", b"client-", b'"event":')  # fmt: skip


def _token(data: bytes, random: Random) -> bytes:
    at = int(random.random() * (len(data) + 1))
    return data[:at] + pick(random, TOKENS) + data[at + int(random.random() * 6) :]


MUTATIONS: tuple[Mutation, ...] = (*BYTES, _token, _token, _token)
MEMBER = '{"user_id":"u","user_info":{"name":"U"}}'


def _subscribe(socket_id: str, random: Random) -> bytes:
    name = random.choice(CHANNELS)
    data: dict[str, object] = {"channel": name}
    if name.startswith("pr"):
        member = f":{MEMBER}" if name.startswith("presence-") else ""
        data["auth"] = f"key:{sign(APP.secret, f'{socket_id}:{name}{member}')}"
        data |= {"channel_data": MEMBER} if member else {}
    data |= random.choice(({}, {}, {"since": "now"}, {"since": "-3"}, {"since": "0-0", "was": ["1.1"]}))
    return json.dumps({"event": "pusher:subscribe", "data": data}).encode()


def _message(socket_id: str, random: Random) -> bytes:
    draw = random.random()
    if draw < 0.4:
        return _subscribe(socket_id, random)
    name = random.choice(CHANNELS).encode()
    if draw < 0.45:
        return b'{"event":"pusher:unsubscribe","data":{"channel":"%b"}}' % name
    if draw < 0.8:
        return b'{"event":"client-a","channel":"%b","data":%b}' % (name, pick(random, DATA))
    if draw < 0.85:
        user = '{"id":"u"}'
        auth = f"key:{sign(APP.secret, f'{socket_id}::user::{user}')}"
        return json.dumps({"event": "pusher:signin", "data": {"auth": auth, "user_data": user}}).encode()
    return b'{"event":"%b","data":{}}' % pick(random, (b"pusher:ping", b"pusher:pong", b"pusher:signin", b"news"))


def _framed(text: bytes, random: Random) -> bytes:
    if random.random() < 0.1:
        at = int(random.random() * (len(text) + 1))
        parts = [Frame(Opcode.TEXT, text[:at], fin=False), Frame(Opcode.PING, b"?"), Frame(Opcode.CONT, text[at:])]
        return b"".join([part.serialize(mask=True) for part in parts])
    opcode = Opcode.TEXT if random.random() < 0.97 else random.choice(list(Opcode))
    return Frame(opcode, text if opcode is Opcode.TEXT else text[:125]).serialize(mask=opcode is not Opcode.PONG)


def generator(random: Random) -> Callable[[], bytes]:
    def generate() -> bytes:
        draw = random.random
        at = random.randrange(256)
        text = _message(f"1.{at % PAGES + 1}", random)  # that of the page, unless it is a later one
        while draw() < 0.2:
            text = mutate(text, random, MUTATIONS)
        if at >= PUBLISHED:
            return bytes((at,)) + text.replace(b"pusher:", b"")
        data = _framed(text, random)
        if draw() < 0.02:
            data = splice(data, _framed(text, random), random)
        if draw() < 0.02:
            data = mutate(data, random)
        return bytes((at,)) + data

    return generate

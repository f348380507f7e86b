"""A page on a node without sockets (tests/core/fakes.py). It remembers what resume.js would."""

from __future__ import annotations

from contextlib import nullcontext
from functools import partial
from typing import Any
from unittest.mock import patch

import msgspec

from riverbus.commands import Publish
from riverbus.core.ports.writes import submit_one
from riverbus.core.pusher.admissions import id_writer
from riverbus.core.pusher.service import PusherService
from riverbus.core.pusher.signatures import sign
from riverbus.core.pusher.subscribing import is_private
from riverbus.messages import MessageId
from riverbus.messages.pusher import App, Join, Said
from riverbus.wire.pusher.encoder import encoders_for
from tests.core.fakes import FakeNode, FakeOutput

APP = App(id="1", key="key", secret="secret", prefix=b"1:")
SUCCEEDED = "pusher_internal:subscription_succeeded"


def edge_of(node: FakeNode, *apps: App) -> PusherService:
    pusher = PusherService(node.registry, id(node))  # no two nodes have the same
    pusher.configure(apps or (APP,))
    return pusher


def _waits_only_for_lag(said: Said) -> bool:
    return isinstance(said, Join) and not isinstance(said.since, MessageId) and not is_private(said.channel)


def send(session, *said: Said) -> None:
    """Sends messages. At a `FakeNode`, the read index of a new subscription to a public channel comes at once."""
    is_fake = isinstance(getattr(session.backend.await_read_index, "__self__", None), FakeNode)
    at_once = patch.object(session.backend, "await_read_index", lambda _, done: done(None))
    with at_once if is_fake and all(map(_waits_only_for_lag, said)) else nullcontext():
        session.handle(said)


class Browser:
    """`heard` has the events of its channels: name and data. `connect` makes a new connection, perhaps elsewhere."""

    def __init__(self, pusher: PusherService, app: App = APP) -> None:
        self.app = app
        self.last: dict[str, str] = {}  # by channel: the id of its newest event
        self.sockets: tuple[str, ...] = ()
        self.heard: list[tuple[str, Any]] = []
        self.ping_frames = 0
        self.connect(pusher)

    def connect(self, pusher: PusherService) -> None:
        self.pusher = pusher
        self.output = FakeOutput()
        self.session = pusher.open(self.output, self.encoders, self.app, "test")

    @property
    def encoders(self):
        return encoders_for(self.app, partial(id_writer, self.pusher, self.app.id))

    def say(self, *said: Said) -> None:
        send(self.session, *said)

    def auth(self, channel: str) -> str:
        return f"{self.app.key}:{sign(self.app.secret, f'{self.session.socket_id}:{channel}')}"

    def subscribe(self, *channels: str, **more: Any) -> None:
        self.say(*(Join(channel, self.auth(channel), **more) for channel in channels))

    def read(self) -> list[dict[str, Any]]:
        """All messages since the last call, and `close` with the code of a close frame."""
        data, self.output.data = bytes(self.output.data), bytearray()
        messages = []
        while data:
            size, at = data[1], 2
            if size >= 126:
                at = 4 if size == 126 else 10
                size = int.from_bytes(data[2:at])
            body, data, kind = data[at : at + size], data[at + size :], data[0]
            if kind == 0x88:
                messages.append({"close": int.from_bytes(body[:2])})
                continue
            if kind == 0x89:
                self.ping_frames += 1
                continue
            assert kind == 0x81
            message = msgspec.json.decode(body)
            if "id" in message:
                self.last[message["channel"]] = message["id"]
            if "channel" in message and not message["event"].startswith("pusher"):
                self.heard.append((message["event"], message["data"]))
            messages.append(message)
        return messages

    def take(self) -> list[tuple[str, Any]]:
        """What it has heard since the last call."""
        self.read()
        heard, self.heard = self.heard, []
        return heard


def say(node: FakeNode, channel: str, *events: object, socket: str | None = None) -> None:
    """Events called `said`, to a channel of APP."""
    payloads = [msgspec.json.encode({"event": "said", "data": event, "socket": socket}) for event in events]
    submit_one(node, None, Publish(APP.prefix + channel.encode(), 0, payloads))

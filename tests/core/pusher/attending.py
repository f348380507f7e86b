"""Pages that subscribe to presence channels of nodes without sockets, and what each of them is told."""

from __future__ import annotations

from typing import Any

import msgspec

from riverbus.core.pusher.service import PusherService
from riverbus.core.pusher.signatures import sign
from riverbus.messages.pusher import App, Join, Quit
from riverbus.wire.pusher.encoder import PusherEncoder
from tests.core.fakes import FakeNode, FakeOutput
from tests.core.pusher.browser import send

APP = App(id="1", key="key", secret="secret", prefix=b"1:")
LISTED = "pusher_internal:subscription_succeeded"


class Page:
    """A page's connection. `take` gives what it was told since the last call."""

    def __init__(self, pusher: PusherService, app: App = APP, name: str = "") -> None:
        """With a `name` it resumes by that."""
        self.output = FakeOutput()
        encoders = PusherEncoder(app.id, app.prefix), PusherEncoder(app.id, app.prefix, has_ids=True)
        self.session = pusher.open(self.output, encoders, app, "test", web_client=name)
        self.app = app

    def join(self, channel: str, user: str | int, info: object = None, **more: Any) -> None:
        data = msgspec.json.encode({"user_id": user, "user_info": info}).decode()
        self.join_as(channel, data, **more)

    def join_as(self, channel: str, channel_data: str | None, **more: Any) -> None:
        text = f"{self.session.socket_id}:{channel}" + ("" if channel_data is None else f":{channel_data}")
        auth = f"{self.app.key}:{sign(self.app.secret, text)}"
        send(self.session, Join(channel, auth, channel_data, **more))

    def quit(self, channel: str) -> None:
        self.session.handle([Quit(channel)])

    def take(self) -> list[tuple[str, Any]]:
        """Events and their data."""
        data, self.output.data = bytes(self.output.data), bytearray()
        messages = [msgspec.json.decode(text) for text in _texts(data)]
        return [(each["event"], _data(each["data"])) for each in messages]


def _data(data: Any) -> Any:
    return msgspec.json.decode(data) if isinstance(data, str) else data


def _texts(frames: bytes) -> list[bytes]:
    """What a server wrote, which masks nothing."""
    texts = []
    while frames:
        size, at = frames[1], 2
        if size >= 126:
            at = 4 if size == 126 else 10
            size = int.from_bytes(frames[2:at])
        if frames[0] == 0x81:
            texts.append(frames[at : at + size])
        frames = frames[at + size :]
    return texts


def edge_of(node: FakeNode, *apps: App) -> PusherService:
    """The edge of a node whose cluster has finished its upgrades."""
    node.finish_upgrade()
    pusher = PusherService(node.registry, 7)
    pusher.configure(apps or [APP])
    return pusher

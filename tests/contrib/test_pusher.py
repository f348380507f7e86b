"""Events and signatures of the plug for pages, as nodes and pusher-js read them."""

from __future__ import annotations

import json
from typing import Any

import pytest

import riverbus
from riverbus.contrib.pusher import App
from riverbus.core.pusher.signatures import signer_of
from riverbus.messages.pusher import App as Configured
from riverbus.wire.pusher.encoder import read_event

ENCRYPTION_KEY = bytes([7] * 32)
APP = App("key", "secret", prefix="1:", encryption_key=ENCRYPTION_KEY)
CONFIGURED = Configured(id="1", key="key", secret="secret", prefix=b"1:")


@pytest.mark.parametrize("data", ["text", {"a": [1, "é"]}, None, 7])
async def test_an_event_is_what_pages_get(data: Any) -> None:
    async with riverbus.embedded() as bus:
        first = await APP.trigger(bus, "chat", "news", data, socket_id="1.2", key="once")
        assert await APP.trigger(bus, "chat", "news", data, key="once") == first
        (message,) = await bus.history("1:chat")
        event, text = read_event(message.payload)
        assert (event.event, event.socket) == ("news", "1.2")
        assert (text if isinstance(data, str) else json.loads(text)) == data


def test_nodes_accept_what_the_backend_has_signed() -> None:
    private = APP.authorize("1.2", "private-a")
    assert signer_of(CONFIGURED, private["auth"], "1.2:private-a")
    presence = APP.authorize("1.2", "presence-a", {"user_id": 7, "user_info": {"name": "é"}})
    assert json.loads(presence["channel_data"]) == {"user_id": 7, "user_info": {"name": "é"}}
    assert signer_of(CONFIGURED, presence["auth"], f"1.2:presence-a:{presence['channel_data']}")
    user = APP.sign_in("1.2", {"id": "ann"})
    assert signer_of(CONFIGURED, user["auth"], f"1.2::user::{user['user_data']}")


def test_pages_of_an_encrypted_channel_get_its_secret() -> None:
    """The value is what Pusher's library for Node.js makes with this key."""
    secret = APP.authorize("1.2", "private-encrypted-a")["shared_secret"]
    assert secret == "Dhj1FoClZczrz/R47X27PbzUv31V0dCJeUOBwc+bxJU="
    with pytest.raises(ValueError, match="encryption_key"):
        App("key", "secret", prefix="").authorize("1.2", "private-encrypted-a")


@pytest.mark.parametrize(
    ("socket_id", "channel"),
    [("1.2:private-a", "b"), ("1.2", "private-a:{}"), ("", "private-a"), ("1.2::user", "x"), ("1.2\n", "private-a")],
)
def test_a_page_cannot_have_something_else_signed(socket_id: str, channel: str) -> None:
    with pytest.raises(ValueError):
        APP.authorize(socket_id, channel)


async def test_an_event_that_pages_would_not_take_is_refused() -> None:
    async with riverbus.embedded() as bus:
        names = (("a", "pusher:error"), ("a", ""), ("a", "e" * 201), ("private-encrypted-a", "news"))
        for channel, event in (*names, ("no name", "news"), ("", "news"), ("1:a", "news"), ("a" * 201, "news")):
            with pytest.raises(ValueError):
                await APP.trigger(bus, channel, event, {"a": 1})
        await APP.trigger(bus, "#server-to-user-ann", "news", {"a": 1})
        await APP.trigger(bus, "private-encrypted-a", "news", {"nonce": "n", "ciphertext": "c"})

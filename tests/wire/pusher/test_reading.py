"""What pages send: commands, or `Malformed`. Nothing that a page sends raises."""

from __future__ import annotations

import json

import msgspec
import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from riverbus.messages import MessageId
from riverbus.messages.pusher import ClientEvent, Event, Join, Malformed, Ping, Pong, Quit, Renew, Said, SignIn
from riverbus.wire.pusher.encoder import read_event
from riverbus.wire.pusher.reading import read

EVENTS = ("pusher:subscribe", "pusher:unsubscribe", "pusher:signin", "pusher:ping", "pusher:pong", "client-a", "x")


def said(event: str, data: object = None, **more: object) -> Said:
    return read(json.dumps({"event": event, "data": data, **more}).encode())


@pytest.mark.parametrize(
    ("data", "command"),
    [
        ({"channel": "chat"}, Join("chat")),
        ('{"channel":"private-a","auth":"k:s","channel_data":"{}"}', Join("private-a", "k:s", "{}")),
        ({"channel": "chat", "since": "5-1", "was": ["1.2"]}, Join("chat", since=MessageId(5, 1), was=("1.2",))),
        ({"channel": "chat", "auth": None, "channel_data": None}, Join("chat")),
        ({"channel": "presence-a", "auth": "k:s", "channel_data": {"a": 1}}, Join("presence-a", "k:s", '{"a": 1}')),
        ({"channel": "chat", "since": "now"}, Join("chat", since=0)),
        ({"channel": "chat", "since": "-50"}, Join("chat", since=50)),
        ({"channel": "chat", "since": "-99999999999"}, Join("chat", since=99999999999)),
        ({"channel": "chat", "since": "-000050"}, Join("chat", since=50)),
    ],
)  # fmt: skip
def test_a_subscription_may_be_an_object_or_its_text(data: object, command: Join) -> None:
    assert said("pusher:subscribe", data) == command


def test_each_event_of_a_page_is_a_command() -> None:
    assert said("pusher:unsubscribe", {"channel": "chat"}) == Quit("chat")
    assert said("pusher:signin", {"auth": "a", "user_data": "{}"}) == SignIn("a", "{}")
    assert said("pusher:signin", {"auth": "a.b.c"}) == SignIn("a.b.c")
    assert said("riverbus:token", {"token": "a.b.c"}) == Renew("a.b.c")
    assert said("pusher:ping", "") == Ping()  # as pysher has it
    assert said("pusher:ping", {"keepalive": True}) == Ping(keepalive=True)
    assert [said("pusher:ping", data) for data in (None, [], {"keepalive": "yes"})] == [Ping()] * 3
    assert read(b'{"event":"pusher:pong"}') == Pong()
    assert said("client-typing", {"who": 1}, channel="private-a") == ClientEvent(
        "client-typing", "private-a", msgspec.Raw(b'{"who": 1}')
    )


@pytest.mark.parametrize(
    "text",
    [
        b"", b"x", b"[]", b"{}", b'{"event":1}', b'{"event":"news","data":{}}', b'{"event":"client-x","data":{}}',
        b'{"event":"pusher:subscribe"}', b'{"event":"pusher:subscribe","data":"{"}',
        b'{"event":"pusher:subscribe","data":{"channel":"a","since":"yesterday"}}',
        b'{"event":"pusher:subscribe","data":{"channel":"a","since":"1-99999999999999999999999"}}',
        b'{"event":"client-x","channel":"a","data":"\xff"}',
        b'{"event":"client-x","channel":"a","data":["\xff"]}', b"[" * 60_000,
    ],
)  # fmt: skip
def test_what_cannot_be_read_says_why(text: bytes) -> None:
    malformed = read(text)
    assert isinstance(malformed, Malformed)
    assert malformed.reason


@given(st.text(st.characters() | st.characters(categories=["Cs"]) | st.sampled_from('\\ud\n"')))
def test_half_an_emoji_becomes_the_sign_for_what_is_unknown(text: str) -> None:
    sound = text.encode("utf-16", "surrogatepass").decode("utf-16", "replace")
    message = read(json.dumps({"event": "client-a", "channel": "b", "data": {"c": text}}).encode())
    assert isinstance(message, ClientEvent)
    assert msgspec.json.decode(message.data) == {"c": sound}
    event, data = read_event(json.dumps({"event": "a", "data": json.dumps(text)}).encode())
    assert (event.event, data) == ("a", json.dumps(text))


@given(
    st.binary(max_size=200)
    | st.builds(
        lambda event, data, channel: b'{"event":"%b","data":%b,"channel":"%b"}' % (event.encode(), data, channel),
        st.sampled_from(EVENTS),
        st.binary(max_size=80) | st.from_regex(rb'\{"channel":"[^"]*","since":".*"\}', fullmatch=True),
        st.binary(max_size=20),
    )
)
@example(b'{"event":"client-a","data":"\\u0000","channel":"private-a"}')
def test_a_page_can_send_nothing_that_raises(text: bytes) -> None:
    command = read(text)
    if isinstance(command, ClientEvent):  # the others get it as it was sent
        event, data = read_event(msgspec.json.encode(Event(command.event, command.data, "1.1")))
        sent = bytes(command.data).decode()
        assert (event.event, data) == (command.event, json.loads(sent) if sent.startswith('"') else sent)


def test_an_optional_field_that_is_null_is_not_given() -> None:
    nulls = dict.fromkeys(("auth", "channel_data", "since", "was"))
    assert said("pusher:subscribe", {"channel": "chat", **nulls}) == Join("chat")
    assert said("pusher:signin", {"auth": "a.b.c", "user_data": None}) == SignIn("a.b.c")
    assert isinstance(said("pusher:signin", {"auth": None}), Malformed)

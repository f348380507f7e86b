"""The life of a page's connection: signs of life, ends, and sockets that are full."""

from __future__ import annotations

import msgspec
import pytest

from riverbus import commands, limits
from riverbus.core.model.counters import WEB_SILENT
from riverbus.limits import SUBSCRIBER_BACKLOG_BYTES
from riverbus.messages.pusher import Failure, Malformed, Ping, Pong
from riverbus.messages.refusals import Cause
from riverbus.wire.event_stream import EventStreamEncoder
from tests.core.fakes import FakeNode, FakeOutput
from tests.core.pusher.browser import APP, SUCCEEDED, Browser, edge_of, say


def pass_time(node: FakeNode, seconds: float) -> None:
    for _ in range(int(seconds)):
        node.advance(1.0)


def test_a_page_learns_its_socket_id_and_gets_an_answer_to_a_ping(make_node) -> None:
    node = make_node()
    page = Browser(edge_of(node))
    page.session.greet({"node": "1"})
    page.say(Ping(), Malformed("it is no JSON"))
    node.settle()
    hello, pong, error = page.read()
    assert msgspec.json.decode(hello["data"]) == {
        "socket_id": page.session.socket_id,
        "activity_timeout": limits.WEB_ACTIVITY_S,
        "node": "1",
    }
    assert pong == {"event": "pusher:pong", "data": "{}"}
    assert error["data"] == {"code": 4302, "message": "it is no JSON", "error_code": "message_invalid"}


def test_a_silent_page_is_asked_and_one_that_does_not_answer_is_sent_away(make_node) -> None:
    node = make_node()
    pusher = edge_of(node)
    silent, alive = Browser(pusher), Browser(pusher)
    pass_time(node, limits.WEB_SILENT_S + limits.WEB_POLL_S)
    assert [page.read() for page in (silent, alive)] == [[{"event": "pusher:ping", "data": "{}"}]] * 2
    for _ in range(limits.WEB_ANSWER_S + limits.WEB_POLL_S):
        alive.say(Pong())
        pass_time(node, 1)
    assert alive.read() == []
    error, end = silent.read()
    assert (error["data"]["code"], end["close"]) == (4201, 4201)
    assert silent.output.is_closed
    assert node.registry.counters.dropped[WEB_SILENT] == 1


def test_no_connection_is_silent_until_a_proxy_cuts_it(make_node) -> None:
    """Whenever it began, and however many others there are. Its client only answers."""
    node = make_node()
    pusher = edge_of(node)
    pages, streams, encoder = [], [], EventStreamEncoder("1")
    for _ in range(3 * limits.WEB_POLL_S):
        pages.append(Browser(pusher))
        streams.append(FakeOutput())
        pusher.open(streams[-1], (encoder, encoder), APP, "test", is_mute=True)
        node.advance(0.7)
    heard_at = dict.fromkeys([page.output for page in pages] + streams, node.now)
    for _ in range(5 * limits.PROXY_PATIENCE_S):
        node.advance(1.0)
        for output in heard_at:
            if output.data:
                heard_at[output] = node.now
            assert node.now - heard_at[output] <= 0.8 * limits.PROXY_PATIENCE_S + 1
        for page in pages:
            if page.read():
                page.say(Pong())
        for stream in streams:
            stream.data.clear()


def test_an_event_stream_gets_a_sign_of_life_and_is_asked_for_none(make_node) -> None:
    node = make_node()
    output, encoder = FakeOutput(), EventStreamEncoder("1")
    edge_of(node).open(output, (encoder, encoder), APP, "test", is_mute=True)
    pass_time(node, 600)
    assert 25 <= bytes(output.data).count(b":\n\n") <= 600 / limits.WEB_POLL_S
    assert not output.is_closed


def test_only_clients_that_ask_get_keepalives_and_only_while_they_read(make_node) -> None:
    node = make_node()
    pusher = edge_of(node)
    plain, blocked, *asking = [Browser(pusher) for _ in range(1200)]  # more than one step serves
    plain.say(Ping())
    for page in (blocked, *asking):
        page.say(Ping(keepalive=True), Ping(keepalive=True))
    node.settle()
    for page in (plain, blocked, *asking):
        page.read()
    blocked.session.on_blocked()
    asking.pop().session.on_closed()
    for _ in range(3):
        node.advance(limits.WEB_KEEPALIVE_S)
        node.settle()
        assert [page.read() for page in asking] == [[{"event": "pusher:pong", "data": "{}"}]] * len(asking)
    blocked.session.on_writable()
    node.settle()
    assert plain.read() == blocked.read() == []


def test_nothing_follows_the_end_and_a_closed_page_leaves_nothing_behind(make_node) -> None:
    node = make_node()
    pusher = edge_of(node)
    page = Browser(pusher)
    page.subscribe("news")
    page.session.fail(Failure(4200, Cause.NODE_STOPS()))
    page.say(Ping())
    say(node, "news", 1)
    node.registry.flush()
    assert [message.get("close") for message in page.read()][-1] == 4200
    assert page.output.is_closed
    page.session.on_closed()
    node.settle()
    assert not pusher.sessions
    assert not node.registry.fanout.held_bytes


def test_an_event_to_many_pages_is_written_in_slices_and_redis_clients_are_answered_meanwhile(make_node) -> None:
    node = make_node()
    pusher = edge_of(node)
    pages = [Browser(pusher) for _ in range(3 * limits.RECEIVERS_PER_TURN)]
    for page in pages:
        page.subscribe("news")
    node.settle()
    for page in pages:
        page.read()
    other = node.connect()
    say(node, "news", "all of you")
    node.commit()
    for turn in (1, 2, 3):
        other.send(commands.Ping(None))
        assert len(other.read()) == 1
        assert sum(bool(page.output.data) for page in pages) == turn * limits.RECEIVERS_PER_TURN
    assert pages[-1].take() == [("said", "all of you")]


@pytest.mark.parametrize("backlog_bytes", [0, 1000, SUBSCRIBER_BACKLOG_BYTES])
def test_a_page_whose_socket_is_full_gets_its_events_later(make_node, backlog_bytes: int) -> None:
    node = make_node()
    node.registry.connections.subscriber_bytes_max = backlog_bytes
    page = Browser(edge_of(node))
    page.subscribe("news")
    node.settle()
    page.session.on_blocked()
    for number in range(100):
        say(node, "news", number)
        node.settle()
    assert page.take() == []
    assert page.session.message_bytes < backlog_bytes + 100
    page.session.on_writable()
    node.settle()
    assert page.take() == [("said", str(number)) for number in range(100)]


def test_pages_of_an_app_that_is_gone_or_disabled_are_sent_away(make_node) -> None:
    node = make_node()
    other = msgspec.structs.replace(APP, id="2", key="other", prefix=b"2:")
    pusher = edge_of(node, APP, other)
    ours, theirs = Browser(pusher), Browser(pusher, other)
    pusher.configure([msgspec.structs.replace(APP, is_enabled=False), other])
    node.settle()
    assert [message.get("close") for message in ours.read()] == [None, 4003]
    assert theirs.read() == []
    pusher.configure([APP])
    node.settle()
    assert [message.get("close") for message in theirs.read()] == [None, 4001]


def test_pages_that_are_connected_follow_a_changed_app(make_node) -> None:
    node = make_node()
    pusher = edge_of(node)
    page, old = Browser(pusher), Browser(pusher)
    page.app = msgspec.structs.replace(APP, secret="new", old_secret=APP.secret)
    pusher.configure([page.app])
    page.subscribe("private-a")
    old.subscribe("private-b")
    node.settle()
    pusher.configure([msgspec.structs.replace(APP, secret="new")])
    page.app = APP
    page.subscribe("private-c")
    node.settle()
    assert [message["event"] for message in page.read()] == [SUCCEEDED, "pusher:subscription_error"]
    assert [message.get("event") or message["close"] for message in old.read()] == [SUCCEEDED, "pusher:error", 4200]
    pusher.configure([msgspec.structs.replace(APP, prefix=b"other:")])
    node.settle()
    assert page.read()[-1] == {"close": 4200}


def test_apps_do_not_hear_each_other(make_node) -> None:
    node = make_node()
    other = msgspec.structs.replace(APP, id="2", key="other", prefix=b"2:")
    pusher = edge_of(node, APP, other)
    ours, theirs = Browser(pusher), Browser(pusher, other)
    for page in (ours, theirs):
        page.subscribe("news")
    say(node, "news", "for the first app")
    node.settle()
    assert (len(ours.take()), theirs.take()) == (1, [])

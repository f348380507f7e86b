"""Every kind of publish counts once in the time to its acknowledgement, wherever its client is."""

from __future__ import annotations

import msgspec
import pytest

from riverbus.core.pusher.publishing import NewEvent, publish, publish_one
from riverbus.messages.pusher import ClientEvent
from tests.core.gateway.one_server import Server
from tests.core.line_scripts import LineInterpreter
from tests.core.pusher.browser import APP, Browser


def by_commands(*commands):
    return lambda place, _: place.connect().do(*commands)


def by_client_events(place, edge):
    browser = Browser(edge)
    browser.subscribe("private-room")
    getattr(place, "home", place).settle()
    browser.say(*[ClientEvent("client-typing", "private-room", msgspec.Raw(b"1"))] * 2)


KINDS = {
    "commands": by_commands("PUBLISH a 1", "XADD s * a 1", "SET k v"),
    "HTTP API": lambda place, _: publish(place.registry, APP, [NewEvent("news", "x", ["a", "b"])], lambda _: None),
    "console": lambda place, _: [publish_one(place.registry, b"a", b"x", key, lambda _: None) for key in (b"", b"k")],
    "client events": by_client_events,
    "transaction of publishes": by_commands("MULTI", "PUBLISH a 1", "PUBLISH b 1", "EXEC"),
    "atomic transaction": by_commands("MULTI", "SET k v", "PUBLISH a 1", "XADD s * a 1", "EXEC"),
    "mixed transaction": by_commands("MULTI", "SET k v", "PUBLISH a 1", "PING", "XADD s * a 1", "EXEC"),
    "script": by_commands([b"EVAL", b"PUBLISH a 1\nSET k v\nXADD s * a 1", b"2", b"k", b"s"]),
}


@pytest.mark.sampled
@pytest.mark.parametrize("where", ["node", "one", "edge"])
@pytest.mark.parametrize("kind", KINDS)
def test_two_messages_are_two_acknowledgements(kind, where):
    server = Server()
    server.registry.interpreter = LineInterpreter()
    place = server if where == "node" else getattr(server, where)
    KINDS[kind](place, server.engine.pusher if where == "node" else place.pusher)
    server.settle()
    server.advance(1.3)
    server.connect().do("CONFIG RESETSTAT")
    sessions = server.engine.status().all_sessions
    assert (sessions.publish_replies, sessions.publish_failures) == (2, 0)
    assert 0 < sessions.publish_usec < 100_000 or kind == "client events"


def test_an_event_that_fails_counts_with_its_whole_wait():
    server = Server()
    server.edge.up.is_stalled, told = True, []
    publish(server.edge.registry, APP, [NewEvent("news", "x", ["a"])], told.append)
    began = server.now
    while not told and server.now < began + 30:
        server.advance(0.1)
    sessions = server.edge.gateway.status().sessions
    assert (sessions.publish_replies, sessions.publish_failures) == (1, 1)
    assert sessions.publish_usec == pytest.approx((server.now - began) * 1e6, abs=200_000)

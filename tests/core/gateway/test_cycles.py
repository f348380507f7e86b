"""A gateway and its home leave no reference cycles behind, because nobody collects them (runtime/collector.py)."""

from riverbus import limits
from riverbus.messages.http_streams import OLDEST
from tests.core.gateway.test_http_streams import Get
from tests.core.gateway.test_pages import enter, sign_in
from tests.core.pusher.browser import say
from tests.kit.cycles import cycles_left


def _visit(home, linked):
    clients = [linked.connect(3) for _ in range(5)]
    lines = ("BUS.SUBSCRIBE a SINCE 0-0", "BLPOP k 0", "MULTI", "CLIENT SETNAME durable:x", "INFO")
    for client, line in zip(clients, lines, strict=True):
        client.do("PUBLISH a 1", "PSUBSCRIBE b*", line)
    say(home.engine, "news", "1")
    browser = linked.browser()
    browser.subscribe("news", since=1)
    enter(browser, "ann")
    sign_in(browser, "ann", ["bob"])
    writer = linked.connect()
    writer.do("XADD s * data 1")
    for live in ("", "long-poll", "sse"):
        Get(linked.gateway, OLDEST, live)
    home.settle()
    for client in clients[:3]:
        client.disconnect()
    linked.cut()
    linked.link()
    writer.do("DEL s")
    for client in [*clients[3:], writer]:
        client.disconnect()
    browser.session.on_closed()
    home.advance(limits.WEB_GRACE_S + 2 * limits.GATEWAY_LEASE_S + 1)


def test_clients_and_links_that_have_gone_leave_nothing(home, linked):
    _visit(home, linked)
    with cycles_left() as cycles:
        _visit(home, linked)
    assert not cycles
    assert (len(linked.feed.watches), linked.gateway.history.known, linked.gateway.rooms.known) == (0, {}, {})
    assert not linked.registry.by_id
    assert not home.registry.by_id

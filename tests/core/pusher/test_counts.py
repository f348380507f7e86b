"""How many subscribers a channel has, told to its pages on every node."""

from __future__ import annotations

import msgspec
import pytest

from riverbus import limits
from riverbus.core.pusher.counts import COUNT
from riverbus.messages.pusher import Join, Quit, Webhook
from tests.core.pusher.attending import APP, Page, edge_of
from tests.core.pusher.browser import send
from tests.core.state.shard import fields_of

COUNTED = msgspec.structs.replace(APP, has_counts=True)


def counts(page: Page) -> list[int]:
    return [data["subscription_count"] for event, data in page.take() if event == COUNT]


def test_pages_are_told_the_count_of_all_nodes_when_it_changes(make_node) -> None:
    node, other = make_node(), make_node()
    node.peers = [other]
    pusher, there = edge_of(node), edge_of(other)
    page, ordinary = Page(pusher, COUNTED), Page(pusher)
    page.join("chat", "ann")
    ordinary.join("other", "ann")

    def after_a_second() -> list[int]:
        for each in (node, other):
            each.advance(1.0)
            each.settle()
        return counts(page)

    assert after_a_second() == [1]
    remote = Page(there, COUNTED)
    remote.join("chat", "bob")
    other.settle()
    assert after_a_second() == [2]
    assert after_a_second() == []
    remote.session.on_closed()
    other.settle()
    assert after_a_second() == [1]
    page.quit("chat")
    assert after_a_second() == []
    assert counts(ordinary) == []


def test_a_page_that_takes_the_place_of_another_is_told_the_count(make_node) -> None:
    node = make_node()
    pusher = edge_of(node)
    old, new = Page(pusher, COUNTED), Page(pusher, COUNTED)
    old.join("chat", "ann")
    node.advance(1.0)
    old.session.on_closed()
    new.join("chat", "ann")
    node.advance(1.0)
    node.settle()
    assert counts(new) == [1]


def test_a_large_channel_is_told_less_often(make_node) -> None:
    node = make_node()
    pusher = edge_of(node)
    pages = [Page(pusher, COUNTED) for _ in range(120)]
    told = []
    for page in pages:
        page.join("chat", "ann")
        node.advance(0.5)
        node.settle()
        told += counts(pages[0])
    assert told[-1] > 110
    assert sum(count > 100 for count in told) <= 3


def test_the_leader_tells_webhooks_of_new_counts_also_when_it_has_no_page(make_node) -> None:
    node, other = make_node(), make_node()
    node.peers = [other]
    hooked = msgspec.structs.replace(COUNTED, webhooks=(Webhook(url="https://a.example", events=("subscription_*",)),))
    pusher, there = edge_of(node, hooked), edge_of(other, COUNTED)
    page, remote = Page(pusher, hooked), Page(there, COUNTED)
    page.join("chat", "ann")
    remote.join("chat", "bob")
    Page(pusher, hooked).join("presence-chat", "ann")

    def told() -> list[tuple[bytes, bytes]]:
        for _ in range(2):
            for each in (other, node):
                each.settle()
                each.advance(1.0)
        node.settle()
        return [
            (hook.channel, fields_of(hook))
            for machine in node.machines
            for _, hook in machine.keyspace.tables.hooks.waiting
        ]

    counts = [(b"1:chat", b'{"subscription_count":%d}' % count) for count in (2, 1, 0)]
    assert told() == counts[:1]
    remote.session.on_closed()
    assert told() == counts[:2]
    page.quit("chat")
    assert told() == counts


def test_channels_that_a_stranger_joins_and_leaves_do_not_pile_up(make_node, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "COUNTED_CHANNELS_MAX", 8)
    node = make_node()
    pusher = edge_of(node)
    page, stranger = Page(pusher, COUNTED), Page(pusher, COUNTED)
    page.join("chat", "ann")
    for at in range(100):
        send(stranger.session, Join(f"news-{at}"))
        send(stranger.session, Quit(f"news-{at}"))
        node.end_turn()
    assert len(pusher.counts._sent) <= 8
    node.advance(1.0)
    node.settle()
    assert counts(page) == [1]


def test_a_client_whose_socket_was_full_gets_the_count_afterwards(make_node) -> None:
    node = make_node()
    page = Page(edge_of(node), COUNTED)
    page.join("chat", "ann")
    node.settle()
    page.session.on_blocked()
    node.advance(1.0)
    node.settle()
    assert counts(page) == []
    page.session.on_writable()
    node.settle()
    assert counts(page) == [1]

"""A node that is cut off from the others sends its pages there."""

from __future__ import annotations

from riverbus.limits import WEB_ALONE_S, WEB_LEAVE_S
from riverbus.messages import NotAccepted
from riverbus.messages.pusher import Pong
from tests.core.fakes import FakeNode
from tests.core.pusher.attending import APP, Page, edge_of


def pass_seconds(node: FakeNode, seconds: int) -> None:
    for _ in range(seconds):
        node.advance(1.0)
        node.settle()


def test_pages_leave_a_node_without_a_majority_and_come_back_when_it_has_one(make_node) -> None:
    node = make_node()
    pusher = edge_of(node)
    pages = [Page(pusher) for _ in range(10)]
    pass_seconds(node, 10)
    node.advance(15.0)  # the whole node was stopped, and knows nothing about the others
    node.settle()
    for page in pages:
        page.session.handle([Pong()])  # or the node would ask them
    node.refusal = NotAccepted("no leader")
    pass_seconds(node, WEB_ALONE_S - 1)
    assert pusher.refusal(APP.key) is None
    assert all(page.take() == [] for page in pages)
    pass_seconds(node, 2)
    assert 0 < sum(page.output.is_closed for page in pages) < 10
    for page in pages:
        if page.output.is_closed:
            page.session.on_closed()
    for _ in range(WEB_LEAVE_S):
        pass_seconds(node, 1)
        for page in pages:
            if page.output.is_closed and not page.session.is_closed:
                page.session.on_closed()
    assert {data["code"] for page in pages for _, data in page.take()} == {4200}
    assert not pusher.sessions
    assert (refusal := pusher.refusal(APP.key)) is not None
    assert refusal.code == 4100
    node.refusal = None
    pass_seconds(node, 2)
    assert pusher.refusal(APP.key) is None

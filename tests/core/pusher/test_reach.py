"""A process that cannot deliver sends its browsers to other nodes."""

from __future__ import annotations

from riverbus import limits
from tests.core.pusher.attending import APP, Page, edge_of


def test_browsers_leave_gradually_and_are_admitted_again_later(make_node, monkeypatch) -> None:
    monkeypatch.setattr(limits, "SEND_AWAY_PER_TICK_MIN", 1)
    node = make_node()
    pusher, listeners = edge_of(node), node.registry.listeners
    pages = [Page(pusher) for _ in range(30)]

    def closed_after_a_tick() -> int:
        listeners.on_tick()
        node.advance(limits.TICK_S)
        node.settle()
        return sum(page.output.is_closed for page in pages)

    assert closed_after_a_tick() == 0
    listeners.are_unwanted = True
    assert [closed_after_a_tick() for _ in range(15)] == list(range(2, 31, 2))
    assert {data["code"] for page in pages for _, data in page.take()} == {4200}
    assert (refusal := pusher.refusal(APP.key)) is not None
    assert refusal.code == 4100
    listeners.are_unwanted = False
    assert pusher.refusal(APP.key) is None

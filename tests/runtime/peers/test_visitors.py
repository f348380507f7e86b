"""What a node remembers of those that it did not let in: little, and not for long."""

from __future__ import annotations

from riverbus.limits import VISITOR_S, VISITORS_MAX
from riverbus.runtime.peers.link import RefusedPeers


def test_the_latest_refusals_are_remembered_for_a_while_and_until_the_node_is_let_in() -> None:
    now = 0.0
    visitors = RefusedPeers(lambda: now)

    def nodes() -> list[object]:
        return [told["node"] for told in visitors.report()]

    for node in range(VISITORS_MAX + 2):
        visitors.refuse(node, "10.0.0.1:5000", "no")
    assert nodes() == list(range(2, VISITORS_MAX + 2))
    visitors.refuse(2, "10.0.0.1:5001", "no", version=7)
    assert visitors.report()[-1] == {"node": 2, "host": "10.0.0.1", "reason": "no", "version": 7}
    visitors.let_in(2)
    assert 2 not in nodes()
    now = VISITOR_S
    visitors.refuse(1, "10.0.0.1:5000", "no")
    assert nodes() == [1]

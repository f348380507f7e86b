"""What `riverbus member list` shows of nodes that only some members have seen."""

from __future__ import annotations

from types import SimpleNamespace
from typing import Any

import msgspec
import pytest

from riverbus.core.consensus.members import Electorate, Members
from riverbus.runtime.admin.members import Seen, members_of, with_seen
from tests.core.delivery.links import FakeLinks

MEMBERS = {
    "version": 7,
    "members": [{"name": name, "wants": "voter", "is_linked": name != "3", "trouble": ""} for name in ("1", "2", "3")],
    "lacks": [],
}


def visitor(node: int, reason: str, version: int | None = None) -> dict[str, object]:
    return {"node": node, "host": "10.0.0.9", "reason": reason, "version": version}


def test_what_all_nodes_tell_of_visitors_and_of_themselves_is_joined() -> None:
    first = Seen([visitor(3, "another disk"), visitor(5, "not invited", 6)], "its disk is full")
    told = {"nodes": {"1": msgspec.json.encode(first), "2": b'{"visitors": [%b], "later": 1}'}, "silent": {}}
    told["nodes"]["2"] %= msgspec.json.encode(visitor(3, "say replace", 7))
    found = msgspec.convert(with_seen(MEMBERS, told), dict[str, list[dict[str, object]] | str | int])
    assert found["visitors"] == [{"node": 3, "host": "10.0.0.9", "reason": "say replace"}], "node 5 is invited by now"
    assert isinstance(found["members"], list)
    assert [row["trouble"] for row in found["members"]] == ["its disk is full", "", ""]
    assert found["trouble"] == ""


@pytest.mark.parametrize(("removed", "trouble"), [((), "too many voters are unreachable"), ((1, 2), "")])
def test_a_node_that_was_removed_and_left_alone_does_not_call_for_a_majority(
    removed: tuple[int, ...], trouble: str
) -> None:
    members, links = Members.founding(1, (1, 2, 3)), FakeLinks()
    for node in removed:
        members.follow(members.membership.remove(node))
    replica = SimpleNamespace(shard=0, leader=0, electorate=Electorate(((1, 2, 3),)))
    regrouping = SimpleNamespace(is_removed=bool(removed), departing=(), refused="", is_as_wanted=lambda _: False)
    shards = [SimpleNamespace(replica=replica)]
    engine: Any = SimpleNamespace(
        members=members, links=links, membership=SimpleNamespace(regrouping=regrouping), shards=shards
    )
    found = with_seen(members_of(engine, lambda _: "closed by the peer"), {"nodes": {}})
    assert str(found["trouble"])[:31] == trouble

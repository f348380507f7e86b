"""The search among channels, and what is told of one."""

from __future__ import annotations

import pytest

from riverbus import limits
from riverbus.commands import BusSubscribe, Subscribe, XGroupCreate
from riverbus.console.channels import joined_channels
from riverbus.messages import ID_MIN
from tests.console.fakes import console_node
from tests.core.fakes import FakeNode, ask, publish, xadd
from tests.core.topics import told


@pytest.fixture(params=[1, 2], ids="shards{}".format)
def node(request) -> FakeNode:
    node = console_node(request.param)
    client = node.connect()
    client.do(*[publish(b"orders.many", b"x")] * 30)
    node.advance(10)
    client.do(publish(b"orders.large", b"x" * 1000), publish(b"caf\xe9", b"x", b"y"))
    node.advance(10)
    node.connect().do(Subscribe("channel", (b"orders.many", b"silent")))
    return node


def names(node: FakeNode, **given: str) -> list[str]:
    return [channel["name"] for channel in told(node, "channels", **given)["channels"]]


def test_channels_are_found_by_a_part_of_their_name_or_a_pattern(node: FakeNode) -> None:
    assert names(node, order="name") == ["caf\\xe9", "orders.large", "orders.many", "silent"]
    assert names(node, match="many") == ["orders.many"]
    assert names(node, match="orders.*", order="name") == ["orders.large", "orders.many"]
    assert names(node, match="\\xe9") == ["caf\\xe9"]
    assert names(node, match="nosuch") == []


@pytest.mark.parametrize(
    ("order", "first"), [("latest", "caf\\xe9"), ("messages", "orders.many"), ("bytes", "orders.large")]
)
def test_the_order_decides_which_come_first_and_all_are_counted(node: FakeNode, order: str, first: str) -> None:
    found = told(node, "channels", order=order, limit="1")
    assert ([channel["name"] for channel in found["channels"]], found["count"]) == ([first], 4)


def test_more_channels_than_one_turn_looks_at(node: FakeNode) -> None:
    count = 3 * limits.QUANTUM_US
    node.connect().do(*[publish(b"%06d" % number, b"x") for number in range(count)])
    found = told(node, "channels", match="0", order="name", limit="3")
    assert ([channel["name"] for channel in found["channels"]], found["count"]) == (
        ["000000", "000001", "000002"],
        count,
    )


@pytest.mark.parametrize("given", [{"order": "size"}, {"limit": "-1"}, {"limit": "many"}])
def test_what_makes_no_sense_is_refused(node: FakeNode, given: dict[str, str]) -> None:
    with pytest.raises(ValueError, match=next(iter(given))):
        told(node, "channels", **given)


def test_subscribers_of_all_nodes_are_joined(node: FakeNode) -> None:
    other = console_node(len(node.machines))
    other.connect().do(Subscribe("channel", (b"orders.many", b"far")))
    answers = [told(each, "channels") for each in (node, other)]
    found = joined_channels(answers, {"order": "messages"})
    assert isinstance(found, dict)
    assert [(each.name, each.messages, each.subscribers) for each in found["channels"]] == [
        ("orders.many", 30, 2),
        ("caf\\xe9", 2, 0),
        ("orders.large", 1, 0),
        ("far", 0, 1),
        ("silent", 0, 1),
    ]


def test_a_channel_with_whoever_listens_to_it(node: FakeNode) -> None:
    node.connect(3, "late").do(BusSubscribe(b"orders.many", ID_MIN))
    node.connect(2, "all").do(Subscribe("pattern", (b"orders.*",)))
    found = told(node, "channel", channel="orders.many")
    assert (found["messages"], found["added"], found["listeners"], found["is_stream"]) == (30, 30, 3, False)
    assert {(each["space"], each["pattern"]) for each in found["subscribers"]} == {
        ("channel", None),
        ("bus", None),
        ("pattern", "orders.*"),
    }
    assert found["rule"]["match"] == "*"
    assert told(node, "channel", channel="never heard of")["last_id"] == "0-0"


def test_a_group_with_its_consumers_and_what_they_hold(node: FakeNode) -> None:
    client = node.connect()
    client.do(xadd(b"jobs", b"do", b"it"), xadd(b"jobs", b"do", b"more"))
    client.do(XGroupCreate(b"jobs", b"workers", ID_MIN))
    ask(client, "XREADGROUP GROUP workers ann COUNT 1 STREAMS jobs >")
    node.advance(5)
    [group] = told(node, "channel", channel="jobs")["groups"]
    assert (group["name"], group["pending"], group["lag"]) == ("workers", 1, 1)
    found = told(node, "group", stream="jobs", group="workers")
    assert [(each["name"], each["pending"]) for each in found["consumers"]] == [("ann", 1)]
    assert [(each["consumer"], each["idle"], each["deliveries"]) for each in found["pending"]] == [("ann", 5000, 1)]
    with pytest.raises(ValueError, match="No such"):
        told(node, "group", stream="jobs", group="idlers")


def test_an_operator_ends_a_clients_connection(node: FakeNode) -> None:
    client = node.connect()
    found = {"node": "1", "id": str(client.session.id)}
    assert told(node, "disconnect", **{**found, "node": "2"}) is False
    assert not client.output.is_aborted
    assert told(node, "disconnect", **found) is True
    assert client.output.is_aborted
    assert told(node, "disconnect", **found) is False
    assert told(node, "disconnect", node="1", id="1.2") is False


def test_a_name_whose_stream_is_apart_shows_its_channel_or_else_the_stream(node: FakeNode) -> None:
    client = node.connect()
    for line in ("BUS.RULE SET two.* STREAMS apart", "XADD two.a * f 1", "XADD two.b * f 1", "PUBLISH two.a x"):
        ask(client, line)
    assert sorted(names(node, match="two.*")) == ["two.a", "two.b"]
    for name, kind in (("two.a", "publish"), ("two.b", "xadd")):
        [message] = told(node, "history", channel=name)["messages"]
        assert message["kind"] == kind
        assert [each["id"] for each in told(node, "explain", channel=name)["messages"]] == [message["id"]]
        assert told(node, "explain", channel=name, id=message["id"])["is_kept"]

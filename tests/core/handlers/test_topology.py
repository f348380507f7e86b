"""CLUSTER, SENTINEL and ROLE: clients that want to know more than one address get answers that are true."""

from __future__ import annotations

import pytest

from riverbus.core.model.slots import slot_of
from riverbus.core.ports.interfaces import NodeAddress
from riverbus.limits import SLOTS
from tests.core.fakes import FakeClient, FakeNode, ask, error_text

FIRST, SECOND, THIRD = (NodeAddress(number, f"10.0.0.{number}", 6380) for number in (1, 2, 3))


@pytest.fixture
def node(make_node) -> FakeNode:
    node = make_node(shards=3)
    node.nodes = [SECOND, FIRST, THIRD]
    node.leaders = [1, 2, 1]
    return node


def hosts(slots: list[list[object]]) -> list[list[object]]:
    """Of CLUSTER SLOTS: the first and the last slot, and the hosts."""
    return [[first, last, *[place[0].decode() for place in places]] for first, last, *places in slots]


def test_every_slot_is_with_the_node_that_leads_it(node: FakeNode, client: FakeClient) -> None:
    one, two, three = (place.host for place in (FIRST, SECOND, THIRD))
    assert hosts(ask(client, "CLUSTER SLOTS")) == [
        [0, 5461, one, three],
        [5462, 10922, two],
        [10923, SLOTS - 1, one, three],
    ]
    for name in (b"a", b"b", b"{a}c"):
        slot = slot_of(name)
        assert ask(client, f"CLUSTER KEYSLOT {name.decode()}") == slot
    node.nodes.remove(FIRST)  # it has died, and no other leader is elected yet
    slots = hosts(ask(client, "CLUSTER SLOTS"))
    assert {host for _, _, host, *_ in slots} <= {two, three}
    assert slots[-1][1] == SLOTS - 1


def test_the_other_forms_say_the_same(node: FakeNode) -> None:
    client = node.connect(3)
    shards = ask(client, "CLUSTER SHARDS")
    assert [(shard[b"slots"], [each[b"ip"] for each in shard[b"nodes"]]) for shard in shards] == [
        ([0, 5461, 10923, 16383], [b"10.0.0.1", b"10.0.0.3"]),
        ([5462, 10922], [b"10.0.0.2"]),
    ]
    lines = [line.split() for line in ask(client, "CLUSTER NODES").decode().splitlines()]
    own = ask(client, "CLUSTER MYID").decode()
    assert [(line[1].partition("@")[0], line[2], line[8:]) for line in lines] == [
        ("10.0.0.1:6380", "myself,master", ["0-5461", "10923-16383"]),
        ("10.0.0.3:6380", "slave", []),
        ("10.0.0.2:6380", "master", ["5462-10922"]),
    ]
    assert (lines[0][0], lines[1][3], len(own)) == (own, own, 40)
    assert b"cluster_state:ok\r\n" in ask(client, "CLUSTER INFO")
    assert [ask(client, line) for line in ("ASKING", "READONLY", "READWRITE")] == [b"OK"] * 3
    assert ask(client, "ROLE") == [b"master", 0, []]
    assert b"cluster_enabled:0" in ask(client, "INFO cluster"), "plain clients are not to take it for Redis Cluster"


def test_a_slot_lists_as_many_keys_as_were_asked_for(make_node) -> None:
    client = make_node(shards=1).connect()
    for batch in range(11):
        ask(client, "MSET " + " ".join(f"{{a}}{batch}.{number} v" for number in range(100)))
    assert len(ask(client, f"CLUSTER GETKEYSINSLOT {slot_of(b'a')} 2000")) == 1100


def test_keys_of_a_slot(client: FakeClient) -> None:
    for name in ("{a}1", "{a}2", "b"):
        ask(client, f"SET {name} v")
    slot = slot_of(b"a")
    assert ask(client, f"CLUSTER COUNTKEYSINSLOT {slot}") == len(ask(client, f"CLUSTER GETKEYSINSLOT {slot} 5"))
    assert len(ask(client, f"CLUSTER GETKEYSINSLOT {slot} 1")) <= 1
    assert error_text(ask(client, "CLUSTER COUNTKEYSINSLOT 16384")) == "ERR Invalid slot"


def test_the_master_of_any_name_is_the_first_node(node: FakeNode, client: FakeClient) -> None:
    assert ask(client, "SENTINEL get-master-addr-by-name whatever") == [b"10.0.0.2", b"6380"]
    states = ask(node.connect(3), "SENTINEL MASTERS")
    assert [(state[b"name"], state[b"ip"], state[b"flags"]) for state in states] == [
        (b"mymaster", b"10.0.0.2", b"master"),
        (b"whatever", b"10.0.0.2", b"master"),
    ]
    assert ask(client, "SENTINEL MASTER x")[:4] == [b"name", b"x", b"ip", b"10.0.0.2"]
    for line, others in (("REPLICAS x", (FIRST, THIRD)), ("SENTINELS x", (SECOND, THIRD))):
        found = ask(node.connect(3), f"SENTINEL {line}")
        assert [state[b"ip"].decode() for state in found] == [place.host for place in others]
    assert ask(client, "SENTINEL CKQUORUM x").startswith(b"OK 3 usable Sentinels.")
    node.nodes = [FIRST]
    assert error_text(ask(client, "SENTINEL CKQUORUM x")).startswith("NOQUORUM")


def test_each_node_has_all_fields_that_a_sentinel_of_redis_gives_it(node: FakeNode) -> None:
    """Redisson fails if a replica does not say whose it is."""
    client = node.connect(3)
    of_all = b"name ip port runid flags link-pending-commands link-refcount last-ping-sent last-ok-ping-reply"
    of_all += b" last-ping-reply down-after-milliseconds"
    of_data = b" info-refresh role-reported role-reported-time"
    of_master = b" config-epoch num-slaves num-other-sentinels quorum failover-timeout parallel-syncs"
    of_replica = b" master-link-down-time master-link-status master-host master-port slave-priority slave-repl-offset"
    master, replica, sentinel = (
        ask(client, f"SENTINEL {line}")[0] for line in ("MASTERS", "REPLICAS x", "SENTINELS x")
    )
    assert list(master) == (of_all + of_data + of_master).split()
    assert list(replica) == (of_all + of_data + of_replica + b" replica-announced").split()
    assert list(sentinel) == (of_all + b" last-hello-message voted-leader voted-leader-epoch").split()
    assert (replica[b"master-host"], replica[b"master-port"]) == (b"10.0.0.2", b"6380")


def test_subscribers_are_told_of_another_master(node: FakeNode, client: FakeClient) -> None:
    ask(client, "SENTINEL get-master-addr-by-name orders")
    ask(client, "SUBSCRIBE +switch-master")
    node.registry.poll()
    node.nodes.remove(THIRD)
    node.registry.poll()
    assert client.read() == []
    node.nodes.remove(SECOND)
    node.registry.poll()
    node.end_turn()
    assert client.read() == [
        [b"message", b"+switch-master", name + b" 10.0.0.2 6380 10.0.0.1 6380"] for name in (b"mymaster", b"orders")
    ]


def test_no_master_name_is_forgotten_while_somebody_listens(node: FakeNode, client: FakeClient, monkeypatch) -> None:
    monkeypatch.setattr("riverbus.core.sessions.masters.MASTER_NAMES_MAX", 2)
    address, *_ = [ask(client, f"SENTINEL get-master-addr-by-name {name}") for name in "abc"]
    ask(node.connect(), "SUBSCRIBE +switch-master")
    assert "CONFIG SET sentinel-masters" in str(ask(client, "SENTINEL get-master-addr-by-name d"))
    assert ask(client, "SENTINEL get-master-addr-by-name mymaster") == address
    assert node.registry.masters.names == [b"mymaster", b"b", b"c"]

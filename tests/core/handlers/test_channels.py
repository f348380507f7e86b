"""BUS.CHANNELS lists what there is, BUS.ERASE takes it away, and BUS.ERASED says when no disk has it any more."""

from __future__ import annotations

from typing import Any
from unittest.mock import patch

import pytest

from riverbus import limits
from riverbus.commands import BusChannels, BusErased, BusSubscribe, Erase, Subscribe
from riverbus.core.storage.log_space import ErasureCleanup
from riverbus.messages import ID_MAX, ID_MIN
from tests.core.fakes import FakeClient, FakeNode, ask, error_text, publish


def channels(client: FakeClient, order: str = "name", limit: int = 100, pattern: bytes | None = None) -> list[Any]:
    """Rows without their names: channel, messages, bytes, rate, subscribers."""
    rows = client.do(BusChannels(pattern, order, limit))
    return [list(row.values()) for row in rows]


@pytest.fixture
def busy(node: FakeNode) -> FakeNode:
    client = node.connect()
    client.do(*[publish(b"many", b"x")] * 30)
    node.advance(10)
    client.do(publish(b"large", b"x" * 1000), publish(b"few", b"x", b"y"))
    node.advance(10)
    node.connect().do(Subscribe("channel", (b"few", b"silent")))
    return node


def test_a_list_that_would_be_cut_below_its_limit_is_refused(busy: FakeNode, monkeypatch) -> None:
    monkeypatch.setattr("riverbus.core.handlers.channels.CHANNELS_LISTED_MAX", 3)
    client = busy.connect(3)
    assert "at most 3 channels" in error_text(ask(client, "BUS.CHANNELS LIMIT 99999"))
    assert len(ask(client, "BUS.CHANNELS LIMIT 3")) == len(ask(client, "BUS.CHANNELS MATCH *e* LIMIT 99999")) == 3


def test_channels_with_their_figures(busy: FakeNode) -> None:
    client = busy.connect(3)
    assert channels(client) == [
        [b"few", 2, 2, pytest.approx(0.2, abs=0.01), 1],
        [b"large", 1, 1000, pytest.approx(0.1, abs=0.01), 0],
        [b"many", 30, 30, pytest.approx(1.5, abs=0.01), 0],
        [b"silent", 0, 0, 0, 1],
    ]
    assert channels(client, pattern=b"*e*")[0][0] == b"few"
    assert len(channels(client, pattern=b"*e*")) == 3


@pytest.mark.parametrize(
    ("order", "first"), [("messages", b"many"), ("bytes", b"large"), ("rate", b"many"), ("subscribers", b"few")]
)
def test_the_first_are_those_with_the_most(busy: FakeNode, order: str, first: bytes) -> None:
    assert [row[0] for row in channels(busy.connect(3), order, limit=1)] == [first]


def test_subscribers_of_all_nodes_count(make_node, busy: FakeNode) -> None:
    other = make_node()
    busy.peers = [other]
    other.connect().do(Subscribe("channel", (b"many",)), BusSubscribe(b"far", None))
    found = {row[0]: row[4] for row in channels(busy.connect(3))}
    assert found == {b"few": 1, b"large": 0, b"many": 1, b"silent": 1, b"far": 1}


def test_more_channels_than_one_turn_looks_at(node: FakeNode) -> None:
    client = node.connect(3)
    count = 3 * limits.QUANTUM_US
    client.do(*[publish(b"%06d" % number, b"x" * (number % 7)) for number in range(count)])
    assert [row[0] for row in channels(client, limit=3)] == [b"000000", b"000001", b"000002"]
    assert [row[2] for row in channels(client, "bytes", limit=5)] == [6] * 5
    assert len(channels(client, limit=count + 5)) == count


def test_who_comes_back_does_not_get_what_was_erased(node: FakeNode, client: FakeClient) -> None:
    node.finish_upgrade()
    ids = client.do(publish(b"c", b"1", b"password", b"3", style="id"))
    secret = node.machine(b"c").range(b"c", ID_MIN, ID_MAX)[1].id
    assert client.do(Erase((b"c",), (secret,))) == 1
    assert client.do(Erase((b"c",), (secret,))) == 0
    late = node.connect(3)
    heard = late.do(BusSubscribe(b"c", ID_MIN))
    assert [message[3] for message in heard[1:]] == [b"1", b"3"]
    assert [entry[0] for entry in ask(client, "XRANGE c - + CHANNEL")] == [ids[0], ids[2]]
    assert client.do(Erase((b"c",))) == 2
    assert ask(client, "XRANGE c - + CHANNEL") == []


def test_in_another_database_its_own_stream_is_erased_or_else_the_shared_channel(node: FakeNode) -> None:
    node.finish_upgrade()
    zero, one = node.connect(), node.connect()
    ask(one, "SELECT 1")
    for client, line in ((zero, "XADD s * a 1"), (zero, "XADD s * a 2"), (one, "XADD s * a 3"), (one, "PUBLISH c 4")):
        ask(client, line)
    assert [ask(one, "BUS.ERASE s"), ask(one, "BUS.ERASE c")] == [1, 1]
    assert [ask(one, "XLEN s"), ask(zero, "XLEN s"), ask(zero, "XLEN c")] == [0, 2, 0]
    assert [ask(one, line) for line in ("XADD s * a 5", "MULTI", "BUS.ERASE s", "EXEC")][-1] == [1]
    assert [ask(one, "XLEN s"), ask(zero, "XLEN s")] == [0, 2]


def test_a_node_whose_disk_has_it_or_that_is_behind_is_counted(make_node, node: FakeNode, client: FakeClient) -> None:
    other = make_node()
    node.peers = [other]
    node.finish_upgrade()
    other.finish_upgrade()
    assert client.do(BusErased()) == 0
    client.do(publish(b"c", b"1"), Erase((b"c",)))
    assert client.do(BusErased()) == 2
    with patch.object(ErasureCleanup, "waiting", {}):  # the disks are clean
        assert client.do(BusErased()) == 1, "the other has not applied it"

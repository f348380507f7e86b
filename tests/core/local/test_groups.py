"""The topic `groups`: what waits for consumer groups, for how long, and who has it."""

from __future__ import annotations

import pytest

from riverbus.commands import XGroupCreate, XReadGroup
from riverbus.core.local.groups import GroupReport, Groups
from riverbus.core.loop.steps import whole
from riverbus.messages import ID_MIN
from tests.core.fakes import FakeNode, ask, xadd
from tests.core.topics import told


def read(stream: bytes, consumer: bytes, limit: int) -> XReadGroup:
    return XReadGroup(b"g", consumer, (stream,), (None,), limit, None)


def groups(node: FakeNode) -> list[GroupReport]:
    found: list[GroupReport] = told(node, "groups", list[GroupReport])
    return found


def test_a_group_tells_what_waits_and_who_has_the_oldest_entry(node: FakeNode) -> None:
    client = node.connect()
    client.do(XGroupCreate(b"jobs", b"g", ID_MIN, mkstream=True), XGroupCreate(b"idle", b"g", ID_MIN, mkstream=True))
    ids = [client.do(xadd(b"jobs")) for _ in range(5)]
    node.advance(10)
    client.do(read(b"jobs", b"first", 1))
    node.advance(10)
    client.do(read(b"jobs", b"second", 2))
    node.advance(5)
    jobs, idle = groups(node)
    assert (jobs.stream, jobs.group, jobs.consumers, jobs.pending, jobs.lag) == ("jobs", "g", 2, 3, 2)
    assert (jobs.waits_s, jobs.silent_s, jobs.oldest_s, jobs.oldest_consumer) == (25, 5, 15, "first")
    assert idle == GroupReport("idle", "g", 0, 0, 0, None, None, None)

    ask(client, f"XACK jobs g {ids[0].decode()}")
    assert (groups(node)[0].oldest_s, groups(node)[0].oldest_consumer) == (5, "second")


@pytest.mark.parametrize(("id_", "waits_s"), [("1-0", None), ("1541815603606036480-0", 0)])
def test_an_id_that_is_no_time_reports_no_long_wait(node, client, id_, waits_s):
    ask(client, "XGROUP CREATE jobs g 0 MKSTREAM")
    ask(client, f"XADD jobs {id_} a 1")
    assert [(each.lag, each.waits_s) for each in groups(node)] == [(1, waits_s)]


def test_only_the_leader_tells_and_new_groups_are_found_soon(node: FakeNode) -> None:
    client = node.connect()
    assert groups(node) == []
    client.do(XGroupCreate(b"jobs", b"g", ID_MIN, mkstream=True))
    node.advance(1)
    assert len(groups(node)) == 1
    node.is_leader = False
    assert groups(node) == []


@pytest.mark.parametrize("line", ["XGROUP DESTROY jobs h", "DEL jobs"])
def test_a_group_that_is_removed_during_the_report_is_left_out(node: FakeNode, client, line) -> None:
    client.do(*[XGroupCreate(b"jobs", name, ID_MIN, mkstream=True) for name in (b"g", b"h")])
    topic = Groups(node.engine, node.local)
    assert len(whole(topic.report({}))) == 2
    next(report := topic.report({}))
    assert ask(client, line) == 1
    assert [each.group for each in whole(report)] == ["g"]

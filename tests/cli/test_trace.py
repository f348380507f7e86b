"""`riverbus trace`: three nodes on one time line, and what is refused."""

from __future__ import annotations

import asyncio
import json
from pathlib import Path
from typing import Any

import pytest

import riverbus as client
from riverbus.cli.trace import tail
from riverbus.cli.trace_file import NodeTrace, align, trips
from riverbus.runtime.tracing.records import PACKED, Record, Step
from tests.cli.trace_format import check
from tests.kit.processes import dev, riverbus

SECOND = 10**9


async def publish_until(done: asyncio.Future[Any], urls: list[str]) -> None:
    """At each node, to channels with leaders on different nodes. One program listens."""

    async def publish(url: str) -> None:
        async with client.connect(url) as bus:
            while not done.done():
                await asyncio.gather(*(bus.publish(f"trace {number}", "x" * 100) for number in range(8)))

    async with client.connect(urls[0]) as bus, bus.subscribe("trace 1") as messages:
        await asyncio.gather(*map(publish, urls))
        await anext(messages)


@pytest.mark.full
async def test_a_publish_is_followed_over_all_nodes(tmp_path: Path) -> None:
    file = tmp_path / "trace.json"
    data = tmp_path / "dev" / "node-2"

    with dev(tmp_path / "dev", "--shards", "2") as cluster:
        tracing = asyncio.ensure_future(
            asyncio.to_thread(riverbus, "trace", "--seconds", "1.5", "-o", str(file), "--data", str(data))
        )
        await publish_until(tracing, [f"redis://127.0.0.1:{cluster.base_port + number}" for number in range(3)])
        said = (await tracing).stdout.decode()
    assert file.stat().st_mode & 0o077 == 0
    events = json.loads(file.read_text())["traceEvents"]
    check(events)
    for name in ("turn", "clients' commands", "from node 1", "raft", "apply", "to nodes", "write and flush"):
        assert {event["pid"] for event in events if event["name"] == name} >= {2, 3}, name
    assert {event["name"] for event in events} >= {"propose", "fan out", "to clients", "round", "batch"}
    arrows = [event for event in events if event["name"] == "entry"]
    ends = {event["id"]: event["pid"] for event in arrows if event["ph"] == "f"}
    ways = {(event["pid"], ends[event["id"]]) for event in arrows if event["ph"] == "s"}
    assert any({(leader, node) for node in (1, 2, 3)} <= ways for leader in (1, 2, 3)), ways
    assert "3 nodes, for ui.perfetto.dev" in said
    assert "the follower writes and fsyncs its log" in said
    assert "In that time, fsync took" in said


def node_trace(peer: int, wall_ns: int, *records: tuple[int, int, int, int]) -> NodeTrace:
    """`records` are start, step, peer and place."""
    told = {"node": peer, "is_whole": 1, "wall_ns": wall_ns, "clock_ns": 0}
    packed = [PACKED.pack(start, 0, step, 0, 0, other, place) for start, step, other, place in records]
    return NodeTrace(str(peer), told, b"".join(packed))


def test_clocks_are_aligned_by_what_nodes_have_written_to_each_other() -> None:
    """The second node's clock is 5 s ahead, the third one's 7 s behind; only wall clocks know of the fourth."""
    there = [(at * SECOND, Step.SENT, 2, 100 * at) for at in range(20, 25)]
    came = [((at + 5) * SECOND + 300 + at, Step.MESSAGES, 1, 100 * at + 1) for at in range(20, 25)]
    back = [((at + 5) * SECOND + 900, Step.SENT, 1, 100 * at) for at in range(20, 25)]
    again = [(at * SECOND + 900 + 321, Step.MESSAGES, 2, 100 * at) for at in range(20, 25)]
    one, two = node_trace(1, 0, *there, *again), node_trace(2, 0, *came, *back, (26 * SECOND, Step.SENT, 3, 1))
    three = node_trace(3, 0, (14 * SECOND, Step.MESSAGES, 2, 1))
    four = node_trace(4, 3 * SECOND)
    align([one, two, three, four])
    assert (one.shift, two.shift, three.shift, four.shift) == (0, -5 * SECOND, 0, 3 * SECOND)
    assert [came.start - sent.start for sent, came in trips(one, two)] == [321, 322, 323, 324]


def test_a_link_that_was_made_anew_counts_from_the_start() -> None:
    one = node_trace(1, 0, (1, Step.SENT, 2, 900), (3, Step.SENT, 2, 10), (5, Step.SENT, 2, 30))
    two = node_trace(2, 0, (2, Step.MESSAGES, 1, 900), (4, Step.MESSAGES, 1, 10), (6, Step.MESSAGES, 1, 30))
    assert [(sent.start, came.start) for sent, came in trips(one, two)] == [(5, 6)]


@pytest.mark.parametrize("ahead", [0, 3600 * SECOND])
def test_the_slowest_round_is_explained_by_the_disks_of_a_majority(ahead: int) -> None:
    """The leader's clock is `ahead`. Only its first round has a batch of its own clients, which has waited 2 ms."""
    ms = SECOND // 1000
    leader, quick, slow = traces = [node_trace(peer, 0) for peer in (1, 2, 3)]

    def add(trace: NodeTrace, step: Step, at_ms: int, duration_ms: int = 0, a: int = 0, b: int = 0) -> None:
        trace.by_step[step].append(Record(at_ms * ms + ahead * (trace is leader), duration_ms * ms, step, 0, 1, a, b))

    add(leader, Step.BATCH, 99, b=ahead + 98 * ms)
    add(leader, Step.TURN, 97, 4)
    for index in range(1, 101):
        add(leader, Step.PROPOSE, 100 * index, a=index)
        add(leader, Step.APPLY, 100 * index + (10 if index == 1 else 1), a=index)
    for trace, fsync_ms in ((leader, 7), (quick, 1), (slow, 50)):
        add(trace, Step.FLUSH, 101, fsync_ms + 1, b=fsync_ms * ms)
    leader.shift_by(-ahead)
    assert tail(leader, traces) == pytest.approx((1, 0.012, 0.007, 0.003))

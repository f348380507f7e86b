"""Fan-out by itself: runs are joined, bytes are made once, order is kept, and nobody's subscription costs nothing."""

from __future__ import annotations

import gc
import tracemalloc
from collections.abc import Sequence
from typing import cast

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from riverbus._native import Connection, Run, Runs
from riverbus.core.delivery import fanout as fanout_module
from riverbus.core.delivery.subscriber import Delivery
from riverbus.core.state.entries import decode_batch
from riverbus.messages import Kind, MessageId, Reply
from tests.core.state.batches import BatchBuilder


class CountingEncoder:
    """Writes a delivery as text, and keeps count of how often it was asked to."""

    def __init__(self, key: str) -> None:
        self.key = key
        self.calls: list[str] = []

    def encode(self, reply: Reply) -> bytes:
        raise NotImplementedError

    def deliver(
        self, space: str, channel: bytes, pattern: bytes | None, first: MessageId, payloads: Sequence[bytes]
    ) -> bytes:
        text = (
            f"{self.key} {space} {channel.decode()} {(pattern or b'-').decode()} {first} {b''.join(payloads).decode()}"
        )
        self.calls.append(text)
        return text.encode() + b"\n"

    def gap(self, space: str, channel: bytes, pattern: bytes | None, after: MessageId, until: MessageId) -> bytes:
        raise NotImplementedError


class Member(Connection):
    """As much of a session as fan-out touches."""

    def __init__(self, hall: Hall, encoder: CountingEncoder) -> None:
        self.attach(hall.connections)
        self.encoder = encoder

    def lines(self) -> list[str]:
        return [line.partition(" ")[2] for line in self.take().decode().splitlines()]


class Hall:
    """A fan-out with members, and runs that follow each other."""

    def __init__(self) -> None:
        delivery = Delivery(None)
        self.counters, self.connections = delivery.counters, delivery.connections
        self.blocked, self.fanout = delivery.blocked, delivery.fanout
        self.encoder = CountingEncoder("one")
        self.ms = 1

    def member(self, *subscriptions: tuple[str, bytes], encoder: CountingEncoder | None = None) -> Member:
        member = Member(self, encoder or self.encoder)
        for space, name in subscriptions:
            self.fanout.subscribe(space, name, member)
        return member

    def run(self, channel: bytes, *payloads: bytes, kind: int = Kind.PUBLISH, seq: int = 0) -> int:
        receivers = self.fanout.receivers(channel, kind)
        self.fanout.on_runs(Runs([(Run(channel, kind, payloads), MessageId(self.ms, seq))]))
        return receivers


@pytest.fixture
def hall() -> Hall:
    return Hall()


def test_bytes_are_made_once_for_all_subscribers_of_a_protocol(hall: Hall) -> None:
    other = CountingEncoder("two")
    members = [hall.member(("channel", b"c")) for _ in range(5)]
    strangers = [hall.member(("channel", b"c"), encoder=other) for _ in range(2)]
    assert hall.run(b"c", b"1", b"2") == 7
    hall.fanout.spill()
    assert (len(hall.encoder.calls), len(other.calls)) == (1, 1)
    assert members[0].take() is members[4].take()
    for member in members[1:4] + strangers:
        assert member.lines() == ["channel c - 1-0 12"]
    assert hall.counters.delivered_messages == 14
    assert hall.connections.receivers == 7


def test_runs_of_one_channel_are_joined_until_another_comes(hall: Hall) -> None:
    member = hall.member(("channel", b"c"), ("channel", b"d"))
    hall.run(b"c", b"1")
    hall.run(b"c", b"2", seq=1)
    hall.run(b"nobody", b"x")
    hall.run(b"c", b"3", seq=2)
    assert not member.has_output
    hall.run(b"d", b"4")
    hall.run(b"c", b"5", seq=3)
    hall.fanout.spill()
    assert member.lines() == ["channel c - 1-0 123", "channel d - 1-0 4", "channel c - 1-3 5"]


def test_kinds_are_not_joined_and_go_to_their_own(hall: Hall) -> None:
    member = hall.member(("channel", b"c"), ("shard", b"c"), ("bus", b"c"), ("pattern", b"?"))
    assert hall.run(b"c", b"1") == 3
    assert hall.run(b"c", b"2", kind=Kind.SPUBLISH, seq=1) == 2
    assert hall.run(b"c", b"3", kind=Kind.XADD, seq=2) == 0
    hall.fanout.spill()
    assert member.lines() == [
        "channel c - 1-0 1",
        "pattern c ? 1-0 1",
        "bus c - 1-0 1",
        "shard c - 1-1 2",
        "bus c - 1-1 2",
    ]


def test_ids_of_joined_runs_are_right_for_bus_subscribers(hall: Hall) -> None:
    member = hall.member(("bus", b"c"))
    hall.run(b"c", b"1", b"2")
    hall.run(b"c", b"3", seq=2)
    hall.ms = 5
    hall.run(b"c", b"4")
    hall.fanout.spill()
    assert member.lines() == ["bus c - 1-0 123", "bus c - 5-0 4"]
    assert hall.connections.receivers == 1


def test_subscriptions_change_between_runs_never_within(hall: Hall) -> None:
    early = hall.member(("channel", b"c"))
    hall.run(b"c", b"1")
    late = hall.member(("channel", b"c"))
    hall.run(b"c", b"2", seq=1)
    hall.fanout.unsubscribe("channel", b"c", early)
    hall.run(b"c", b"3", seq=2)
    hall.fanout.spill()
    assert early.lines() == ["channel c - 1-0 1", "channel c - 1-1 2"]
    assert late.lines() == ["channel c - 1-1 2", "channel c - 1-2 3"]


def test_a_new_pattern_matches_channels_that_were_seen_before(hall: Hall) -> None:
    hall.member(("pattern", b"a*"), ("pattern", b"*b"))
    for at in range(100):
        assert hall.run(b"a%d" % at, b"x") == 1
        assert hall.run(b"ab", b"x") == 2
    hall.member(("pattern", b"a?"))
    assert hall.run(b"ab", b"x") == 3


def test_nothing_is_remembered_of_channels_that_nobody_hears(hall: Hall) -> None:
    member = hall.member(("channel", b"c"))
    for at in range(1000):
        assert hall.run(b"%d" % at, b"x") == 0
    hall.fanout.unsubscribe("channel", b"c", member)
    assert hall.fanout.sizes() == {"channel": 0, "pattern": 0, "shard": 0, "bus": 0}
    assert not any(table for table in gc.get_referents(hall.fanout._globs) if isinstance(table, dict))


spaces = st.sampled_from(["channel", "pattern", "shard", "bus"])
names = st.sampled_from([b"a", b"b", b"ab", b"a*", b"*"])
events = st.one_of(
    st.tuples(st.just("toggle"), st.integers(0, 3), spaces, names),
    st.tuples(st.just("run"), st.sampled_from([b"a", b"b", b"ab"]), st.sampled_from([0, 1, 2]), st.integers(1, 3)),
)


@settings(max_examples=200, deadline=None)
@given(st.lists(events, max_size=30))
def test_everyone_gets_exactly_what_is_meant_for_them_in_order(plan: list[tuple[str, object, object, object]]) -> None:
    hall = Hall()
    members = [Member(hall, CountingEncoder("one" if at % 2 else "two")) for at in range(4)]
    held: list[dict[tuple[str, bytes], None]] = [{} for _ in members]
    expected: list[list[tuple[str, bytes, bytes]]] = [[] for _ in members]
    number = 0
    for what, *rest in plan:
        if what == "toggle":
            at, space, name = cast(tuple[int, str, bytes], tuple(rest))
            if (space, name) in held[at]:
                del held[at][space, name]
                hall.fanout.unsubscribe(space, name, members[at])
            else:
                held[at][space, name] = None
                hall.fanout.subscribe(space, name, members[at])
            continue
        channel, kind, count = cast(tuple[bytes, int, int], tuple(rest))
        payloads = [b"<%d>" % (number + at) for at in range(count)]
        number += count
        receivers = hall.run(channel, *payloads, kind=kind, seq=number)
        assert receivers == sum(_hears(space, name, channel, kind) for one in held for space, name in one)
        for at, one in enumerate(held):
            for space, name in one:
                if _hears(space, name, channel, kind):
                    expected[at] += [(space, channel, payload) for payload in payloads]
    hall.fanout.spill()
    for member, wanted in zip(members, expected, strict=True):
        got = [(space, channel.encode(), b"<" + payload.encode()) for line in member.lines()
               for space, channel, _, _, body in [line.split(" ")] for payload in body.split("<")[1:]]  # fmt: skip
        for channel in (b"a", b"b", b"ab"):
            for space in ("channel", "shard", "bus"):
                assert [x for x in got if x[:2] == (space, channel)] == [x for x in wanted if x[:2] == (space, channel)]
        assert sorted(got) == sorted(wanted)


def _hears(space: str, name: bytes, channel: bytes, kind: int) -> bool:
    if space == "pattern":
        return kind == Kind.PUBLISH and (name in (channel, b"*") or (name == b"a*" and channel.startswith(b"a")))
    kinds = {"channel": [Kind.PUBLISH], "shard": [Kind.SPUBLISH], "bus": [Kind.PUBLISH, Kind.SPUBLISH]}[space]
    return name == channel and kind in kinds


def test_what_patterns_take_of_a_turn_is_measured(hall: Hall) -> None:
    names = [b"*%d*" % number for number in range(10)]
    hall.member(*[("pattern", name) for name in names])
    hall.member(*[("pattern", b"[ab]" + b"?" * number + b"*") for number in range(2 * fanout_module.ASKED_PER_PUBLISH)])
    hall.run(b"c", b"x")
    assert hall.fanout.take_pattern_work() == 2
    hall.run(b"c", b"x", seq=1)
    assert hall.fanout.take_pattern_work() == 0
    for seq in range(2, 6):
        hall.run(b"0123456789", b"x", seq=seq)
    hall.fanout.spill()
    assert hall.fanout.take_pattern_work() >= len(names) // fanout_module.MATCHED_PER_PUBLISH


@pytest.mark.parametrize("part", ["*a", "*", "[^a]", "*[^b]", "?"])
def test_what_patterns_hold_is_counted(hall: Hall, part: str) -> None:
    tracemalloc.start()
    before = tracemalloc.get_traced_memory()[0]
    hall.member(*[("pattern", part.encode() * 200 + b"%d" % number) for number in range(20)])
    hall.run(b"c", b"x")
    held = tracemalloc.get_traced_memory()[0] - before
    tracemalloc.stop()
    assert held / 2 < hall.fanout.held_bytes


NAMES = st.sampled_from([b"a", b"b", b"c", b"d"])
SUBSCRIPTIONS = st.tuples(st.sampled_from(["channel"] * 6 + ["shard", "bus", "pattern"]), NAMES)
RUNS = st.tuples(NAMES, st.sampled_from([Kind.PUBLISH] * 4 + [*Kind]), st.integers(1, 3))


@pytest.mark.full
@settings(max_examples=300, deadline=None)
@given(st.lists(st.sets(SUBSCRIPTIONS), max_size=3), st.lists(st.lists(RUNS, min_size=1), max_size=3))
def test_the_runs_of_a_batch_are_delivered_as_if_each_came_alone(
    subscribed: list[set[tuple[str, bytes]]], batches: list[list[tuple[bytes, Kind, int]]]
) -> None:
    alone, together = Hall(), Hall()
    members = [(alone.member(*sorted(each)), together.member(*sorted(each))) for each in subscribed]
    for hall in (alone, together):
        hall.blocked.waiting.add("a reader", [b"a"], float("inf"), 0)
    for ms, batch in enumerate(batches, 1):
        builder, alone.ms = BatchBuilder(1), ms
        for at, (channel, kind, count) in enumerate(batch):
            builder.add_run(channel, kind, [b"%d" % (at % 10)] * count)
        runs = [(run, MessageId(ms, 1000 * at)) for at, run in enumerate(decode_batch(builder.finish(1)).ops)]
        for run, first in runs:
            alone.run(run.channel, *run.payloads(), kind=run.kind, seq=first.seq)
        together.fanout.on_runs(Runs(runs))

    def outcome(hall: Hall, side: int) -> object:
        hall.fanout.spill()
        lines = [line.split() for pair in members for line in [*pair[side].lines(), "end of one member 0"]]
        got = [(words[:3], payload) for words in lines for payload in words[4]]
        sums = hall.counters.delivered_messages, hall.fanout.traffic.busiest(1.0, 9)
        woken = hall.blocked.waiting.take_marked()
        return got, [words for words in lines if words[0] == "bus"], sums, woken, hall.fanout.first_out

    assert outcome(together, 1) == outcome(alone, 0)

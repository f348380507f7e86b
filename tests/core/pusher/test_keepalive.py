"""Slow WebSocket clients stay connected and dead ones leave on time, however much a proxy buffers for them."""

from __future__ import annotations

import pytest

from riverbus import limits
from riverbus.core.model.counters import WEB_SILENT
from riverbus.messages.pusher import Failure, Pong
from riverbus.messages.refusals import Cause
from riverbus.wire.event_stream import EventStreamEncoder
from riverbus.wire.pusher.encoder import PING_FRAME
from tests.core.fakes import FakeNode, FakeOutput
from tests.core.pusher import attending
from tests.core.pusher.browser import APP, Browser, edge_of, say

DEADLINE_S = limits.WEB_SILENT_S + limits.WEB_ANSWER_S
SPACING = limits.WEB_PING_SPACING_BYTES
TEXT = "x" * 1000


def first_frame_bytes(data: bytes | bytearray) -> int:
    head = {126: 4, 127: 10}.get(data[1], 2)
    return head + (data[1] if head == 2 else int.from_bytes(data[2:head]))


def frames_of(data: bytes | bytearray) -> list[bytes]:
    frames, data = [], bytearray(data)
    while data:
        frames.append(bytes(data[: first_frame_bytes(data)]))
        del data[: len(frames[-1])]
    return frames


class Proxied(attending.Page):
    """A member behind a proxy that buffers `capacity` bytes. It reads `rate` bytes a second, and answers all pings."""

    def __init__(self, node: FakeNode, pusher, rate: int, capacity: int, name: str = "") -> None:
        super().__init__(pusher, name=name)
        self.rate, self.capacity, self.credit, self.events = rate, capacity, 0, 0
        self.output.on_write = self._on_write
        self.session.greet({})
        node.settle()
        self.join("presence-room", "ann")
        node.settle()

    def _on_write(self) -> None:
        if len(self.output.data) > self.capacity and not self.session.is_blocked:
            self.session.on_blocked()

    def read_for_a_second(self) -> None:
        data = self.output.data
        self.credit = min(self.credit + self.rate, len(data))
        while data and (size := first_frame_bytes(data)) <= self.credit:
            frame = bytes(data[:size])
            del data[:size]
            self.credit -= size
            self.events += b'"said"' in frame
            if frame == PING_FRAME:
                self.session.handle([])
            elif b"pusher:ping" in frame:
                self.session.handle([Pong()])
        if self.session.is_blocked and len(data) < self.capacity:
            self.session.on_writable()
        if self.output.is_closed and len(data) <= self.capacity:
            self.session.on_closed()


def pass_second(node: FakeNode) -> None:
    node.advance(1.0)
    node.settle()


@pytest.mark.parametrize("name", ["", "resumes-by-name"])
@pytest.mark.parametrize("capacity", [100_000, 2_000_000, 10**9])
@pytest.mark.parametrize(("rate", "burst", "each_second"), [(12_000, 0, 50), (12_000, 3000, 0), (2000, 1000, 3)])
def test_a_slow_reader_stays_connected(make_node, name, capacity, rate, burst, each_second) -> None:
    node = make_node()
    page = Proxied(node, attending.edge_of(node), rate, capacity, name)
    for second in range(200):
        if count := each_second + (burst if second == 0 else 0):
            say(node, "presence-room", *[TEXT] * count)
        pass_second(node)
        page.read_for_a_second()
    assert page.session.ended_by is None
    assert page.events > 200 * rate / 1200


@pytest.mark.parametrize("name", ["", "resumes-by-name"])
@pytest.mark.parametrize("capacity", [100_000, 10**9])
@pytest.mark.parametrize("each_second", [0, 20])
def test_a_dead_member_leaves_on_time(make_node, name, capacity, each_second) -> None:
    node = make_node()
    pusher = attending.edge_of(node)
    page = Proxied(node, pusher, 0, capacity, name)
    watcher = attending.Page(pusher)
    watcher.join("presence-room", "bob")
    began, ended_after = node.now, None
    for second in range(1, int(DEADLINE_S + APP.grace_s) + 2):
        if each_second:
            say(node, "presence-room", *[TEXT] * each_second)
        watcher.output.data.clear()
        watcher.session.handle([])
        pass_second(node)
        page.read_for_a_second()
        if page.session.ended_by and ended_after is None:
            ended_after = second
        if b"member_removed" in watcher.output.data:
            break
    assert b"member_removed" in watcher.output.data, f"still a member after {node.now - began} s"
    assert (ended_after, page.session.ended_by[0]) == (DEADLINE_S, 4201)
    assert page.output.is_aborted
    assert node.registry.counters.dropped[WEB_SILENT] == 1


@pytest.mark.parametrize("departed", [0, 3000])
def test_the_deadline_does_not_depend_on_the_place_in_the_polling_order(make_node, departed) -> None:
    node = make_node()
    pusher = edge_of(node)
    pages = [Browser(pusher) for _ in range(50)]
    for second in range(1, DEADLINE_S + 1):
        assert not any(page.output.is_closed for page in pages)
        if second == DEADLINE_S - 20:
            for _ in range(departed):
                Browser(pusher).session.on_closed()
        pass_second(node)
    assert all(page.output.is_closed for page in pages)
    assert node.registry.counters.dropped[WEB_SILENT] == len(pages)


def test_an_answer_in_the_last_second_counts(make_node) -> None:
    node = make_node()
    page = Browser(edge_of(node))
    for second in range(1, DEADLINE_S + 20):
        pass_second(node)
        if second == DEADLINE_S - 1:
            page.say()
    assert not page.output.is_closed
    assert not page.output.is_aborted


@pytest.mark.parametrize("sizes", [[[1000]] * 400, [[10, 200, 9000] * 100], [[100], [3 * SPACING, 5], [70_000] * 5]])
def test_ping_frames_are_spaced_between_whole_events(make_node, sizes) -> None:
    node = make_node()
    pusher = edge_of(node)
    early, late = Browser(pusher), Browser(pusher)
    early.subscribe("news", "other")
    late.subscribe("news")
    say(node, "other", *[TEXT] * 50)
    for batch in sizes:
        say(node, "news", *["x" * size for size in batch])
        node.settle()
    for page in (early, late):
        assert page.session.taken_bytes == len(page.output.data)
        stretches = [[]]
        for frame in frames_of(page.output.data):
            stretches.append([]) if frame == PING_FRAME else stretches[-1].append(len(frame))
        assert all(sum(stretch) <= SPACING or len(stretch) == 1 for stretch in stretches)
        assert len(stretches) <= 2 + 2 * page.session.taken_bytes / SPACING
    assert [len(data) for _, data in late.take()] == [size for batch in sizes for size in batch]


def test_a_client_that_receives_little_gets_no_extra_pings(make_node) -> None:
    node = make_node()
    page = Browser(edge_of(node))
    page.subscribe("news")
    for _ in range(100):
        say(node, "news", TEXT)
        node.settle()
    assert (len(page.take()), page.ping_frames) == (100, 0)


def test_no_ping_frame_follows_a_close_frame(make_node) -> None:
    node = make_node()
    page = Browser(edge_of(node))
    page.subscribe("news")
    node.settle()
    page.session.fail(Failure(4200, Cause.NODE_STOPS()))
    say(node, "news", *[TEXT] * 300)
    node.settle()
    assert PING_FRAME not in frames_of(page.output.data)


def test_an_event_stream_gets_no_ping_frames(make_node) -> None:
    node = make_node()
    output, encoder = FakeOutput(), EventStreamEncoder("1")
    session = edge_of(node).open(output, (encoder, encoder), APP, "test", is_mute=True)
    session.send(b":\n\n" * SPACING)
    node.settle()
    assert output.data == b":\n\n" * SPACING

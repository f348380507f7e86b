"""Pages that resume by the name in their address: nothing is missing, and what comes again is of the last seconds."""

from __future__ import annotations

from typing import Any
from zlib import crc32

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from msgspec.structs import replace

from riverbus import limits
from riverbus.commands import WebClientLeft, WebClientOpen, WebClientsLost
from riverbus.core.ports.writes import submit_one
from riverbus.core.pusher.service import PusherService
from riverbus.messages import NotAccepted
from riverbus.messages.pusher import App, Pong, Quit
from tests.core.fakes import FakeNode, FakeOutput
from tests.core.pusher import attending
from tests.core.pusher.browser import APP, SUCCEEDED, Browser, say
from tests.core.state.shard import limit_table


class Named(Browser):
    """As pusher-js: it subscribes when it is greeted, and answers pings."""

    def __init__(self, pusher: PusherService, *channels: str, name: str = "x7k2", app: App = APP) -> None:
        self.channels = channels
        self.name = name
        super().__init__(pusher, app)

    def connect(self, pusher: PusherService) -> None:
        self.pusher, self.output = pusher, FakeOutput()
        self.session = pusher.open(self.output, self.encoders, self.app, "test", web_client=self.name)
        self.session.greet({})

    def read(self) -> list[dict[str, Any]]:
        messages = super().read()
        for message in messages:
            if message.get("event") == "pusher:connection_established":
                self.subscribe(*self.channels)
            elif message.get("event") == "pusher:ping":
                self.say(Pong())
        return messages

    def cut(self) -> None:
        """What it has not read is lost."""
        self.output.data.clear()
        self.session.on_closed()
        self.connect(self.pusher)


def let(node: FakeNode, *pages: Named, seconds: float = 0.0) -> None:
    for _ in range(max(int(seconds), 1)):
        for _ in range(3):
            node.settle()
            for page in pages:
                page.read()
        if seconds:
            node.advance(1.0)


@pytest.fixture
def node(make_node) -> FakeNode:
    return make_node(shards=1)


def heard(page: Named) -> list[str]:
    return [data for _, data in page.take()]


def test_a_page_that_was_cut_off_goes_on_after_what_it_had(node: FakeNode) -> None:
    page = Named(attending.edge_of(node), "news", "private-room")
    say(node, "news", "before it came")
    let(node, page)
    for number in range(30):
        say(node, "news", number)
        say(node, "private-room", number)
        let(node, page, seconds=1)
    assert len(heard(page)) == 60
    page.cut()
    say(node, "news", "missed")
    let(node, page)
    again = heard(page)
    assert "missed" in again
    assert 0 < len(again) <= 2 * (2 * limits.WEB_MARK_S + 2) + 1
    page.cut()
    let(node, page)
    assert "missed" in heard(page)


def test_a_page_in_a_quiet_cluster_is_asked_no_more_often_than_others(node: FakeNode) -> None:
    page = Named(attending.edge_of(node), "news")
    say(node, "news", 1)
    let(node, page, seconds=12)
    heard_at = set()
    for _ in range(10 * limits.WEB_SILENT_S):
        let(node, page, seconds=1)
        heard_at.add(page.session.heard_at)
    assert len(heard_at) <= 11
    page.cut()
    let(node, page)
    assert len(heard(page)) <= 1


def test_a_channel_that_the_page_did_not_have_begins_now(node: FakeNode) -> None:
    page = Named(attending.edge_of(node), "news")
    let(node, page, seconds=3)
    say(node, "news", 1)
    say(node, "other", 1)
    let(node, page)
    page.take()
    page.channels = ("news", "other")
    page.cut()
    let(node, page)
    assert heard(page) == ["1"]
    page.say(Quit("news"))
    page.subscribe("news")
    let(node, page)
    assert heard(page) == []


def test_two_channels_with_one_digest_both_resume(node: FakeNode) -> None:
    names = ("rnrsgud", "aspjwwk")
    assert len({crc32(APP.prefix + name.encode()) for name in names}) == 1
    page = Named(attending.edge_of(node), *names)
    let(node, page, seconds=8)
    page.cut()
    for name in names:
        say(node, name, name)
    let(node, page)
    assert sorted(heard(page)) == sorted(names)


def test_the_mark_stays_until_all_channels_are_back(node: FakeNode) -> None:
    page = Named(attending.edge_of(node), "news", "private-slow")
    let(node, page, seconds=8)
    page.channels = ("news",)
    page.cut()
    say(node, "private-slow", "missed")
    let(node, page, seconds=10)
    page.cut()
    let(node, page, seconds=10)
    page.subscribe("private-slow")
    let(node, page)
    assert heard(page) == ["missed"]


def test_an_event_spares_the_page_whose_socket_it_names_also_when_it_is_back(node: FakeNode) -> None:
    page = Named(attending.edge_of(node), "news")
    let(node, page, seconds=2)
    say(node, "news", "its own", socket=page.session.socket_id)
    page.cut()
    let(node, page)
    assert heard(page) == []


def test_an_earlier_connection_that_comes_late_does_not_keep_the_page_from_its_place(node: FakeNode) -> None:
    page = Named(attending.edge_of(node), "news")
    let(node, page, seconds=3)
    page.cut()
    say(node, "news", "missed")
    submit_one(node, 0, WebClientOpen(b"1:x7k2", b"9.9", 8, (2**50,)))
    let(node, page, seconds=2)
    assert heard(page) == ["missed"]


def test_a_page_holds_its_place_after_an_earlier_connection_has_come_late_and_left(node: FakeNode) -> None:
    page = Named(attending.edge_of(node), "news")
    let(node, page, seconds=3)
    page.cut()
    submit_one(node, 0, WebClientOpen(b"1:x7k2", b"9.9", 8, (2**50,)))
    submit_one(node, 0, WebClientLeft(b"1:x7k2", b"9.9"))
    let(node, page, seconds=2)
    socket = page.session.socket_id
    page.cut()
    let(node, page, seconds=2)
    assert socket in page.session.sockets


def test_pages_of_a_node_that_was_taken_for_dead_are_still_known(node: FakeNode) -> None:
    page = Named(attending.edge_of(node), "news")
    let(node, page, seconds=8)
    submit_one(node, 0, WebClientsLost(7, (b"1:x7k2", b"1:nobody")))
    let(node, page, seconds=3)
    pages = node.machines[0].keyspace.tables.web_clients
    assert (list(pages.held), list(pages.held[7]), pages.away) == ([7], [b"1:x7k2"], {})
    let(node, page, seconds=60)
    say(node, "news", "missed")
    page.cut()
    let(node, page)
    assert heard(page) == ["missed"]


def test_a_page_that_does_not_read_makes_no_other_page_get_more_again(node: FakeNode) -> None:
    """When their node dies, the slow one goes on where it stopped, and the other one some seconds before its end."""
    pusher = attending.edge_of(node)
    slow, quick = Named(pusher, "news", name="slow"), Named(pusher, "news", name="quick")
    let(node, slow, quick, seconds=8)
    slow.session.on_blocked()
    for number in range(60):
        say(node, "news", number)
        let(node, quick, seconds=1)
    submit_one(node, 0, WebClientsLost(7, (b"1:slow", b"1:quick")))
    node.settle()
    places, now_ms = node.machines[0].keyspace.tables.web_clients.offsets, node.machines[0].time_ms
    behind_s = [(now_ms - places[page].mark[0]) / 1000 for page in (b"1:quick", b"1:slow")]
    assert behind_s[0] <= 2 * limits.WEB_MARK_S + 2
    assert behind_s[1] >= 60


def test_a_slow_page_that_keeps_up_again_is_as_any_other(node: FakeNode) -> None:
    page = Named(attending.edge_of(node), "news")
    let(node, page, seconds=8)
    page.session.on_blocked()
    for number in range(40):
        say(node, "news", number)
        let(node, page, seconds=1)
    pages = node.machines[0].keyspace.tables.web_clients
    assert list(pages.away) == [b"1:x7k2"]
    page.session.on_writable()
    for number in range(40, 60):
        say(node, "news", number)
        let(node, page, seconds=1)
    assert heard(page) == [f"{number}" for number in range(60)]
    assert (list(pages.held), list(pages.held[7]), pages.away) == ([7], [b"1:x7k2"], {})
    page.cut()
    let(node, page)
    assert 0 < len(heard(page)) <= 2 * limits.WEB_MARK_S + 2


@pytest.mark.parametrize("before", ["nothing", "lost", "lagging"])
def test_the_last_checkpoint_is_retried_and_replaces_earlier_ones_that_failed(node: FakeNode, before: str) -> None:
    pusher = attending.edge_of(node)
    page = Named(pusher, "news")
    let(node, page, seconds=8)
    if before == "lost":
        submit_one(node, 0, WebClientsLost(7, (b"1:x7k2",)))
        node.settle()
    elif before == "lagging":
        page.session.on_blocked()
    node.refusal = NotAccepted("no majority")
    let(node, page, seconds=25)
    page.session.on_closed()
    let(node, seconds=3)
    assert not pusher.returns.is_settled
    node.refusal = None
    let(node, seconds=3)
    assert pusher.returns.is_settled
    place = node.machines[0].keyspace.tables.web_clients.offsets[b"1:x7k2"]
    assert (place.origin, place.mark, len(place.digests)) == (0, page.session.mark, 1)


def test_a_page_is_greeted_when_the_log_knows_it_and_else_sent_elsewhere(node: FakeNode) -> None:
    pusher = attending.edge_of(node)
    node.refusal = NotAccepted("no majority")
    page = Named(pusher, "news")
    node.advance(1.0)
    assert page.read() == []
    for _ in range(30):
        node.advance(0.2)
    assert [message.get("close") for message in page.read()][-1] == 4100


def test_pages_that_come_together_with_one_name_are_all_greeted(node: FakeNode) -> None:
    pusher = attending.edge_of(node)
    pages = [Named(pusher, "news") for _ in range(3)]
    for _ in range(3):
        node.advance(1.0)
        node.settle()
    assert [page.read()[0]["event"] for page in pages] == ["pusher:connection_established"] * 3


def test_the_log_has_nothing_of_a_client_without_a_name(node: FakeNode) -> None:
    pusher = attending.edge_of(node)
    index = node.machines[0].applied_index
    ordinary = Browser(pusher)
    ordinary.subscribe("news")
    node.end_turn()
    assert [message["event"] for message in ordinary.read()] == [SUCCEEDED]
    assert (node.machines[0].applied_index, node.queues) == (index, [[]])


STEPS = st.lists(
    st.sampled_from(["say", "say", "turn", "turn", "read", "read", "second", "cut", "block", "drain"]), max_size=80
)


@settings(max_examples=300, deadline=None)
@given(STEPS)
@pytest.mark.full
def test_a_page_that_resumes_by_its_name_misses_nothing(steps: list[str]) -> None:
    node = FakeNode(shards=1)
    page = Named(attending.edge_of(node), "news")
    let(node, page)
    count = 0
    for step in [*steps, "cut"]:
        if step == "say":
            say(node, "news", count)
            count += 1
        elif step == "turn":
            node.commit()
            node.end_turn()
        elif step == "read":
            page.read()
        elif step == "second":
            node.advance(1.0)
        elif step == "cut":
            page.cut()
        elif step == "block":
            page.session.on_blocked()
        elif page.session.is_blocked:
            page.session.on_writable()
    let(node, page)
    known = -1
    for number in map(int, heard(page)):
        assert number <= known + 1, f"{known + 1} is missing"
        known = max(known, number)
    assert known == count - 1


def test_the_log_keeps_no_ever_longer_list_of_a_page_that_always_comes_back_with_other_channels(
    node: FakeNode,
) -> None:
    app = replace(APP, channels_max=2)
    page = Named(attending.edge_of(node, app), "news", app=app)
    for number in range(10):
        let(node, page)
        page.channels = (f"other-{number}",)
        node.advance(0.2)  # faster reconnects would be delayed
        page.cut()
    let(node, page)
    [place] = node.machines[0].keyspace.tables.web_clients.offsets.values()
    assert len(place.digests or ()) <= 4
    say(node, "news", "missed")
    let(node, page)
    page.subscribe("news")
    let(node, page)
    assert heard(page) == ["missed"]


@pytest.mark.parametrize("name", ["", "x7k2"])
def test_a_client_that_answers_only_ping_frames_stays_on_a_busy_channel(node, name) -> None:
    client = Named(attending.edge_of(node), "news", name=name)
    let(node, client)
    for number in range(300):
        say(node, "news", number)
        node.settle()
        node.advance(1.0)
        client.ping_frames = 0
        Browser.read(client)
        if client.ping_frames:
            client.say()  # a pong frame has no message
    assert not client.output.is_closed
    assert len(client.heard) == 300
    assert not name or len(client.session.asked) <= 4


def test_a_client_for_whose_name_there_is_no_room_is_told(node: FakeNode, monkeypatch: pytest.MonkeyPatch) -> None:
    limit_table(monkeypatch, "WEB_OFFSETS", 1)
    pusher = attending.edge_of(node)
    codes = []
    for name in ("first", "second"):
        page = attending.Page(pusher, name=name)
        page.session.greet({})
        node.settle()
        codes.append([data["code"] for event, data in page.take() if event == "pusher:error"])
    assert codes == [[], [4302]]

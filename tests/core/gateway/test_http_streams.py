"""Streams over HTTP at a gateway: it answers as a node does, and asks its home little."""

import msgspec
import pytest

from riverbus import limits
from riverbus.commands import StreamVerdict, StreamWrite, stream_entry
from riverbus.core.feeds.feed import Feed
from riverbus.core.ports.queries import ReadStream
from riverbus.core.streams.reading import StreamRead
from riverbus.core.streams.writing import Writes
from riverbus.messages import MessageId, Overloaded, feed
from riverbus.messages.http_streams import JSON, NOW, OLDEST, AtEntry, Last
from riverbus.wire.streams.pages import PageEncoder, body_of
from tests.core.fakes import FakeOutput
from tests.core.gateway.rig import Home
from tests.core.gateway.test_writes import proxies
from tests.core.pusher.browser import APP

CHANGES = {
    "entries": ["XADD s 2-1 data 2", "XADD s 2-2 data 3"],
    "trimmed up to the reader": ["XADD s MAXLEN 1 2-1 data 2"],
    "trimmed beyond it": ["XADD s 2-1 data 2", "XADD s MAXLEN 1 2-2 data 3"],
    "xtrim": ["XADD s 2-1 data 2", "XTRIM s MAXLEN 0"],
    "xdel": ["XADD s 2-1 data 2", "XADD s 2-2 data 3", "XDEL s 2-1"],
    "closed": ["BUS.CLOSE s"],
    "closed with the last entry": ["XADD s 2-1 data 2", "BUS.CLOSE s"],
    "deleted": ["XADD s 2-1 data 2", "DEL s"],
    "made anew": ["DEL s", "XADD s 1-1 data 2", "XADD s 2-1 data 3"],
    "another type": ["SET s x"],
    "renamed away": ["RENAME s {s}2"],
    "renamed here": ["XADD {s}2 3-1 data 2", "RENAME {s}2 s"],
    "flushed": ["XADD s 2-1 data 2", "FLUSHALL"],
    "erased": ["XADD s 2-1 data 2", "BUS.ERASE s"],
    "expired": ["XADD s 2-1 data 2", "PEXPIRE s 0"],
    "published": ["PUBLISH s 2"],
}
FIRST = MessageId(1, 1)


class Get:
    """A request. `got` has its status or error, or its messages and then "end"; `output` has its events."""

    has_left = False

    def __init__(self, core, after=FIRST, live="", key=b"s", app=APP):
        self.got, self.output, self.page = [], FakeOutput(), None
        read = StreamRead(app, key, after)
        core.streams.follow(read, self, live == "sse") if live else core.streams.read(read, self)

    def is_waiting(self):
        return not self.has_left

    def answer(self, page, shared):
        self.page = page
        if page.status != "found":
            self.got.append(page.status)
        else:
            self.got += msgspec.json.decode(body_of(page)) + ["end"] * page.facts.is_closed

    def fail(self, error):
        self.got.append(error)

    def open_events(self, page):
        return self.output, PageEncoder("streams")

    def on_session(self, session): ...

    @property
    def events(self):
        lines = [line[5:] for line in bytes(self.output.data).splitlines() if line.startswith(b"data:")]
        events = [msgspec.json.decode(line) for line in lines]
        return [it for each in events for it in (each if type(each) is list else ["end"] * ("streamClosed" in each))]


@pytest.fixture
def writer(home):
    client = home.connect()
    client.do("XADD s 1-1 data 1")
    return client


@pytest.fixture
def asked(monkeypatch):
    """The types of the requests about streams that reach a home."""
    kinds, on_rare = [], Feed._on_rare

    def noting(self, record):
        if isinstance(record, feed.ReadPage | feed.ReadTails):
            kinds.append(type(record))
        on_rare(self, record)

    monkeypatch.setattr(Feed, "_on_rare", noting)
    return kinds


def write(core, command):
    outcomes = []
    writes = Writes(core.registry, lambda _, some: outcomes.extend(some))
    writes.add(command, None)
    writes.submit()
    return outcomes


def story(has_gateway, changes):
    home = Home()
    writer, core = home.connect(), home.add_gateway().gateway if has_gateway else home.engine
    writer.do("XADD s 1-1 data 1")
    gets = [Get(core, live=live) for live in ("long-poll", "sse")]
    gets += [Get(core, Last(0), "long-poll"), Get(core, Last(1), "sse"), Get(core, AtEntry(FIRST, True), "sse")]
    home.settle()
    writer.do("MULTI", *changes, "EXEC")
    gets += [Get(core, start) for start in (Last(1), AtEntry(FIRST, True), AtEntry(FIRST, False))]
    gets += [Get(core, after) for after in (FIRST, OLDEST, NOW, MessageId(1, 2), MessageId(2, 1), MessageId(9, 0))]
    home.settle()
    return [(each.got, each.events, each.output.is_closed) for each in gets]


@pytest.mark.parametrize("changes", CHANGES.values(), ids=CHANGES)
@pytest.mark.usefixtures("shared_streams")
def test_readers_see_what_they_would_at_a_node(changes):
    seen = story(True, changes)
    assert seen == story(False, changes)
    assert seen[0][0]


def test_bus_read_gives_what_it_does_at_a_node(linked, writer):
    reply = linked.connect().do("BUS.READ s LAST 1")
    assert reply == writer.do("BUS.READ s")
    assert b"entries" in reply


def test_the_last_offset_of_a_former_stream_is_gone(home, linked):
    writer = home.connect()
    former = MessageId(*map(int, writer.do("XADD s * data 1").split(b"-")))
    Get(linked.gateway, former, "sse")
    home.settle()
    writer.do("DEL s")
    writer.do("XADD s * data 2")
    Get(linked.gateway, OLDEST, "sse")
    home.settle()
    get = Get(linked.gateway, former)
    home.settle()
    assert get.got == ["gone"]


def test_a_thousand_readers_share_their_requests(home, linked, writer, asked):
    def crowd(after, live):
        gets = [Get(linked.gateway, after, live) for _ in range(1000)]
        home.settle()
        return gets

    streams, polls = crowd(OLDEST, "sse"), crowd(FIRST, "long-poll")
    assert asked == [feed.ReadTails, feed.ReadPage, feed.ReadTails]
    writer.do("XADD s 2-1 data 2")
    assert all(each.got == [2] for each in polls)
    polls = crowd(MessageId(2, 1), "long-poll")
    assert asked[3:] == [feed.ReadTails]
    writer.do("MULTI", "XADD s 2-2 data 3", "BUS.CLOSE s", "EXEC")
    assert all(each.got == [3, "end"] for each in polls)
    assert all(each.events == [1, 2, 3, "end"] for each in streams)
    assert len(asked) < 40  # a read-index request and a page for each turn that wakes readers
    assert proxies(home) == 0


def test_only_so_many_pages_are_asked_for_at_a_time(home, linked, writer, asked, monkeypatch):
    monkeypatch.setattr(limits, "GATEWAY_FETCHES_MAX", 2)
    writer.do(*[f"XADD s{number} 1-1 data {number}" for number in range(7)])
    gets = [Get(linked.gateway, OLDEST, key=b"s%d" % number) for number in range(7)]
    while feed.ReadPage not in asked:
        linked.turn()
        home.end_turn()
    assert asked.count(feed.ReadPage) == 2
    home.settle()
    assert [each.got for each in gets] == [[number] for number in range(7)]
    assert not home.engine.feeds.tails.names


def test_a_read_waits_for_a_feed_that_lags(home, linked, writer):
    Get(linked.gateway, live="sse")
    home.settle()
    linked.down.is_stalled = True
    writer.do("XADD s 2-1 data 2")
    get = Get(linked.gateway)
    home.advance(2 * limits.GATEWAY_ANSWER_S)
    assert get.got == []
    linked.down.is_stalled = False
    home.settle()
    assert get.got == [2]


def test_a_change_right_behind_the_first_page_wakes_its_reader(home, linked, writer, asked):
    get = Get(linked.gateway, live="long-poll")
    while feed.ReadPage not in asked:
        linked.turn()
        home.end_turn()
    linked.down.is_stalled = True
    writer.do("BUS.CLOSE s")
    linked.down.is_stalled = False
    home.settle()
    assert get.got == ["end"]


def test_a_new_expiry_is_fed_and_a_stream_whose_time_is_over_is_not_read(home, linked, writer, asked):
    Get(linked.gateway, live="sse")
    home.settle()
    writer.do("PEXPIRE s 20")
    early = Get(linked.gateway, NOW)
    home.settle()
    assert (early.page.facts.expire_ms, asked.count(feed.ReadPage)) == (writer.do("PEXPIRETIME s"), 1)
    home.now += 0.03
    late = Get(linked.gateway, NOW)
    home.settle()
    assert late.got == ["absent"]


@pytest.mark.parametrize("missed", [[], ["XADD s 2-1 data 2"], ["XADD s 2-1 data 2", "BUS.CLOSE s"]])
def test_a_reader_outlives_its_home(home, linked, writer, missed):
    before = Get(linked.gateway, live="sse")
    home.settle()
    linked.cut()
    meanwhile = Get(linked.gateway, live="sse")
    writer.do(*missed)
    linked.link()
    home.advance(0.3)
    writer.do("XADD s 2-1 data 2", "BUS.CLOSE s")
    assert before.events == meanwhile.events == [2, "end"]


@pytest.mark.parametrize("is_applied", [True, False])
def test_a_write_outlives_its_home_and_has_one_effect(home, linked, writer, is_applied):
    (linked.down if is_applied else linked.up).is_stalled = True
    outcomes = write(linked.gateway, StreamWrite(b"s", "append", (stream_entry(b"2"),), JSON))
    home.settle()
    linked.cut()
    linked.link()
    home.advance(0.3)
    [written] = outcomes
    assert written.verdict is StreamVerdict.DONE
    assert writer.do("XRANGE s (1-1 +") == [[written.tail.to_bytes(), [b"data", b"2"]]]


def test_without_a_home_a_read_fails_after_the_wait(home, linked, writer):
    linked.cut()
    get = Get(linked.gateway)
    home.advance(limits.FAILOVER_WAIT_S + 0.3)
    assert [str(each) for each in get.got] == ["CLUSTERDOWN this gateway has no reachable upstream node; retry is safe"]


def test_followed_streams_are_bounded_and_forgotten(home, linked, writer, monkeypatch):
    monkeypatch.setattr(limits, "GATEWAY_TAIL_NAMES_BYTES", 1)
    writer.do("XADD t 1-1 data 1")
    Get(linked.gateway, live="long-poll")
    home.settle()
    ordinary, refusals = Get(linked.gateway, OLDEST, key=b"t"), []
    linked.gateway.pages.read(ReadStream(b"t", OLDEST), True, refusals.append)
    writer.do("BUS.CLOSE s")
    assert (ordinary.got, list(map(type, refusals))) == ([1], [Overloaded])
    home.advance(2 * limits.GATEWAY_LEASE_S + 0.5)
    watched = home.engine.feeds.tails
    assert (linked.registry.tails.by_name, watched.names, watched.paged) == ({}, {}, set())

"""Clients that resume after the bus's data was rolled back to an earlier copy, or with IDs that only seem lost."""

import json

import pytest

from riverbus.core.model.rules import ChannelRule, Rules
from riverbus.messages import SEQ_MAX, MessageId, NotAccepted
from riverbus.messages.history_pages import HistoryQuery
from riverbus.wire.pusher import reading
from tests.core.pusher.browser import SUCCEEDED, Browser
from tests.core.pusher.test_listeners import Bus, Source

everywhere = pytest.mark.parametrize("is_edge", [False, True])


def twins(shards=1, rules=None):
    """Returns two buses with the same history: the original, and the copy that replaces it."""
    old, new = Bus(rules, shards), Bus(rules, shards)
    for bus in (old, new):
        bus.say("a kept", "b kept")
    assert old.ids("a") == new.ids("a")
    return old, new


def take_over(old, new, is_edge=False):
    new.home.now = old.home.now + 1
    return new.home.add_gateway().pusher if is_edge else new.pusher


def resume(source, bus, pusher):
    source.leave()
    source.connect(pusher)
    bus.home.settle()
    return source.read()


def gaps_in(events):
    return sorted(name for name, _ in events if name.endswith("gap"))


def subscribe(bus, pusher, channel, since, issued):
    """Subscribes as resume.js does, and returns the page."""
    page, data = Browser(pusher), {"channel": channel, "since": str(since), "issued": issued}
    page.say(reading.read(json.dumps({"event": "pusher:subscribe", "data": data}).encode()))
    bus.home.settle()
    return page


def held_read_indexes(monkeypatch, bus):
    """Returns the callbacks of the read indexes that are asked for from now on. Only the test completes them."""
    asked = []
    monkeypatch.setattr(bus.home.engine, "await_strict_read_index", lambda _, done: done(None))
    monkeypatch.setattr(bus.home.engine, "await_read_index", lambda _, done: asked.append(done))
    return asked


def names_of(page):
    return [each["event"] for each in page.read() if "channel" in each]


@everywhere
@pytest.mark.parametrize("has_new", [False, True])
@pytest.mark.parametrize("channel", ["a", "absent"])
def test_a_websocket_gets_a_gap_before_the_new_events(channel, has_new, is_edge):
    old, new = twins()
    old.say(f"{channel} lost")
    pusher = take_over(old, new, is_edge)
    if has_new:
        new.say(f"{channel} new")
    page = subscribe(new, pusher, channel, old.ids(channel)["lost"], True)
    new.say(f"{channel} live")
    assert names_of(page) == [SUCCEEDED, "pusher:gap", *["message"] * (1 + has_new)]


@everywhere
@pytest.mark.parametrize("has_new", [False, True])
@pytest.mark.parametrize("story", ["received", "then quiet", "came later", "resumed", "from history"])
@pytest.mark.parametrize(("channels", "shards"), [("a", 1), ("absent", 1), ("a,b", 1), ("absent,b", 1), ("a,b,c", 4)])
def test_an_event_stream_gets_a_gap_in_the_lost_events_shard(channels, shards, story, has_new, is_edge):
    old, new = twins(shards)
    first = channels.split(",")[0]
    if story in ("came later", "from history"):
        old.say(f"{first} lost")
        old.say("other 1")
        source = old.listen(channels, "-1" if story == "from history" else None)
    else:
        source = old.listen(channels)
        old.say(f"{first} lost")
    if story in ("then quiet", "resumed"):
        old.say(*[f"other{number} 1" for number in range(12)])
        old.home.advance(2.0)
    if story == "resumed":
        assert gaps_in(resume(source, old, old.pusher)) == []
    pusher = take_over(old, new, is_edge)
    new.say(*[f"other{number} 2" for number in range(12)], *[f"{first} new"] * has_new)

    events = resume(source, new, pusher)
    shard_of = new.home.engine.shard_of
    near = [name for name in channels.split(",") if shard_of(f"1:{name}".encode()) == shard_of(f"1:{first}".encode())]
    assert [name for name in gaps_in(events) if name != "gap"] == [f"{name}:gap" for name in near if "," in channels]
    assert events[0][0].endswith("gap")
    assert [data for name, data in events if name.endswith("message")] == ["new"] * has_new
    new.say(f"{first} live")
    assert [data for _, data in source.read()] == ["live"]
    assert resume(source, new, pusher) == []


@pytest.mark.parametrize("channels", ["a", "a,b"])
@pytest.mark.parametrize("blocks", range(9))
def test_a_gap_is_not_lost_with_its_connection(channels, blocks):
    old, new = twins()
    source = old.listen(channels)
    old.say("a lost")
    source.leave()
    source.connect(take_over(old, new))
    new.home.settle()
    source.output.data[:] = b"".join(each + b"\n\n" for each in source.output.data.split(b"\n\n")[:-1][:blocks])
    events = source.read() + resume(source, new, new.pusher)
    assert ({"gap"} if channels == "a" else {"a:gap", "b:gap"}) <= set(gaps_in(events))


@pytest.mark.parametrize("has_new", [False, True])
@pytest.mark.parametrize("new_entries", [0, 1, 9])
@pytest.mark.parametrize("is_lost", [False, True])
def test_the_clients_of_an_edge_that_outlives_the_rollback_get_a_gap(is_lost, new_entries, has_new):
    old, new = twins()
    edge = old.home.add_gateway()
    source, client = Source(edge.pusher, "a,b"), edge.connect(3)
    client.do("BUS.SUBSCRIBE 1:a")
    old.say("a lost" if is_lost else "other lost")
    old.home.advance(1.0)
    source.read(), client.do()
    edge.cut()
    take_over(old, new)
    for event in ["other new"] * new_entries + ["a new"] * has_new:
        new.say(event)
    edge.home = client.home = new.home
    new.home.gateways.append(edge)
    edge.link()
    new.home.advance(5.0)
    new.say("a live")
    events = source.read()
    assert gaps_in(events) == ["a:gap", "b:gap"] * is_lost
    assert [data for name, data in events if name == "a:message"] == ["new"] * has_new + ["live"]
    assert (b"bus.gap" in client.output.data) == is_lost
    assert resume(source, new, edge.pusher) == []


@everywhere
@pytest.mark.parametrize("has_new", [False, True])
def test_the_history_page_after_a_lost_event_is_truncated(has_new, is_edge):
    old, new = twins()
    old.say("a lost")
    registry = take_over(old, new, is_edge).registry
    if has_new:
        new.say("a new")
    pages = []
    for cursor in (*old.ids("a").values(), MessageId(old.ids("a")["lost"].ms, SEQ_MAX)):
        registry.reads.run(registry.backend.history.page(b"1:a", HistoryQuery(9, False, cursor)), pages.append, print)
        new.home.settle()
    assert [page.has_gap for page in pages] == [True, False, False]


@everywhere
@pytest.mark.parametrize("channels", ["a", "a,b"])
@pytest.mark.parametrize("form", ["{}", "{}-0", "{}-999"])
@pytest.mark.parametrize("ahead_ms", [-1, 0, 5000])
def test_a_time_that_a_program_made_up_causes_no_gap_even_after_a_reconnect(channels, form, ahead_ms, is_edge):
    bus = Bus()
    pusher = bus.home.add_gateway().pusher if is_edge else bus.pusher
    bus.say("a old")
    bus.say("other 1", pause_s=0.01)
    since = form.format(bus.ids("other")["1"].ms + ahead_ms)
    source = Source(pusher, channels, since)
    bus.home.settle()
    assert source.read() + resume(source, bus, pusher) + resume(source, bus, pusher) == []
    assert names_of(subscribe(bus, pusher, "a", since, False)) == [SUCCEEDED]


@everywhere
@pytest.mark.parametrize("channels", ["a", "a,b"])
@pytest.mark.parametrize("removal", ["XDEL 1:a {}", "XTRIM 1:a MAXLEN 1", "by the rule", "none"])
@pytest.mark.usefixtures("shared_streams")
def test_a_last_event_that_was_removed_causes_no_gap(channels, removal, is_edge):
    bus = Bus(Rules(default=ChannelRule(count=1)) if removal == "by the rule" else None)
    pusher = bus.home.add_gateway().pusher if is_edge else bus.pusher
    if removal.startswith("X"):
        bus.client.do("XGROUP CREATE 1:a group $ MKSTREAM")
    bus.say("a older")
    source = bus.listen(channels)
    bus.say("a last")
    source.leave()
    last = bus.ids("a")["last"]
    bus.say("a missed")
    if removal.startswith("X"):
        assert bus.client.do(removal.format(last)) in (1, 2)
    assert ("last" in bus.ids("a")) == (removal == "none")
    assert [data for _, data in resume(source, bus, pusher)] == ["missed"]


@pytest.mark.parametrize("has_lagged", [False, True])
def test_an_unknown_id_is_judged_only_after_a_read_index(monkeypatch, has_lagged):
    old, new = twins()
    old.say("a next")
    asked = held_read_indexes(monkeypatch, new)
    page = subscribe(new, new.pusher, "a", old.ids("a")["next"], True)
    asked.pop()(NotAccepted("no leader"))
    new.home.advance(1.0)
    assert names_of(page) == []
    if has_lagged:
        monkeypatch.setattr(new.home.engine.local, "machines", old.home.engine.local.machines)
    asked.pop()(None)
    new.home.end_turn()
    assert names_of(page) == [SUCCEEDED] + ["pusher:gap"] * (not has_lagged)


def test_an_ordinary_resume_needs_no_read_index(monkeypatch):
    bus = Bus()
    bus.say("a last")
    bus.say("a missed")
    held_read_indexes(monkeypatch, bus)
    assert names_of(subscribe(bus, bus.pusher, "a", bus.ids("a")["last"], True)) == [SUCCEEDED, "message"]

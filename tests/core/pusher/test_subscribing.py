"""What a page gets first, and that one which resumes gets each event once, whatever happens to its connections."""

from __future__ import annotations

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from riverbus import limits
from riverbus.commands import MarkRestore
from riverbus.core.model.rules import ChannelRule, Rules
from riverbus.core.ports.writes import submit_one
from riverbus.messages import MessageId
from riverbus.messages.pusher import Join, Quit
from tests.core.fakes import FakeNode
from tests.core.pusher.browser import SUCCEEDED, Browser, edge_of, say


def told(browser: Browser) -> list[str]:
    return [message["event"] for message in browser.read()]


def test_a_page_gets_what_is_published_from_then_on_without_ids(make_node) -> None:
    node = make_node()
    page = Browser(edge_of(node))
    say(node, "news", "old")
    node.settle()
    page.subscribe("news")
    say(node, "news", "new", {"a": 1})
    node.settle()
    assert page.read() == [
        {"event": SUCCEEDED, "data": "{}", "channel": "news"},
        {"event": "said", "data": "new", "channel": "news"},
        {"event": "said", "data": '{"a":1}', "channel": "news"},
    ]
    page.subscribe("news")
    say(node, "news", "once")
    node.settle()
    assert told(page) == [SUCCEEDED, "said"]
    page.say(Quit("news"))
    say(node, "news", "late")
    node.settle()
    assert told(page) == []


@pytest.mark.parametrize(("since", "count"), [("-2", 2), ("-50", 3), ("now", 0), (None, 0)])
def test_a_subscription_may_begin_with_the_newest_events(make_node, since: str | None, count: int) -> None:
    node = make_node()
    page = Browser(edge_of(node))
    say(node, "news", 1, 2, 3)
    node.settle()
    page.subscribe("news", since=None if since is None else 0 if since == "now" else int(since[1:]))
    say(node, "news", 4)
    node.settle()
    assert page.take() == [("said", str(number)) for number in range(4 - count, 5)]


def test_a_cache_channel_begins_with_its_newest_event_or_says_that_there_is_none(make_node) -> None:
    node = make_node()
    pusher = edge_of(node)
    page = Browser(pusher)
    page.subscribe("cache-price", "private-cache-price")
    node.settle()
    assert told(page) == [SUCCEEDED, "pusher:cache_miss"] * 2
    say(node, "cache-price", 1, 2)
    node.settle()
    late = Browser(pusher)
    late.subscribe("cache-price")
    node.settle()
    assert [message["data"] for message in late.read()] == ["{}", "2"]
    resuming = Browser(pusher)
    resuming.subscribe("cache-price", "cache-none", since=0)
    node.settle()
    assert resuming.heard == []
    assert sorted(told(resuming)) == [*["pusher:cache_miss"], SUCCEEDED, SUCCEEDED, "said"]


def test_a_page_that_comes_back_to_a_cache_channel_gets_also_the_event_that_it_was_spared(make_node) -> None:
    node = make_node()
    page = Browser(edge_of(node))
    page.subscribe("cache-doc")
    say(node, "cache-doc", "first")
    say(node, "cache-doc", "its own", socket=page.session.socket_id)
    node.settle()
    assert page.take() == [("said", "first")]
    page.say(Quit("cache-doc"))
    page.subscribe("cache-doc")
    say(node, "cache-doc", "next")
    node.settle()
    assert page.take() == [("said", "its own"), ("said", "next")]


def test_a_connection_that_ends_before_what_was_missed_has_arrived_loses_nothing(make_node) -> None:
    node = make_node()
    pusher = edge_of(node)
    page = Browser(pusher)
    page.subscribe("news", since=0)
    node.settle()
    page.read()
    page.session.on_closed()
    say(node, "news", 1, 2)
    node.settle()
    page.connect(pusher)
    page.subscribe("news", since=_place(page))
    node.registry.flush()  # the answer is written, and not yet the history
    assert told(page) == [SUCCEEDED]
    page.session.on_closed()
    page.connect(pusher)
    page.subscribe("news", since=_place(page))
    node.settle()
    assert page.take() == [("said", "1"), ("said", "2")]


def test_what_a_page_had_from_a_node_that_is_ahead_does_not_come_again(make_node) -> None:
    node = make_node()
    page = Browser(edge_of(node))
    say(node, "news", 1)
    node.settle()
    (known,) = node.machine(b"1:news").range(b"1:news", MessageId(0, 0), MessageId(2**63, 0))
    page.subscribe("news", since=known.id.plus(2))
    say(node, "news", 2, 3)  # in the same millisecond
    node.settle()
    assert page.take() == []
    node.now += 1
    say(node, "news", 4)
    node.settle()
    assert page.take() == [("said", "4")]


def test_a_gap_is_told_once_with_the_place_behind_it(make_node) -> None:
    node = make_node(Rules((), ChannelRule(count=2)))
    pusher = edge_of(node)
    page = Browser(pusher)
    page.subscribe("news", since=0)
    say(node, "news", 0)
    node.settle()
    page.read()
    page.session.on_closed()
    for number in range(1, 6):
        node.now += 1
        say(node, "news", number)
        node.settle()
    page.connect(pusher)
    page.subscribe("news", since=_place(page))
    node.settle()
    answer, gap, *events = page.read()
    assert (answer["event"], gap["event"]) == (SUCCEEDED, "pusher:gap")
    assert gap["id"] in gap["data"]
    assert [event["data"] for event in events] == ["4", "5"]


def restore(node) -> None:
    """Makes the node's state that of a backup, which has just been restored."""
    node.now += 1
    for machine in node.machines:
        machine.store.restore_gaps.due_since = machine.time_ms
    for shard in range(len(node.machines)):
        submit_one(node, shard, MarkRestore())
    node.settle()


def test_a_browser_that_has_the_last_event_of_a_backup_gets_the_gap_of_its_restore(make_node) -> None:
    node = make_node()
    browser = Browser(edge_of(node))
    browser.subscribe("news", since=0)
    say(node, "news", "saved")
    node.settle()
    browser.read()
    restore(node)
    for expected in ([SUCCEEDED, "pusher:gap"], [SUCCEEDED]):
        browser.session.on_closed()
        browser.connect(browser.pusher)
        browser.subscribe("news", since=_place(browser))
        node.settle()
        assert told(browser) == expected


def test_a_browser_that_first_came_after_a_restore_resumes_without_a_gap(make_node) -> None:
    node = make_node()
    say(node, "news", "saved")
    node.settle()
    restore(node)
    browser = Browser(edge_of(node))
    browser.subscribe("news", since=0)
    node.settle()
    assert told(browser) == [SUCCEEDED]
    browser.session.on_closed()
    say(node, "news", "missed")
    node.settle()
    browser.connect(browser.pusher)
    browser.subscribe("news", since=_place(browser))
    node.settle()
    assert told(browser) == [SUCCEEDED, "said"]


def test_an_event_spares_a_page_whose_socket_it_names_also_after_a_reconnect_and_in_history(make_node) -> None:
    node = make_node()
    pusher = edge_of(node)
    ann, bob = Browser(pusher), Browser(pusher)
    former = ann.session.socket_id
    ann.subscribe("news", since=0)
    bob.subscribe("news", since=0)
    say(node, "news", "of ann", socket=former)
    say(node, "news", "of the backend")
    node.settle()
    assert ann.take() == [("said", "of the backend")]
    assert bob.take() == [("said", "of ann"), ("said", "of the backend")]
    ann.connect(pusher)
    ann.subscribe("news", since=50, was=(former,))
    say(node, "news", "of ann, late", socket=former)
    node.settle()
    assert ann.take() == [("said", "of the backend")]


@pytest.mark.parametrize("name", ["private-room", "presence-room", "private-encrypted-room", "private-cache-room"])
def test_a_page_without_the_signature_hears_nothing(make_node, name: str) -> None:
    node = make_node()
    page = Browser(edge_of(node))
    other = Browser(page.pusher)
    for auth in ("", "key:", page.auth("private-other"), other.auth(name), page.auth(name).replace("key", "yek")):
        page.say(Join(name, auth))
    say(node, name, "secret")
    node.settle()
    messages = page.read()
    assert [message["event"] for message in messages] == ["pusher:subscription_error"] * 5
    assert '"status":401' in messages[0]["data"]


def test_names_and_numbers_of_channels_are_bounded(make_node) -> None:
    node = make_node()
    page = Browser(edge_of(node))
    for name in ("", "ü", "a b", "x" * (limits.WEB_CHANNEL_LENGTH_MAX + 1), "#server-to-user-1", "1:news"):
        page.subscribe(name)
    node.settle()
    assert told(page) == ["pusher:subscription_error"] * 6
    page.subscribe(*(f"c{number}" for number in range(limits.WEB_CHANNELS_MAX + 1)))
    node.settle()
    node.settle()
    assert sorted(told(page)) == ["pusher:subscription_error"] + [SUCCEEDED] * limits.WEB_CHANNELS_MAX


def _place(page: Browser) -> MessageId | int:
    """As resume.js asks for it."""
    return MessageId(*map(int, page.last["news"].split("-"))) if "news" in page.last else 0


STEPS = st.lists(st.sampled_from(["say", "say", "turn", "turn", "read", "cut", "block", "drain"]), max_size=60)


@settings(max_examples=300)
@given(STEPS)
def test_a_page_that_resumes_hears_each_event_once_and_in_order(steps: list[str]) -> None:
    node = FakeNode(shards=1)
    pusher = edge_of(node)
    page = Browser(pusher)
    page.subscribe("news", since=0)
    node.settle()
    count = 0
    page.read()
    for step in [*steps, "cut"]:
        if step == "say":
            say(node, "news", count)
            count += 1
        elif step == "turn":
            node.commit()
            node.end_turn()
        elif step == "read":
            page.read()
        elif step == "cut":  # what it has not read is lost
            page.output.data.clear()
            page.session.on_closed()
            page.connect(pusher)
            page.subscribe("news", since=_place(page))
        elif step == "block":
            page.session.on_blocked()
        elif page.session.is_blocked:
            page.session.on_writable()
    node.settle()
    assert page.take() == [("said", str(number)) for number in range(count)]


def test_a_page_cannot_make_its_node_keep_ever_more_socket_ids(make_node) -> None:
    page = Browser(edge_of(make_node()))
    for at in range(100):
        page.subscribe(f"news-{at}", was=(f"1.{at}", f"{at}." + "1" * 60_000))
    assert len(page.session.sockets) <= 3 * limits.WEB_SOCKETS_MAX
    assert max(map(len, page.session.sockets)) < 100


@pytest.mark.parametrize(("kept", "since", "gaps"), [(1001, 2000, 1), (1001, 1000, 0), (1000, 2000, 0), (0, 10**19, 0)])
def test_history_that_is_cut_at_the_limit_begins_with_a_gap(make_node, kept, since, gaps) -> None:
    node = make_node()
    client = Browser(edge_of(node))
    if kept:
        say(node, "news", *range(kept))
    node.settle()
    client.subscribe("news", since=since)
    node.settle()
    assert told(client) == [SUCCEEDED] + ["pusher:gap"] * gaps + ["said"] * min(kept, 1000)

"""Pages at gateways: history and members come from the home."""

import json

import msgspec
import pytest

from riverbus import limits
from riverbus.core.pusher.signatures import sign
from riverbus.core.pusher.withdrawals import withdraw
from riverbus.messages.pusher import ClientEvent, Join, SignIn
from riverbus.messages.revocations import EVERYTHING
from tests.core.pusher.browser import APP, SUCCEEDED, Browser, say

ROOM = "presence-room"


def enter(browser, user):
    data = json.dumps({"user_id": user})
    signature = sign(APP.secret, f"{browser.session.socket_id}:{ROOM}:{data}")
    browser.say(Join(ROOM, f"{APP.key}:{signature}", data))


def sign_in(browser, user, watchlist=()):
    data = json.dumps({"id": user, "watchlist": watchlist})
    browser.say(SignIn(f"{APP.key}:{sign(APP.secret, f'{browser.session.socket_id}::user::{data}')}", data))


def told(browser):
    return [(each["event"].rpartition(":")[2], each.get("data")) for each in browser.read() if "event" in each]


def test_a_page_gets_what_it_has_missed_and_the_cached_event(home, linked):
    say(home.engine, "news", "1", "2", "3")
    say(home.engine, "cache-price", "old", "new")
    home.settle()
    browser = linked.browser()
    browser.subscribe("news", since=2)
    browser.subscribe("cache-price")
    home.settle()
    say(home.engine, "news", "4")
    home.settle()
    assert [data for _, data in browser.take()] == ["2", "3", "new", "4"]


def test_a_client_event_follows_the_subscription_before_it(home, linked):
    browser = linked.browser()
    browser.subscribe("private-a")
    browser.say(ClientEvent("client-large", "private-a", msgspec.Raw(b'"%b"' % (b"x" * (APP.data_max + 1)))))
    home.settle()
    assert [event for event, _ in told(browser)] == ["subscription_succeeded", "error"]


@pytest.mark.parametrize("ring_bytes", [limits.FEED_RING_BYTES, 0])
def test_members_are_the_same_everywhere_also_after_a_lost_link(monkeypatch, home, linked, ring_bytes):
    monkeypatch.setattr(limits, "FEED_RING_BYTES", ring_bytes)
    ann, bob, cat = Browser(home.engine.pusher), linked.browser(), home.add_gateway().browser()
    for browser, user in ((ann, "ann"), (bob, "bob")):
        enter(browser, user)
        home.settle()
    assert json.loads(next(each["data"] for each in bob.read() if each["event"] == SUCCEEDED))["presence"]["ids"] == [
        "ann",
        "bob",
    ]
    linked.cut()
    enter(cat, "cat")
    home.settle()
    linked.link()
    home.settle()
    assert "cat" in told(bob)[-1][1]
    cat.read()
    bob.say(ClientEvent("client-hi", ROOM, msgspec.Raw(b'"x"')))
    home.settle()
    assert (cat.take(), bob.take()) == ([("client-hi", "x")], [])


def test_the_members_of_a_living_gateway_stay_and_those_of_a_dead_one_go(home, linked):
    ann, bob = Browser(home.engine.pusher), linked.browser()
    enter(ann, "ann")
    enter(bob, "bob")
    home.advance(limits.DEPARTED_S + 2)
    assert "member_removed" not in dict(told(ann))
    linked.cut()
    home.gateways.remove(linked)
    home.advance(limits.DEPARTED_S + 2)
    assert [event for event, _ in told(ann)] == ["member_removed"]


def test_a_watchlist_and_the_end_of_a_users_connections(home, linked):
    ann, bob = home.add_gateway().browser(), linked.browser()
    sign_in(ann, "ann")
    home.settle()
    sign_in(bob, "bob", ["ann", "cat"])
    home.advance(limits.GATEWAY_LEASE_S + 1)
    lists = [{"name": "online", "user_ids": ["ann"]}, {"name": "offline", "user_ids": ["cat"]}]
    assert [json.loads(data)["events"] for event, data in told(bob) if event == "watchlist_events"] == [lists]
    withdraw(linked.gateway.pusher, APP, "ann", EVERYTHING, 0, lambda _: None)
    home.settle()
    assert ann.read()[-1] == {"close": 4009}

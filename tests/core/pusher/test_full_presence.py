"""What a full presence table leaves out is refused or tried again, at a node and at a gateway."""

import json

import pytest
from msgspec.structs import replace

from riverbus import limits
from riverbus.commands import PresenceMember, PresenceUpdate
from riverbus.core.ports.writes import submit_one
from riverbus.core.pusher import users
from riverbus.core.pusher.withdrawals import withdraw
from riverbus.messages.pusher import Quit, Webhook
from riverbus.messages.refusals import CAUSES
from riverbus.messages.revocations import EVERYTHING
from tests.core.gateway.test_pages import enter, sign_in, told
from tests.core.pusher.browser import APP, Browser
from tests.core.pusher.test_app_limits import Place

HOOKED = replace(APP, webhooks=(Webhook(url="https://backend"),))


@pytest.fixture(params=[False, True], ids=["node", "gateway"])
def full(request, monkeypatch):
    """A table for two members, which a client of the node has filled."""
    monkeypatch.setattr(limits, "PRESENCE_MEMBERS_MAX", 2)
    monkeypatch.setattr(limits, "PRESENCE_MEMORY_PERCENT", 0)
    place = Place(request.param, HOOKED)
    place.filler = Browser(place.home.engine.pusher, HOOKED)
    place.filler.subscribe("a", "b")
    place.home.settle()
    place.machine = place.home.engine.machines[0]
    return place


def test_a_member_is_refused_and_a_user_and_a_channel_wait_for_room(full):
    page = full.page()
    sign_in(page, "ann", ["ann"])
    page.subscribe("news")
    enter(page, "ann")
    full.home.advance(3)
    answers = dict(told(page))
    assert json.loads(answers["subscription_error"])["status"] == 413
    assert "offline" in answers["watchlist_events"]
    assert full.pusher.registry.counters.dropped["presence_full"] == 3
    refusals = full.pusher.registry.journal.web_refusals
    reasons = {each.channel: each.reason for each in refusals}
    assert "offline in watchlists" in reasons["#server-to-user-ann"]
    assert "webhooks" in reasons["news"]
    assert all("limits.retained" in CAUSES[each.error_code].advice for each in refusals)

    full.filler.say(Quit("a"), Quit("b"))
    full.home.advance(limits.PRESENCE_RETRY_S + 0.2)
    assert json.loads(dict(told(page))["watchlist_events"])["events"] == [{"name": "online", "user_ids": ["ann"]}]
    assert ("channel_occupied", b"1:news") in [hook[:2] for _, hook in full.machine.keyspace.tables.hooks.waiting]


def test_retries_are_few_until_a_higher_budget_lets_all_in(full, monkeypatch):
    full.page().subscribe(*map(str, range(200)))
    full.home.advance(0.5)
    writes, write = [], full.pusher.presence._write
    monkeypatch.setattr(full.pusher.presence, "_write", lambda shard, it: (writes.append(it), write(shard, it)))
    full.home.advance(3)
    assert sum(len(each.come) for each in writes) <= (3 * 16 if full.home.gateways else 0)
    monkeypatch.setattr(limits, "PRESENCE_MEMORY_PERCENT", 50)
    full.home.advance(limits.PRESENCE_RETRY_S + 0.2)
    assert full.machine.keyspace.tables.presence.count == 202
    assert full.pusher.registry.counters.dropped["presence_full"] == 200


def test_a_user_who_waits_for_room_can_be_disconnected_and_is_forgotten(full):
    page = full.page()
    sign_in(page, "ann")
    full.home.advance(limits.GATEWAY_LEASE_S + 1)
    withdraw(full.home.engine.pusher, HOOKED, "ann", EVERYTHING, 0, lambda _: None)
    full.home.settle()
    assert page.read()[-1] == {"close": 4009}
    page.session.on_closed()
    full.home.advance(HOOKED.grace_s + 2 * limits.PRESENCE_RETRY_S)
    assert not full.pusher.presence.has_members_in(users.channel_of(HOOKED, "ann"))
    assert not full.pusher.presence._left_out


def test_a_member_stays_out_if_the_same_entry_makes_room_after_it(full):
    full.filler.say(Quit("a"))
    full.home.settle()
    page = full.page()
    enter(page, "ann")
    full.home.settle()
    assert [event for event, _ in told(page)] == ["subscription_succeeded"]
    engine = full.home.engine
    submit_one(engine, 0, PresenceUpdate(99, (PresenceMember(b"1:presence-room", b"bob", b"{}"),)))
    submit_one(engine, 0, PresenceUpdate(engine.pusher.presence._origin, gone=((b"1:b", b""),)))
    full.home.settle()
    assert told(page) == []


def test_a_member_of_another_app_still_joins(full):
    other = replace(APP, id="2", prefix=b"2:")  # `enter` signs with the key of APP
    full.home.engine.pusher.configure([HOOKED, replace(other, key="other")])
    full.home.advance(2)
    assert full.machine.store.accounts.tenants.count == 3
    page = Browser(full.pusher, other)
    enter(page, "ann")
    full.home.settle()
    assert [event for event, _ in told(page)] == ["subscription_succeeded"]

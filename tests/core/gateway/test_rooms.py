"""A gateway gets large rooms and many rooms in steps, also from a new home and after skipped entries."""

import json
from random import Random

import msgspec
import pytest

from riverbus import limits
from riverbus.commands import PresenceMember, PresenceUpdate
from riverbus.core.gateway.fetches import Leases
from riverbus.core.ports.writes import submit_one
from riverbus.core.pusher.members import read_member
from riverbus.messages import feed
from tests.core.gateway.test_pages import enter, told
from tests.core.pusher.browser import Browser
from tests.core.pusher.test_app_limits import join

CHANNEL = b"1:presence-room"
records_of = msgspec.msgpack.Decoder(list[feed.ToGateway]).decode


def change(home, come=(), gone=()):
    joining = [PresenceMember(CHANNEL, *read_member(f'{{"user_id":"{user}"}}')) for user in come]
    submit_one(home.engine, 0, PresenceUpdate(99, tuple(joining), tuple((CHANNEL, b"%d" % user) for user in gone)))


def turn(home, linked):
    home.now += 0.001
    linked.turn()
    home.end_turn()


def shown(page):
    """The members that a client shows, in order. Each change must fit what it has."""
    members = []
    for event, data in told(page):
        if event == "subscription_succeeded":
            members = json.loads(data)["presence"]["ids"]
        elif event == "member_added":
            members.append(json.loads(data)["user_id"])
        else:
            members.remove(json.loads(data)["user_id"])
    return members


@pytest.mark.parametrize("seed", range(4))
def test_a_room_that_changes_while_it_is_read_in_parts_is_shown_exactly(monkeypatch, home, linked, seed):
    monkeypatch.setattr(limits, "PRESENCE_READ_MAX", 8)
    monkeypatch.setattr(limits, "FEED_RING_BYTES", 0)
    random = Random(seed)
    change(home, range(60))
    home.settle()
    pages = {"ann": linked.browser(), "bob": Browser(home.engine.pusher)}
    for user, page in pages.items():
        enter(page, user)
    for number in range(120):
        change(home, random.sample(range(80), 6), random.sample(range(80), random.choice((0, 1, 8))))
        if number in (5, 70, 80):
            linked.cut()
        elif number in (8, 73, 83):
            linked.link()
        turn(home, linked)
    home.advance(1)
    logged = [member.decode() for member in home.engine.machines[0].keyspace.tables.presence.members(CHANNEL)]
    assert [shown(page) for page in pages.values()] == [logged, logged]


def test_many_rooms_move_to_a_new_home_over_several_turns(monkeypatch, home, linked):
    monkeypatch.setattr(limits, "GATEWAY_INTERESTS_PER_TURN", 50)
    monkeypatch.setattr(limits, "FEED_RING_BYTES", 0)
    monkeypatch.setattr(limits, "TURN_BUDGET_US", limits.QUANTUM_US)
    page = linked.browser()
    for number in range(200):
        join(page, f"presence-{number}")
    home.advance(0.2)
    assert len(told(page)) == 200
    linked.cut()
    change(home, [1])
    home.settle()
    linked.link()
    turn(home, linked)
    assert 0 < len(linked.feed.watches) <= 100
    lists = []
    for _ in range(200):
        turn(home, linked)
        lists.append(len(told(page)))
    assert sum(lists) == 200
    assert max(lists) < 70


def test_a_crowd_that_waits_for_one_fetch_does_not_overflow_the_stack(home, linked):
    pages = [linked.browser() for _ in range(800)]
    for page in pages:
        enter(page, "ann")
    home.advance(0.5)
    assert [shown(page) for page in pages] == [["ann"]] * 800


def test_answers_that_arrive_together_wake_their_readers_over_several_turns(home, linked):
    pages = [linked.browser() for _ in range(120)]
    for number, page in enumerate(pages):
        join(page, f"private-{number}")
    confirmed = []
    for _ in range(20):
        turn(home, linked)
        confirmed.append(sum(len(told(page)) for page in pages))
    assert sum(confirmed) == 120
    assert max(confirmed) <= 40


def test_leases_that_are_due_together_end_in_steps_of_one_task(home, linked):
    leases, ended, tasks = linked.gateway.history.leases, [], []
    leases = Leases("history", leases.home, leases.clock, ended.append)
    for name in (b"a", b"b", b"c"):
        leases.renew(name)
    home.advance(limits.GATEWAY_LEASE_S + 1)
    leases.on_tick(tasks.append)
    leases.on_tick(tasks.append)
    [task] = tasks
    next(task)
    assert ended == [b"a"]
    leases.renew(b"b")
    list(task)
    assert ended == [b"a", b"c"]


def test_subscriptions_that_waited_behind_one_fetch_start_in_order_over_several_turns(home, linked):
    first, second = linked.browser(), linked.browser()
    names = [f"private-{number}" for number in range(150)]
    for name in names[1:]:
        join(first, name)
    home.advance(0.2)
    for name in names:
        join(second, name)
    confirmed = []
    for _ in range(20):
        turn(home, linked)
        confirmed.append(len(told(second)))
    assert list(second.session.subscribed["bus"]) == [b"1:" + name.encode() for name in names]
    assert max(confirmed) < 70

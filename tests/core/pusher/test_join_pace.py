"""A browser in a loop writes few log entries and harms nobody, and a crowd is delayed but never refused."""

from __future__ import annotations

from collections.abc import Callable

import pytest
from msgspec.structs import replace

from riverbus.core.ports.queries import PresenceMembers
from riverbus.core.pusher.service import PusherService
from riverbus.core.pusher.signatures import sign
from riverbus.messages.pusher import App, SignIn, Webhook
from riverbus.messages.revocations import EVERYTHING
from tests.core.fakes import FakeNode
from tests.core.pusher.attending import APP, LISTED, Page, edge_of

ROOM = "presence-room"
HOOKED = replace(APP, webhooks=(Webhook(url="http://127.0.0.1/hook", events=("channel_occupied", "channel_vacated")),))


class Site:
    def __init__(self, app: App) -> None:
        node = FakeNode()
        self.node, self.app = node, app
        self.pusher: PusherService = edge_of(node, app)
        self.writes = 0
        submit = node.registry.backend.submit

        def count(write, **options) -> None:
            self.writes += 1
            submit(write, **options)

        node.registry.backend.submit = count

    def page(self, name: str = "") -> Page:
        page = Page(self.pusher, self.app, name)
        page.session.greet({})
        self.node.settle()
        return page

    def wait(self, seconds: float) -> None:
        self.node.settle()
        for _ in range(round(seconds / 0.05)):
            self.node.advance(0.05)
            self.node.settle()

    def loop(self, *steps: Callable[[int], object], rounds: int = 200) -> None:
        """Repeats the steps 200 times a second."""
        for number in range(rounds):
            for step in steps:
                step(number)
                self.node.settle()
            self.node.advance(0.005)

    def backend_events_left(self) -> int:
        return self.pusher.event_rates.left(self.app.id, self.app.events_per_second, self.node.now)


def confirmations(page: Page) -> int:
    events = [event for event, _ in page.take()]
    assert not [event for event in events if "error" in event]
    return events.count(LISTED)


@pytest.mark.parametrize(
    ("app", "name", "channel"),
    [
        (APP, "", ROOM),
        (APP, "", "presence-{}"),
        (HOOKED, "", "news"),
        (HOOKED, "", "private-{}"),
        (APP, "tab", "private-{}"),
    ],
    ids=["a room", "ever new rooms", "occupancy", "occupancy of new channels", "admissions"],
)
def test_a_browser_in_a_loop_writes_at_its_pace_and_ends_up_subscribed(app, name, channel) -> None:
    site = Site(app)
    page = site.page(name)
    site.loop(lambda n: page.join(channel.format(n), "ann"), lambda n: page.quit(channel.format(n)))
    assert 20 <= site.writes <= 50
    page.take()
    page.join(channel.format(0), "ann")
    site.wait(1)
    assert confirmations(page) == 1


@pytest.mark.parametrize("name", ["", "tab"])
def test_a_browser_that_reconnects_in_a_loop_writes_at_its_pace(name: str) -> None:
    site = Site(APP)

    def visit(_: int) -> None:
        page = site.page(name)
        if not name:
            page.join(ROOM, "ann")
            site.node.settle()
            page.quit(ROOM)
        page.session.on_closed()

    site.loop(visit)
    assert 20 <= site.writes <= 50
    page = site.page(name)
    page.join(ROOM, "ann")
    site.wait(1.1)
    assert [event for event, _ in page.take()].count("pusher:connection_established") == 1
    assert page.session.subscribed["bus"]


def test_signing_in_again_and_again_writes_once() -> None:
    site = Site(APP)

    def visit(_: int) -> None:
        page, user = site.page(), '{"id":"ann"}'
        auth = f"{APP.key}:{sign(APP.secret, f'{page.session.socket_id}::user::{user}')}"
        page.session.handle([SignIn(auth, user)] * 2)
        site.node.settle()
        page.session.on_closed()

    site.loop(visit, rounds=50)
    assert site.writes == 1


def test_a_page_with_many_rooms_enters_and_replaces_them_at_once() -> None:
    site = Site(APP)
    page = site.page()
    for rooms in ([f"presence-{view}-{number}" for number in range(60)] for view in "ab"):
        for room in rooms:
            page.join(room, "ann")
        site.node.settle()
        assert confirmations(page) == 60
        for room in rooms:
            page.quit(room)


def test_subscriptions_that_write_nothing_are_never_delayed() -> None:
    site = Site(replace(APP, events_per_second=1))
    page = site.page()
    site.loop(lambda _: page.join("private-news", "ann"), lambda _: page.quit("private-news"), rounds=50)
    assert (confirmations(page), site.writes) == (50, 0)


def test_a_browser_in_a_loop_leaves_the_rate_to_the_backend_and_to_other_users() -> None:
    site = Site(replace(APP, events_per_second=20))
    ann, bob, left = site.page(), site.page(), []
    steps = lambda n: ann.join(f"presence-{n}", "ann"), lambda n: ann.quit(f"presence-{n}")
    site.loop(*steps, lambda _: left.append(site.backend_events_left()), rounds=380)
    assert 13 <= min(left) < 20
    assert 17 <= left[-1] < 20
    bob.join(ROOM, "bob")
    site.node.settle()
    assert confirmations(bob) == 1


def test_a_crowd_enters_in_order_at_half_the_rate_even_while_the_backend_floods() -> None:
    site = Site(replace(APP, events_per_second=10))
    crowd = [site.page() for _ in range(15)]
    for number, page in enumerate(crowd):
        page.join(ROOM, number)
    site.node.settle()
    assert site.backend_events_left() == 5
    for second in range(3):
        assert [confirmations(page) for page in crowd] == [number // 5 == second for number in range(15)]
        for _ in range(21):
            site.pusher.event_rates.count(APP.id, 10, site.node.now)
            site.wait(0.05)


def test_members_who_return_within_their_grace_period_do_not_count() -> None:
    site = Site(replace(APP, events_per_second=2))
    for user in "ab":
        site.page().join(ROOM, user)
        site.wait(1.1)
    for session in list(site.pusher.sessions.values()):
        session.on_closed()
    returned = [site.page() for _ in "ab"]
    for page, user in zip(returned, "ab", strict=True):
        page.join(ROOM, user)
    site.node.settle()
    assert ([confirmations(page) for page in returned], site.backend_events_left()) == ([1, 1], 2)


@pytest.mark.parametrize("end", ["quit", "close", "removal", "ban"])
def test_a_delayed_join_ends_like_any_subscription(end: str) -> None:
    site = Site(replace(APP, events_per_second=1))
    ann, bob = site.page(), site.page()
    ann.join(ROOM, "ann")
    bob.join(ROOM, "bob")
    site.node.settle()
    assert bob.session.delayed
    if end == "quit":
        bob.quit(ROOM)
    elif end == "close":
        bob.session.on_closed()
    else:
        site.pusher.withdraw(APP.id, "bob", ROOM if end == "removal" else EVERYTHING)
    site.wait(2.5)
    assert list(site.node.registry.backend.query(0, PresenceMembers(b"1:" + ROOM.encode()))) == [b"ann"]
    assert LISTED not in dict(bob.take())


def test_delayed_joins_count_toward_the_limit_of_channels() -> None:
    site = Site(replace(APP, events_per_second=1, channels_max=3))
    page = site.page()
    page.take()
    for number in range(5):
        page.join(f"presence-{number}", "ann")
    site.wait(3)
    assert sorted(event for event, _ in page.take()) == ["pusher:subscription_error"] * 2 + [LISTED] * 3

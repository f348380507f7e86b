"""Taking access away, at a node, a worker and an edge."""

from __future__ import annotations

import json

import msgspec
import pytest
from msgspec.structs import replace

from riverbus import limits
from riverbus.commands import Dismiss, WithdrawAccess
from riverbus.core.ports.writes import submit_one
from riverbus.core.pusher import users
from riverbus.core.pusher.signatures import sign
from riverbus.core.pusher.withdrawals import Outcome, withdraw
from riverbus.core.sessions.access_lease import LEASE_S
from riverbus.messages.pusher import ClientEvent, Join, Quit, SignIn, Webhook
from riverbus.messages.revocations import EVERYTHING, Revocation
from tests.core.pusher.browser import SUCCEEDED, Browser, say
from tests.core.pusher.test_grants import APP, OWN, ROOM, Place
from tests.core.state.shard import limit_table

TEAM = "private-team"
REMOVED = (
    "pusher:subscription_error",
    {
        "type": "Removed",
        "error": f"the app has removed this user from {TEAM}",
        "status": 403,
        "error_code": "user_removed",
    },
)


class Site(Place):
    def __init__(self, kind: str, **settings) -> None:
        super().__init__(is_gateway=False, **settings)
        if kind != "node":
            self.linked = self.home.add_gateway(is_worker=kind == "worker")
            self.core = self.linked.gateway

    def take(self, scope: str, user: str = "ann", at=None, app=APP) -> Outcome:
        answers = []
        withdraw((at or self.core).pusher, app, user, scope, 0, answers.append)
        self.home.settle()
        for _ in range(200):
            if not answers:
                self.home.advance(limits.TICK_S)
        return answers[0]

    def member(self, user: str = "ann") -> Browser:
        """Returns a page like Echo's: only its presence channel names its user."""
        page = self.page()
        page.subscribe(TEAM, OWN)
        self.tell(page, named(page, ROOM, user))
        return page


def named(page: Browser, channel: str, user: str = "ann") -> Join:
    data = json.dumps({"user_id": user})
    return Join(channel, page.auth(f"{channel}:{data}"), data)


def sign_in(page: Browser) -> SignIn:
    data = '{"id":"ann"}'
    return SignIn(f"{APP.key}:{sign(APP.secret, f'{page.session.socket_id}::user::{data}')}", data)


@pytest.fixture(params=["node", "worker", "edge"])
def site(request) -> Site:
    return Site(request.param, shards=3 if request.param == "edge" else 1)


def test_a_ban_closes_every_connection_that_has_named_the_user(site) -> None:
    pages = [site.page(), site.page(), site.member(), site.member(), site.page(Join(OWN, site.token()))]
    site.tell(pages[0], sign_in(pages[0]))
    site.tell(pages[1], named(pages[1], OWN))
    site.tell(pages[2], Quit(ROOM))
    bob = site.member("bob")
    assert site.take(EVERYTHING) is None
    assert [site.tell(page)[-1] for page in pages] == [4009] * 5
    assert site.tell(bob) == [("pusher_internal:member_removed", {"user_id": "ann"})]
    assert [site.hears(page) for page in (*pages, bob)] == [False] * 5 + [True]
    for page in (*pages, bob):
        page.session.on_closed()
    assert not any(site.core.pusher.holders._holders.values())


@pytest.mark.parametrize("scope", [EVERYTHING, TEAM])
def test_a_token_from_just_before_the_call_is_refused_and_credentials_from_just_after_it_work(site, scope) -> None:
    old = site.token()
    site.page(Join(TEAM, old))
    site.take(scope)
    pages = site.page(Join(TEAM, old, since=5)), site.page(Join(TEAM, site.token())), site.member()
    assert [site.hears(page, TEAM) for page in pages] == [False, True, True]
    assert site.hears(site.page(Join(OWN, old))) == (scope == TEAM)


def test_an_app_without_tokens_does_not_wait_and_can_ban_again_within_a_second(site) -> None:
    began = site.home.now
    for _ in range(3):
        page = site.member()
        site.take(EVERYTHING)
        assert site.tell(page)[-1] == 4009
    assert site.home.now - began < 1


def test_a_removal_takes_one_channel_with_its_client_events(site) -> None:
    bob, ann = site.member("bob"), site.member()
    assert site.take(TEAM) is None
    assert site.tell(ann) == [REMOVED]
    assert (site.hears(ann, TEAM), site.hears(ann, OWN), site.hears(bob, TEAM)) == (False, True, True)
    [(_, error)] = site.tell(ann, ClientEvent("client-typing", TEAM, msgspec.Raw(b"1")))
    assert "not subscribed" in error["message"]


@pytest.mark.parametrize("has_open_tab", [True, False])
def test_a_removed_member_leaves_without_a_grace_period_and_webhooks_follow(site, has_open_tab) -> None:
    hooked = replace(APP, webhooks=(Webhook(url="https://backend"),))
    site.home.engine.pusher.configure([hooked])
    site.home.advance(2 * limits.TICK_S)
    tabs = [Browser(site.core.pusher, hooked) for _ in range(1 + has_open_tab)]
    for tab in tabs:
        site.tell(tab, named(tab, ROOM))
    tabs[0].session.on_closed()
    site.take(ROOM)
    site.home.settle()
    space = site.home.engine.machines[site.core.shard_of(APP.prefix + ROOM.encode())].keyspace
    assert [hook.name for _, hook in space.tables.hooks.waiting][-2:] == ["member_removed", "channel_vacated"]


def test_a_signature_on_an_older_connection_needs_a_reconnect(site) -> None:
    ann = site.member()
    site.tell(ann, Quit(TEAM))
    site.take(TEAM)
    told = site.tell(ann, Join(TEAM, ann.auth(TEAM), since=5))
    assert (told[0], told[-1], site.hears(ann, TEAM)) == (REMOVED, 4200, False)


def test_a_connection_remembers_a_removal_after_its_row_has_expired(site) -> None:
    ann = site.member()
    site.take(TEAM)
    assert site.core.view.revocations.expire(site.now_s + 2 * limits.TOKEN_TTL_S_MAX, 1) == 1
    assert site.tell(ann, Join(TEAM, ann.auth(TEAM)))[-1] == 4200


def test_a_new_token_brings_a_channel_back_on_the_same_connection(site) -> None:
    old = site.token()
    ann = site.page(Join(TEAM, old))
    site.take(TEAM)
    assert site.tell(ann, Join(TEAM, old), Join(TEAM, site.token())) == [REMOVED, REMOVED, (SUCCEEDED, {})]


@pytest.mark.parametrize("scope", [EVERYTHING, TEAM])
def test_a_connection_that_names_its_user_late_keeps_nothing_that_was_withdrawn(site, scope) -> None:
    page = site.page()
    site.take(scope)
    page.subscribe(TEAM)
    assert site.tell(page, named(page, ROOM))[-1] == 4200
    assert not site.hears(page, TEAM)


def test_a_sign_in_that_was_signed_before_a_ban_needs_a_reconnect(site) -> None:
    page = site.page()
    site.take(EVERYTHING)
    assert site.tell(page, sign_in(page))[-1] == 4200
    assert page.session.signed_in is None


@pytest.mark.parametrize("has_backlog", [False, True])
def test_a_subscription_that_lags_or_still_joins_is_removed_too(site, has_backlog: bool) -> None:
    slow = site.member()
    slow.session.registry.connections.subscriber_bytes_max *= has_backlog
    slow.session.on_blocked()
    site.tell(slow, named(slow, "presence-late"))  # it waits for room for the list of members
    say(site.home.engine, TEAM, "before")
    site.home.settle()
    for name in (TEAM, "presence-late"):
        site.take(name)
        say(site.home.engine, name, "after")
    slow.session.on_writable()
    assert [event for event, _ in site.tell(slow)] == ["said"] * has_backlog + [REMOVED[0]] * 2


def test_a_connection_has_no_more_users_than_channels() -> None:
    site = Site("node")
    page = Browser(site.core.pusher, replace(APP, channels_max=2))
    assert site.tell(page, *[named(page, TEAM, user) for user in "abcd"])[-1] == 4200


@pytest.mark.parametrize("scope", [EVERYTHING, TEAM])
def test_a_full_table_still_ends_the_access_and_the_answer_says_so(site, scope, monkeypatch) -> None:
    limit_table(monkeypatch, "REVOCATIONS", 1)
    site.revoke("bob")
    ann = site.member()
    assert "limits.retained" in site.take(scope).reason
    assert not site.hears(ann, TEAM)


@pytest.mark.parametrize("trouble", ["stalled", "cut", "skipped"])
def test_an_edge_that_misses_the_call_delays_it_and_delivers_nothing_later(trouble, monkeypatch) -> None:
    monkeypatch.setattr(limits, "TABLE_ROWS_PER_STEP", 1)
    site = Site("edge", shards=3)
    engine, ann, bob = site.home.engine, site.member(), site.member("bob")
    site.linked.down.is_stalled = True
    if trouble != "stalled":
        site.linked.cut()
    for user in "uvwxyz":
        submit_one(engine, 0, WithdrawAccess(APP.id, user, site.now_s, TEAM))
    answers = []
    withdraw(engine.pusher, APP, "ann", TEAM, 0, answers.append)
    site.home.advance(LEASE_S / 4)
    assert answers == []
    say(engine, TEAM, "later")
    site.home.settle()
    if trouble == "skipped":
        engine.feeds.on_state_replaced(engine.shards[0].replica, is_rewound=False)
    site.linked.down.is_stalled = False
    if site.linked.feed is None:
        site.linked.link()
    site.home.advance(0.5)
    assert (ann.take(), bob.take()) == ([], [("said", "later")])


def test_an_event_just_before_a_ban_still_arrives() -> None:
    site = Site("edge")
    ann = site.member()
    say(site.core, OWN, "goodbye")
    site.take(EVERYTHING)
    assert ann.take() == [("said", "goodbye")]


def test_a_row_that_comes_by_a_snapshot_ends_the_access() -> None:
    site = Site("node")
    ann = site.member()
    site.core.view.revocations.merge([Revocation(APP.id, "ann", site.now_s, TEAM, 1)])
    site.core.registry.on_state_replaced(0, {})
    assert REMOVED in site.tell(ann)


def test_a_removal_outlasts_a_restart() -> None:
    site = Site("node")
    old = site.token()
    site.take(TEAM)
    site.home.restart()
    assert site.home.engine.view.revocations.refuses(APP.id, "ann", site.now_s, [TEAM])
    page = Browser(site.home.engine.pusher, APP)
    page.say(Join(TEAM, old), Join(OWN, old))
    assert page.session.private_names() == [OWN]


def test_a_ban_waits_for_all_leases_if_its_sync_times_out(site, monkeypatch) -> None:
    confirmations, ann = site.home.engine.registry.confirmations, site.member()
    persist = confirmations.persist_commit_indexes

    def with_a_stalled_disk(done) -> None:
        monkeypatch.setattr(site.home, "sync_log", lambda: None)
        monkeypatch.setattr(type(site.home), "has_log_work", False)  # or `settle` would wait for the disk
        persist(done)

    monkeypatch.setattr(confirmations, "persist_commit_indexes", with_a_stalled_disk)
    began = site.home.now
    assert site.take(EVERYTHING) is None
    assert site.home.now - began > LEASE_S
    assert site.tell(ann)[-1] == 4009


def test_a_ban_holds_after_another_app_has_filled_the_table(site, monkeypatch) -> None:
    limit_table(monkeypatch, "REVOCATIONS", 3)
    other, old = replace(APP, id="2", prefix=b"2:"), site.token()
    assert [site.take(EVERYTHING, user, app=other) is None for user in "abcd"] == [True, True, True, False]
    assert site.take(EVERYTHING) is None
    assert not site.hears(site.page(Join(OWN, old)))


def test_an_app_with_tokens_can_ban_without_waiting(site) -> None:
    began = site.home.now
    for user in "abcd":
        old = site.token(user)
        assert site.hears(site.page(Join(OWN, old)))
        assert site.take(EVERYTHING, user, app=replace(APP, ban_waits=False)) is None
        assert not site.hears(site.page(Join(OWN, old)))
    assert site.home.now - began < 1


def test_the_ban_of_an_older_node_that_revokes_nothing_closes_only_signed_in_connections(site) -> None:
    signed_in, member = site.page(SignIn(site.token())), site.member()
    submit_one(site.core, 0, Dismiss(users.channel_of(APP, "ann")))
    assert site.tell(signed_in)[-1] == 4009
    assert site.hears(member)

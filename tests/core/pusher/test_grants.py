"""Tokens on live connections, at a node and at its gateways."""

from __future__ import annotations

import json
from random import Random

import msgspec
import pytest
from msgspec.structs import replace

from riverbus import limits
from riverbus.commands import RevokeTokens
from riverbus.core.access.revocations import Revocations
from riverbus.core.feeds.revocations import RevocationsCursor
from riverbus.core.ports.writes import submit_one
from riverbus.core.pusher.withdrawals import withdraw
from riverbus.messages.feed import TokensRevoked
from riverbus.messages.pusher import BadRequest, ClientEvent, Join, Quit, Renew, SignIn
from riverbus.messages.revocations import ONLY_TOKENS
from riverbus.messages.tokens import Rights, issue
from tests.core.gateway.rig import Home
from tests.core.pusher import browser
from tests.core.pusher.browser import SUCCEEDED, Browser, say
from tests.core.state.shard import limit_table

APP = replace(browser.APP, secret="s" * 32)
ROOM, OWN = "presence-room", "private-ann"
DONE = "done"
LAPSE_S = limits.WEB_POLL_S + 1


class Place:
    """Where the browsers of a test connect."""

    def __init__(self, is_gateway: bool, **settings) -> None:
        self.home = Home(**settings)
        self.home.engine.pusher.configure([APP])
        self.core = self.add_gateway().gateway if is_gateway else self.home.engine

    def add_gateway(self):
        linked = self.home.add_gateway()
        assert list(linked.pusher.apps.values()) == [APP]
        return linked

    @property
    def now_s(self) -> int:
        return self.home.engine.wall_ms() // 1000

    def token(self, user="ann", channels=("private-*", ROOM), ttl_s=600, info=None, history=()) -> str:
        return issue(APP.secret, Rights(subscribe=tuple(channels), history=history), user, info, self.now_s, ttl_s)

    def page(self, *said) -> Browser:
        page = Browser(self.core.pusher, APP)
        page.told = self.tell(page, *said)
        return page

    def tell(self, page: Browser, *said) -> list:
        """The events that follow, with their data, and the code of a close frame."""
        page.say(*said)
        self.home.settle()
        return [each.get("close") or (each["event"], data_of(each["data"])) for each in page.read()]

    def revoke(self, user="ann", sent_s=0):
        outcomes = []
        withdraw(self.core.pusher, APP, user, ONLY_TOKENS, sent_s, outcomes.append)
        self.home.settle()
        for _ in range(200):
            if not outcomes:
                self.home.advance(limits.TICK_S)
        return outcomes[0] or DONE

    def hears(self, page: Browser, channel: str = OWN) -> bool:
        page.take()
        say(self.home.engine, channel, "hello")
        self.home.settle()
        return page.take() == [("said", "hello")]

    def end_of(self, page: Browser) -> str:
        """Why its connection ends within one pass of checks."""
        self.home.advance(LAPSE_S)
        *_, (_, error), code = self.tell(page)
        assert (error["code"], code, page.output.is_closed) == (4200, 4200, True)
        page.session.on_closed()
        return error["message"]


def data_of(data):
    return json.loads(data) if isinstance(data, str) and data.startswith("{") else data


@pytest.fixture(params=["node", "gateway"])
def place(request) -> Place:
    return Place(request.param == "gateway")


def test_one_token_opens_many_channels_with_their_history_and_client_events(place) -> None:
    say(place.home.engine, OWN, "old")
    token = place.token(history=(OWN,))
    ann = place.page(Join(OWN, token, since=5), *[Join(f"private-{number}", token) for number in range(40)])
    assert [event for event, _ in ann.told].count(SUCCEEDED) == 41
    assert ann.take() == [("said", "old")]
    bob = place.page()
    bob.subscribe(OWN)
    place.tell(bob)
    place.tell(ann, ClientEvent("client-typing", OWN, msgspec.Raw(b"1")))
    assert [event for event, _ in place.tell(bob)] == ["client-typing"]


def test_a_refusal_names_its_cause_and_keeps_nothing(place) -> None:
    for wanted, status, cause in [
        (Join("presence-other", place.token()), 403, "rights.subscribe"),
        (Join(ROOM, place.token(user=None), '{"user_id":"bob"}'), 403, "no sub"),
        (Join(OWN, place.token()[:-2]), 401, "not signed"),
        (Join("#server-to-user-ann", place.token(channels=["*"])), 401, "signed in"),
    ]:
        page = place.page(wanted)
        [(_, error)] = page.told
        assert (error["type"], error["status"], cause in error["error"]) == ("AuthError", status, True)
        assert not page.session.grants


def test_the_member_and_the_user_come_from_the_token_alone(place) -> None:
    token, claimed = place.token(info={"name": "Ann"}), '{"user_id":"bob","id":"bob","watchlist":["cat"]}'
    ann = place.page(SignIn(token, claimed), Join(ROOM, token, claimed), Join("#server-to-user-ann"))
    assert json.loads(ann.told[0][1]["user_data"]) == {"id": "ann", "user_info": {"name": "Ann"}}
    assert (SUCCEEDED, {"presence": {"ids": ["ann"], "hash": {"ann": {"name": "Ann"}}, "count": 1}}) in ann.told
    assert not ann.session.watched
    assert place.hears(ann, "#server-to-user-ann")
    for token, cause in ((place.token("bob"), "another user"), (place.token(None), "no sub"), ("a.b.c", "not signed")):
        [(_, error)] = place.tell(ann, SignIn(token))
        assert (error["code"], cause in error["message"]) == (4009, True)


@pytest.mark.parametrize("how", [lambda it: Join(OWN, it), lambda it: Join(ROOM, it), SignIn], ids=[OWN, ROOM, "user"])
def test_expiry_ends_a_connection(place, how) -> None:
    assert "expired" in place.end_of(place.page(how(place.token(ttl_s=1))))


def test_a_renewal_is_not_noticed_and_extends_only_what_it_covers(place) -> None:
    old = place.token(ttl_s=2)
    bob = place.page(Join(ROOM, place.token("bob")))
    ann, less, left = (place.page(SignIn(old), Join(OWN, old), Join(ROOM, old)) for _ in range(3))
    place.tell(bob)
    assert place.tell(ann, Renew(place.token())) == []
    place.tell(less, Renew(place.token(channels=[ROOM])))
    place.tell(left, Renew(place.token(channels=[ROOM])), Quit(OWN))
    assert "expired" in place.end_of(less)
    assert place.tell(ann) == place.tell(bob) == place.tell(left) == []
    assert place.hears(ann)


def test_nothing_but_a_token_of_the_same_user_extends_a_subscription(place) -> None:
    ann = place.page(Join(OWN, place.token(ttl_s=2)))
    for token, cause in ((place.token("bob"), "sub"), (place.token(None), "sub"), ("", "JWT")):
        [(_, error)] = place.tell(ann, Renew(token))
        assert (error["code"], cause in error["message"]) == (4009, True)
    place.tell(ann, Join(OWN, "a.b.c"), Join(OWN, place.token("bob")), Join(OWN, ann.auth(OWN)), Quit(""))
    assert place.hears(ann)
    assert "expired" in place.end_of(ann)


def test_of_two_requests_in_a_row_the_member_is_bound_to_its_own_token(place) -> None:
    page = place.page(Join(ROOM, place.token("bob")), Join(ROOM, place.token("ann")), Join(ROOM, "a.b.c"))
    [member] = page.session.member_of.values()
    place.revoke(member.decode())
    assert "revoked" in place.end_of(page)


def test_a_client_cannot_unsubscribe_from_the_token_that_signed_it_in(place) -> None:
    assert "expired" in place.end_of(place.page(SignIn(place.token(ttl_s=1)), Quit(""), Join("")))


def test_a_revocation_ends_only_the_older_tokens_of_its_user(place) -> None:
    token = place.token()
    ann, bob, signed = place.page(Join(OWN, token)), place.page(Join(OWN, place.token("bob"))), place.page()
    signed.subscribe(OWN)
    assert place.revoke() == DONE
    assert "revoked" in place.page(Join(OWN, token)).told[0][1]["error"]
    assert "revoked" in place.end_of(ann)
    assert [place.hears(page) for page in (ann, bob, signed)] == [False, True, True]
    assert place.hears(place.page(Join(OWN, place.token())))


def test_a_client_that_does_not_read_is_closed_too(place) -> None:
    ann = place.page(Join(OWN, place.token()))
    ann.session.on_blocked()
    place.revoke()
    place.home.advance(LAPSE_S)
    assert (place.tell(ann)[-1], ann.output.is_closed) == (4200, True)


def test_an_old_secret_holds_its_connections_until_it_is_removed(place) -> None:
    ann, rotated = place.page(Join(OWN, place.token())), replace(APP, secret="t" * 32, old_secret=APP.secret)
    place.home.engine.pusher.configure([rotated])
    place.home.advance(LAPSE_S)
    assert place.hears(ann)
    place.home.engine.pusher.configure([replace(rotated, old_secret="")])
    place.home.engine.feeds.has_news = True
    assert "secret" in place.end_of(ann)


def test_a_revocation_covers_the_tokens_of_a_backend_whose_clock_is_ahead(place) -> None:
    place.revoke("ann", place.now_s + 20)
    place.revoke("bob", place.now_s + 500)
    assert [until_s - place.now_s for _, _, until_s in place.core.view.revocations.since()] == [20, 30]


def test_a_full_table_refuses_more_users_and_forgets_only_what_has_expired(place, monkeypatch) -> None:
    limit_table(monkeypatch, "REVOCATIONS", 3)
    old_s = place.now_s - limits.TOKEN_TTL_S_MAX - limits.TOKEN_AHEAD_S + 1
    place.revoke("ann")
    for command in (RevokeTokens("1", "old", old_s), RevokeTokens("1", "clock ahead", place.now_s + 10**6)):
        submit_one(place.home.engine, 0, command)
    place.home.settle()
    assert isinstance(place.revoke("bob"), BadRequest)
    assert place.revoke("ann") == DONE
    place.home.advance(2)
    assert place.revoke("bob") == DONE
    assert [user for _, user, _ in place.core.view.revocations.since()] == ["ann", "clock ahead", "bob"]
    assert place.home.engine.registry.counters.dropped["revocations_full"] == 1


def revoked_in(frames) -> list[list[str]]:
    records = [record for frame in frames for record in msgspec.msgpack.decode(frame)]
    return [[row[1] for row in each[1]] for each in records if each[0] == TokensRevoked.__struct_config__.tag]


def test_a_gateway_gets_the_table_when_it_attaches_and_then_only_new_rows() -> None:
    place = Place(is_gateway=False)
    place.revoke("ann")
    linked = place.add_gateway()
    assert linked.gateway.view.revocations.refuses("1", "ann", place.now_s)
    linked.down.is_stalled = True
    place.revoke("bob")
    assert revoked_in(linked.down.frames) == [["bob"]]
    linked.cut()
    linked.link()
    place.home.settle()
    assert linked.gateway.view.revocations.since() == place.core.view.revocations.since()


def test_a_gateway_gets_what_it_lacks_in_steps_and_is_attached_only_after_the_last(monkeypatch) -> None:
    monkeypatch.setattr(limits, "TABLE_ROWS_PER_STEP", 2)
    place, steps, follow = Place(is_gateway=False), [], Revocations.follow

    def noting(table, rows, now_s):
        steps.append("".join(row.user for row in rows))
        assert all(feed.view is None for feed in place.home.engine.feeds.linked.values()) == (len(rows) == 2)
        follow(table, rows, now_s)

    monkeypatch.setattr(Revocations, "follow", noting)
    for user in "abcde":
        place.revoke(user)
    linked = place.add_gateway()
    linked.cut()
    for user in "fge":
        place.revoke(user, place.now_s + 5)
    linked.link()
    place.home.settle()
    assert steps == ["ab", "cd", "e", "fg", "e"]
    assert linked.gateway.view.revocations.since() == place.core.view.revocations.since()


@pytest.mark.parametrize("seed", range(20))
def test_a_gateway_misses_no_revocation_as_it_moves_between_homes_that_lag_and_restore(seed) -> None:
    random = Random(seed)
    log = [("1", str(random.randrange(40)), second // 3) for second in range(200)]
    copy, cursor, applied = Revocations(), RevocationsCursor(), 0
    for end in range(10, len(log) + 1, 10):
        is_moving = random.random() < 0.5
        applied = random.randint(0 if is_moving else applied, end)
        cursor = RevocationsCursor(copy.newest()) if is_moving else cursor
        home = Revocations()
        home.merge(log[:applied])
        copy.merge(cursor.read(home, random.randint(1, 9)))
    home.merge(log)
    copy.merge(cursor.read(home, len(log)))
    assert sorted(copy.since()) == sorted(home.since())


def test_revocations_outlast_a_restart() -> None:
    place = Place(is_gateway=False)
    place.revoke()
    place.home.restart()
    assert place.home.engine.view.revocations.refuses("1", "ann", place.now_s)

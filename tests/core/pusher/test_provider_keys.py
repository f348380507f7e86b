"""WebSockets through an identity provider's rotations and outages, at a node and at a gateway, in virtual time."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from riverbus import limits
from riverbus.core.access.jwks import ProviderKey
from riverbus.core.pusher.provider_keys import FAILING_JWKS, ProviderKeys
from riverbus.messages.pusher import Join, Ping, Quit, Renew, SignIn
from riverbus.messages.tokens import FetchedKeys
from tests.core.access.signers import PROVIDER, Signer, jwks
from tests.core.pusher import test_grants
from tests.core.pusher.browser import SUCCEEDED, Browser
from tests.core.pusher.test_grants import LAPSE_S, OWN, ROOM, Place

APP = replace(test_grants.APP, provider=PROVIDER)
OLD, NEW = Signer("old"), Signer("new")
OUTAGE = FetchedKeys(error="it answered with status 503")
FETCH_S = limits.JWKS_GAP_S + 1


class Site(Place):
    """Its provider answers with `answer`."""

    def __init__(self, is_gateway: bool) -> None:
        super().__init__(is_gateway)
        self.answer = FetchedKeys(jwks(OLD))
        self.fetches = 0
        self.home.engine.pusher.provider_keys.fetch = self.fetch
        self.home.engine.pusher.configure([APP])
        self.home.advance(1)

    def fetch(self, _source, _kid, done) -> None:
        self.fetches += 1
        done(self.answer)

    def page(self, *said) -> Browser:
        page = Browser(self.core.pusher, APP)
        page.told = self.tell(page, *said)
        return page

    def later(self, page: Browser) -> list:
        self.home.advance(FETCH_S)
        return self.tell(page)


@pytest.fixture(params=["node", "gateway"])
def site(request) -> Site:
    return Site(request.param == "gateway")


@pytest.mark.parametrize("kid", ["new", None])
def test_messages_wait_for_a_new_key_and_keep_their_order(site, kid) -> None:
    site.answer = FetchedKeys(jwks(OLD, NEW))
    token = NEW.token(site.now_s, {"kid": kid}, profile={"name": "Ann"})
    left = f"{OWN}.left"
    page = site.page(SignIn(token), Join(OWN, token), Join(left, token), Quit(left), Join(ROOM, token), Ping())
    assert page.told == [("pusher:pong", {})]
    told = site.later(page)
    assert told[0][0] == "pusher:signin_success"
    assert told[-1][1]["presence"]["hash"] == {"ann": {"name": "Ann"}}
    assert (site.hears(page), site.hears(page, left)) == (True, False)
    assert site.core.pusher.token_waits.held_bytes == 0


def test_the_new_key_of_a_slow_provider_does_not_count_as_old(site) -> None:
    engine, fetched = site.home.engine, FetchedKeys(jwks(NEW))
    engine.pusher.provider_keys.fetch = lambda _source, _kid, done: engine.schedule(
        engine.time() + 3, lambda: done(fetched)
    )
    page = site.page(Join(OWN, NEW.token(site.now_s)))
    site.home.advance(3)
    assert site.later(page) == [(SUCCEEDED, {})]


def test_a_removed_key_ends_the_connections_that_have_not_renewed(site) -> None:
    staying, leaving = (site.page(Join(OWN, OLD.token(site.now_s))) for _ in range(2))
    site.answer = FetchedKeys(jwks(NEW))
    site.tell(staying, Renew(NEW.token(site.now_s)))
    assert site.later(staying) == []
    assert "removed the key" in site.end_of(leaving)
    assert site.hears(staying)


def test_keys_are_fetched_again_without_any_new_token(monkeypatch) -> None:
    monkeypatch.setattr(limits, "JWKS_REFRESH_S", 8)
    site = Site(is_gateway=True)
    page = site.page(Join(OWN, OLD.token(site.now_s)))
    site.answer = FetchedKeys(jwks())
    site.home.advance(8 + limits.JWKS_HOME_POLL_S)
    assert "removed the key" in site.end_of(page)
    assert "has no key" in site.home.engine.warnings()[FAILING_JWKS]


def test_a_revocation_holds(site) -> None:
    page = site.page(Join(OWN, OLD.token(site.now_s)))
    assert site.hears(page)
    site.revoke()
    assert "revoked" in site.end_of(page)


def test_an_outage_keeps_the_old_keys_and_asks_others_to_return(site) -> None:
    site.answer = OUTAGE
    token = NEW.token(site.now_s)
    known = site.page(Join(OWN, OLD.token(site.now_s)), Renew(token))
    unknown = site.page(Join(OWN, token))
    site.home.advance(FETCH_S)
    (_, error), code = site.later(unknown)
    assert (code, OUTAGE.error in error["message"]) == (4100, True)
    assert [data["code"] for _, data in site.tell(known)] == [4009]
    assert site.hears(known)
    assert OUTAGE.error in site.home.engine.warnings()[FAILING_JWKS]
    site.answer = FetchedKeys(jwks(OLD, NEW))
    site.home.advance(limits.JWKS_RETRY_S)
    assert FAILING_JWKS not in site.home.engine.warnings()


@pytest.mark.parametrize("held", [OUTAGE, FetchedKeys(jwks(NEW), age_s=100)], ids=["no keys", "older keys"])
def test_an_edge_keeps_its_users_at_a_home_that_knows_less(held) -> None:
    site = Site(is_gateway=True)
    page = site.page(Join(OWN, OLD.token(site.now_s)))
    keys = site.home.engine.feeds.provider_keys = ProviderKeys(site.home.registry)
    keys.fetch = lambda _source, _kid, done: done(held)
    keys.configure([APP])
    site.home.gateways[0].cut()
    site.home.gateways[0].link()
    site.home.advance(limits.JWKS_HOME_POLL_S + LAPSE_S)
    assert site.hears(page)
    assert site.page(Join(OWN, OLD.token(site.now_s))).told == [(SUCCEEDED, {})]


def test_many_unknown_keys_cause_few_fetches(site) -> None:
    pages = []
    for number in range(40):
        pages.append(site.page(Join(OWN, NEW.token(site.now_s, {"kid": str(number)}))))
        site.home.advance(limits.TICK_S)
    site.home.advance(2 * FETCH_S)
    assert [data["status"] for page in pages for _, data in site.tell(page)] == [401] * 40
    assert site.fetches <= 4


def test_many_forged_tokens_take_several_turns(site, monkeypatch) -> None:
    attempts = []
    monkeypatch.setattr(ProviderKey, "has_signed", lambda *_: attempts.append(1))
    page = site.page()
    page.session.handle([Join(OWN, OLD.token(site.now_s, jti=number)) for number in range(100)])
    assert len(attempts) <= 20
    assert [data["status"] for _, data in site.tell(page)] == [401] * 100
    assert len(attempts) == 100


def test_held_messages_are_bounded_and_go_with_their_connection(site, monkeypatch) -> None:
    monkeypatch.setattr(limits, "JWKS_CLIENT_BYTES_MAX", 5000)
    join = Join(OWN, NEW.token(site.now_s))
    assert site.page(*[join] * 10).told[-1] == 4100
    site.page(join).session.on_closed()
    assert site.core.pusher.token_waits.held_bytes == 0
    site.home.advance(FETCH_S)


def test_the_held_messages_of_one_app_leave_room_for_another(site, monkeypatch) -> None:
    join = Join(OWN, NEW.token(site.now_s))
    monkeypatch.setattr(site.core.pusher, "app_count", 2)
    site.page(*[join] * 10)
    monkeypatch.setattr(limits, "JWKS_HELD_BYTES_MAX", site.core.pusher.token_waits.held_bytes)
    assert site.page(join).told[-1] == 4100
    assert site.tell(Browser(site.core.pusher, replace(APP, id="2")), join) == []

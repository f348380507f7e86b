"""Withdrawals reach connections that have identified no user, at a node, a worker and an edge."""

from __future__ import annotations

import json

import pytest
from msgspec.structs import replace

from riverbus import limits
from riverbus.core.access.revocations import Revocations
from riverbus.core.pusher import listeners
from riverbus.core.pusher.signatures import sign
from riverbus.core.pusher.withdrawals import withdraw
from riverbus.core.sessions.access_lease import LEASE_S
from riverbus.messages.pusher import BadRequest, Join, Pong, Quit, Renew
from riverbus.messages.revocations import EVERYTHING, ONLY_TOKENS
from riverbus.wire import event_stream
from riverbus.wire.pusher.reading import read
from tests.core.fakes import FakeOutput
from tests.core.pusher.browser import Browser, say
from tests.core.pusher.test_grants import APP, OWN
from tests.core.pusher.test_withdrawals import TEAM, Site, sign_in

either_scope = pytest.mark.parametrize("scope", [TEAM, EVERYTHING])


@pytest.fixture(params=["node", "worker", "edge"])
def site(request) -> Site:
    return Site(request.param, shards=3 if request.param == "edge" else 1)


def plain(site: Site, *channels: str) -> Browser:
    """Returns a page with signatures as Laravel makes them."""
    page = site.page()
    page.subscribe(*channels, since=0)
    site.tell(page)
    return page


def ending(site: Site, page: Browser) -> tuple[str, int]:
    """Returns the error code and the close code of a page that has received nothing else."""
    (_, error), code = site.tell(page)
    return error["error_code"], code


@either_scope
def test_a_plain_subscriber_must_authorize_again_before_the_next_event(site, scope) -> None:
    page = plain(site, TEAM)
    say(site.core, TEAM, "goodbye")
    site.home.settle()
    assert site.take(scope) is None
    say(site.home.engine, TEAM, "secret")
    goodbye, (_, error), code = site.tell(page)
    assert (goodbye, error["error_code"], code) == (("said", "goodbye"), "auth_outdated", 4200)
    assert site.hears(plain(site, TEAM), TEAM)


@either_scope
def test_only_those_who_might_be_the_user_are_disturbed(site, scope) -> None:
    member, late, public, elsewhere = site.member("bob"), plain(site, TEAM), plain(site, "news"), plain(site, OWN)
    site.tell(late, sign_in(late))
    site.take(scope, "eve")
    heard = [site.hears(*each) for each in ((member, TEAM), (late, TEAM), (public, "news"), (elsewhere, OWN))]
    assert heard == [True, True, True, scope == TEAM]


@either_scope
@pytest.mark.parametrize("stage", ["not subscribed", "unsubscribed", "waiting"])
def test_an_old_signature_is_useless_on_an_older_connection(site, scope, stage, monkeypatch) -> None:
    page, held = site.page(), []
    if stage == "waiting":
        monkeypatch.setattr(site.core.registry.reads, "drive", held.append)
    if stage != "not subscribed":
        page.subscribe(TEAM)
    if stage == "unsubscribed":
        site.tell(page, Quit(TEAM))
    monkeypatch.undo()
    site.take(scope)
    for task in held:
        site.core.registry.reads.drive(task)
    if stage != "waiting":
        page.subscribe(TEAM)
    assert ending(site, page) == ("auth_outdated", 4200)
    assert not site.hears(page, TEAM)


def test_channel_data_without_a_user_identifies_nobody(site) -> None:
    page, data = site.page(), '{"role":"guest"}'
    site.tell(page, Join(TEAM, page.auth(f"{TEAM}:{data}"), data))
    site.take(TEAM)
    assert ending(site, page) == ("auth_outdated", 4200)


@pytest.mark.parametrize("is_identified", [False, True])
def test_an_old_signature_stays_useless_after_the_row_has_expired(site, is_identified) -> None:
    page = site.member() if is_identified else site.page()
    site.tell(page, Quit(TEAM))
    site.take(TEAM)
    page.session.began_at -= 2 * limits.TOKEN_TTL_S_MAX
    table = site.core.view.revocations
    assert table.expire(site.now_s + 2 * limits.TOKEN_TTL_S_MAX, 1) == 1
    assert table.last_withdrawal(APP.id, TEAM) == (0, 0)
    page.subscribe(TEAM)
    assert ending(site, page) == ("access_changed", 4200)


def test_a_bystander_resumes_without_losing_an_event(site) -> None:
    page = plain(site, TEAM)
    site.take(TEAM)
    say(site.home.engine, TEAM, "meanwhile")
    assert ending(site, page) == ("auth_outdated", 4200)
    page.connect(site.core.pusher)
    data = {"channel": TEAM, "auth": page.auth(TEAM), "since": page.last[TEAM]}
    page.say(read(json.dumps({"event": "pusher:subscribe", "data": data})))
    site.home.settle()
    assert page.take() == [("said", "meanwhile")]


def test_a_bystander_that_resumes_by_name_loses_no_event(site) -> None:
    def connect() -> Browser:
        page = site.page()
        page.session = site.core.pusher.open(page.output, page.encoders, APP, "test", web_client="a-name-of-a-page")
        page.session.greet({})
        site.home.settle()
        page.subscribe(TEAM)
        site.home.advance(1.5)
        site.tell(page, Pong())
        return page

    first = connect()
    site.take(TEAM)
    say(site.home.engine, TEAM, "meanwhile")
    assert site.tell(first)[-1] == 4200
    assert (first.take(), connect().take()) == ([], [("said", "meanwhile")])


def test_a_series_of_bans_causes_few_reconnects(site) -> None:
    page, reconnects, began = plain(site, TEAM), 0, site.home.now
    for number in range(50):
        site.take(EVERYTHING, f"user-{number}")
        assert not site.hears(page, TEAM)
        site.home.advance(limits.TICK_S)
        if page.output.is_closed:
            page, reconnects = plain(site, TEAM), reconnects + 1
    assert 2 <= reconnects <= 1 + (site.home.now - began) / limits.REAUTHORIZE_GAP_S


@either_scope
def test_a_token_without_a_user_must_be_replaced(site, scope) -> None:
    old = site.token(None)
    page = site.page(Join(TEAM, old))
    site.take(scope)
    assert not site.hears(page, TEAM)
    site.home.advance(1.2)
    assert page.output.is_closed
    [(_, refusal)] = site.page(Join(TEAM, old)).told
    assert (refusal["status"], refusal["error_code"]) == (401, "auth_outdated")
    assert site.hears(site.page(Join(TEAM, site.token(None))), TEAM)
    assert site.hears(site.page(Join(OWN, old))) == (scope == TEAM)


@pytest.mark.parametrize("user", [None, "ann"])
def test_an_old_token_cannot_prolong_a_new_one(site, user) -> None:
    old = site.token(user)
    site.page(Join(TEAM, old))
    site.take(TEAM)
    page = site.page(Join(TEAM, site.token(user, ttl_s=2)), Renew(old))
    site.home.advance(2.1)
    assert not site.hears(page, TEAM)


# --- signed URLs ------------------------------------------------------------------------------------------------------


def url(site: Site, has_issued: bool, lifetime_s: int = 600) -> dict[str, str]:
    times = {"expires": str(site.now_s + lifetime_s)} | ({"issued": str(site.now_s)} if has_issued else {})
    return times | {"auth": f"{APP.key}:{sign(APP.secret, ':'.join(['sse', *times.values(), TEAM]))}"}


def listen(site: Site, query: dict[str, str]) -> FakeOutput:
    """Opens an event stream as runtime/pusher/server.py does. Raises BadRequest."""
    pusher, output = site.core.pusher, FakeOutput()
    given = listeners.Credentials(query, [query["auth"]], "")
    channels = listeners.admit(pusher.tokens, APP, [TEAM], given, site.now_s)
    listeners.check_removals(site.core.view.revocations, channels)
    encoder = event_stream.encoder_for(APP, 1, False)
    pusher.open(output, (encoder, encoder), APP, "test", is_mute=True, kind=listeners.WebListener).listen(
        channels, None
    )
    site.home.settle()
    return output


def receives(site: Site, output: FakeOutput) -> bool:
    output.data.clear()
    say(site.home.engine, TEAM, "hello")
    site.home.settle()
    return b"hello" in output.data


@either_scope
@pytest.mark.parametrize("has_issued", [False, True])
def test_only_a_url_that_was_issued_afterward_works(site, scope, has_issued) -> None:
    used = url(site, has_issued)
    stream = listen(site, used)
    site.home.advance(2.0)
    unused, longer = url(site, has_issued), url(site, has_issued, lifetime_s=3600)
    assert receives(site, stream)
    assert site.take(scope, at=site.home.engine) is None
    assert not receives(site, stream)
    for old in (used, unused, longer):
        with pytest.raises(BadRequest, match="older than a ban or removal" if has_issued else "when it was issued"):
            listen(site, old)
    assert receives(site, listen(site, url(site, has_issued=True)))


@either_scope
def test_an_undated_url_stays_rejected_after_the_withdrawal_has_expired_and_the_table_was_reloaded(site, scope) -> None:
    old = url(site, has_issued=False, lifetime_s=10 * limits.TOKEN_TTL_S_MAX)
    site.take(scope)
    table, reloaded = site.core.view.revocations, Revocations()
    assert table.expire(site.now_s + 9 * limits.TOKEN_TTL_S_MAX, 5) == 1
    reloaded.merge(table.frozen())
    channels = listeners.admit(
        site.core.pusher.tokens, APP, [TEAM], listeners.Credentials(old, [old["auth"]], ""), site.now_s
    )
    with pytest.raises(BadRequest, match="when it was issued"):
        listeners.check_removals(reloaded, channels)


def test_an_undated_url_survives_a_revocation_of_tokens_and_the_bans_of_other_apps(site) -> None:
    old = url(site, has_issued=False)
    site.take(ONLY_TOKENS)
    outcomes: list[object] = []
    withdraw(site.home.engine.pusher, replace(APP, id="other"), "ann", EVERYTHING, 0, outcomes.append)
    site.home.advance(2.0)
    assert outcomes == [None]
    assert receives(site, listen(site, old))


def test_the_time_of_issue_is_signed_and_limits_the_lifetime(site) -> None:
    with pytest.raises(BadRequest, match="signature"):
        listen(site, url(site, has_issued=True) | {"issued": str(site.now_s + 1)})
    with pytest.raises(BadRequest, match="before expires"):
        listen(site, url(site, has_issued=True, lifetime_s=limits.TOKEN_TTL_S_MAX + 1))


# --- other ends of access ---------------------------------------------------------------------------------------------


def test_access_ends_when_its_credential_expires(site) -> None:
    page, stream = site.page(Join(TEAM, site.token(ttl_s=3))), listen(site, url(site, False, lifetime_s=3))
    site.home.advance(1.5)
    assert (site.hears(page, TEAM), receives(site, stream)) == (True, True)
    site.home.advance(1.6)
    assert (site.hears(page, TEAM), receives(site, stream)) == (False, False)


def test_a_revocation_has_ended_the_access_when_it_succeeds(site) -> None:
    ann, bob, signed = site.page(Join(OWN, site.token())), site.page(Join(OWN, site.token("bob"))), plain(site, OWN)
    assert site.take(ONLY_TOKENS, at=site.home.engine) is None
    assert ending(site, ann) == ("token_revoked", 4200)
    assert [site.hears(page) for page in (ann, bob, signed, site.page(Join(OWN, site.token())))] == [False, *[True] * 3]


def test_dropping_a_secret_ends_what_it_may_have_signed(site) -> None:
    signed, by_token, public = plain(site, TEAM), site.page(Join(TEAM, site.token())), plain(site, "news")
    site.home.engine.pusher.configure([replace(APP, secret="n" * 32)])
    site.home.advance(2 * limits.TICK_S)
    assert (ending(site, signed), ending(site, by_token)) == (("app_changed", 4200), ("token_secret_removed", 4200))
    assert site.hears(public, "news")


# --- gateways that do not answer --------------------------------------------------------------------------------------


@pytest.mark.parametrize("kind", ["worker", "edge"])
def test_a_silent_gateway_makes_a_ban_wait_until_it_has_sent_its_clients_away(kind) -> None:
    site = Site(kind)
    ann, public = site.member(), plain(site, "news")
    site.linked.up.is_stalled = site.linked.down.is_stalled = True
    assert site.take(EVERYTHING, at=site.home.engine) is None
    assert site.tell(ann)[-1] == 4200
    public.subscribe(TEAM)
    assert site.tell(public)[-1] == 4200


def test_a_gateway_that_keeps_asking_and_never_confirms_delays_a_ban() -> None:
    site = Site("edge")
    ann = site.member()
    plain(site, "news")  # the edge renews its lease only while it has clients
    site.linked.down.is_stalled = True
    site.linked.gateway._reason_to_leave = lambda: None
    began = site.home.now
    assert site.take(EVERYTHING, at=site.home.engine) is None
    assert (site.home.now - began > LEASE_S, ann.output.is_closed) == (True, True)
    assert not site.core.registry.access_lease.is_held
    site.linked.down.is_stalled = False
    site.home.advance(2.0)
    assert site.core.pusher.refusal(APP.key) is None

"""A removal reaches connections that have identified no user, and a ban does not: at a node, a worker and an edge."""

from __future__ import annotations

import json

import pytest
from msgspec.structs import replace

from riverbus import limits
from riverbus.core.access.revocations import Revocations
from riverbus.core.pusher import listeners
from riverbus.core.pusher.signatures import sign
from riverbus.core.pusher.unidentified import GAPS_S
from riverbus.core.pusher.withdrawals import withdraw
from riverbus.core.sessions.access_lease import LEASE_S
from riverbus.messages.pusher import BadRequest, Join, Pong, Quit, Renew, Webhook
from riverbus.messages.revocations import EVERYTHING, ONLY_TOKENS, Revocation
from riverbus.wire import event_stream
from riverbus.wire.pusher.reading import read
from tests.core.fakes import FakeOutput
from tests.core.pusher.browser import SUCCEEDED, Browser, say
from tests.core.pusher.test_grants import APP, OWN
from tests.core.pusher.test_withdrawals import TEAM, Site, named, sign_in

either_scope = pytest.mark.parametrize("scope", [TEAM, EVERYTHING])
HOOKED = replace(APP, webhooks=(Webhook(url="https://backend"),), grace_s=0.0)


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


def test_a_plain_subscriber_must_authorize_again_before_the_next_event(site) -> None:
    page = plain(site, TEAM)
    say(site.core, TEAM, "goodbye")
    site.home.settle()
    assert site.take(TEAM) is None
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
    assert heard == [True] * 4


@pytest.mark.parametrize("stage", ["not subscribed", "unsubscribed", "waiting"])
def test_an_old_signature_is_useless_on_an_older_connection(site, stage, monkeypatch) -> None:
    page, held = site.page(), []
    if stage == "waiting":
        monkeypatch.setattr(site.core.registry.reads, "drive", held.append)
    if stage != "not subscribed":
        page.subscribe(TEAM)
    if stage == "unsubscribed":
        site.tell(page, Quit(TEAM))
    monkeypatch.undo()
    site.take(TEAM)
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


def resume(site: Site, page: Browser) -> list[str]:
    """Reconnects as resume.js does, and returns the names of the events after the confirmation."""
    page.session.on_closed()
    page.connect(site.core.pusher)
    data = {"channel": TEAM, "auth": page.auth(TEAM), "since": page.last[TEAM]}
    return [event for event, _ in site.tell(page, read(json.dumps({"event": "pusher:subscribe", "data": data})))[1:]]


def test_a_bystander_resumes_without_losing_an_event_also_much_later(site) -> None:
    page = plain(site, TEAM)
    site.take(TEAM)
    say(site.home.engine, TEAM, "meanwhile")
    assert ending(site, page) == ("auth_outdated", 4200)
    assert resume(site, page) == ["said"]
    site.home.advance(limits.REAUTHORIZE_S + 1)
    page.session.on_closed()
    say(site.home.engine, TEAM, "in a tunnel")
    assert resume(site, page) == ["said"]


@pytest.mark.parametrize("last_removal", [None, "ann", "eve"])
def test_a_user_who_is_admitted_again_later_resumes_with_a_gap(site, last_removal) -> None:
    page = plain(site, TEAM)
    site.take(TEAM)
    say(site.home.engine, TEAM, "meanwhile")
    site.tell(page)
    site.home.advance(limits.REAUTHORIZE_S + 1)
    if last_removal:
        site.take(TEAM, last_removal)
    assert resume(site, page) == ["pusher:gap"]
    assert site.hears(page, TEAM)


def test_an_event_that_overtakes_a_removal_is_no_proof_of_a_later_admission(site) -> None:
    page = plain(site, TEAM)
    site.home.advance(1.0)
    say(site.home.engine, TEAM, "from a shard that is ahead")
    site.tell(page)
    stamp = 1000 * (site.core.time_ms(0) - 500)
    site.core.view.revocations.merge([Revocation(APP.id, "ann", site.now_s, TEAM, stamp)])
    site.core.pusher.follow_withdrawals()
    say(site.home.engine, TEAM, "meanwhile")
    site.home.advance(limits.REAUTHORIZE_S + 1)
    assert resume(site, page) == ["pusher:gap"]


def by_name(site: Site, is_admitted: bool = True) -> Browser:
    page = site.page()
    page.session = site.core.pusher.open(page.output, page.encoders, APP, "test", web_client="a-name-of-a-page")
    page.session.greet({})
    site.home.settle()
    if is_admitted:
        page.subscribe(TEAM)
    site.home.advance(1.5)
    site.tell(page, Pong())
    return page


def test_a_bystander_that_resumes_by_name_loses_no_event_also_much_later(site) -> None:
    first = by_name(site)
    site.take(TEAM)
    say(site.home.engine, TEAM, "meanwhile")
    assert site.tell(first)[-1] == 4200
    second = by_name(site)
    assert (first.take(), second.take()) == ([], [("said", "meanwhile")])
    site.home.advance(limits.REAUTHORIZE_S)
    second.session.on_closed()
    say(site.home.engine, TEAM, "in a tunnel")
    assert by_name(site).take()[-1] == ("said", "in a tunnel")


def test_a_user_who_is_admitted_again_later_resumes_by_name_with_a_gap(site) -> None:
    by_name(site)
    site.take(TEAM)
    say(site.home.engine, TEAM, "meanwhile")
    page = by_name(site, is_admitted=False)
    site.home.advance(limits.REAUTHORIZE_S)
    page.subscribe(TEAM)
    assert [event for event, _ in site.tell(page) if event != "pusher:ping"][1:] == ["pusher:gap"]


def hooks(site: Site) -> set[str]:
    tables = [machine.keyspace.tables for machine in site.home.engine.machines]
    return {hook.name for each in tables for _, hook in each.hooks.waiting}


def hooked_page(site: Site, *channels: str) -> Browser:
    page = Browser(site.core.pusher, HOOKED)
    page.subscribe(*channels)
    site.tell(page)
    return page


def test_bans_disturb_no_connection_and_no_credential_that_identifies_nobody(site) -> None:
    site.home.engine.pusher.configure([HOOKED])
    site.home.advance(2 * limits.TICK_S)
    crowd = [hooked_page(site, f"private-user-{number}", TEAM) for number in range(40)]
    token, urls, idle, old = site.token(None), [url(site, True), url(site, False)], site.page(), site.page()
    old.session.began_at -= 2 * limits.TOKEN_TTL_S_MAX
    crowd.append(site.page(Join(TEAM, token)))
    streams, began = [listen(site, each) for each in urls], site.home.now
    for number in range(10):
        assert site.take(EVERYTHING, f"stranger-{number}") is None
        say(site.home.engine, TEAM, number)
        assert [site.tell(page) for page in crowd] == [[("said", str(number))]] * len(crowd)
    assert site.home.now - began < 5  # no ban has waited for the next second
    idle.subscribe(TEAM)
    site.tell(old, named(old, TEAM, "bob"))
    assert all(site.hears(page, TEAM) for page in (idle, old, site.page(Join(TEAM, token))))
    assert all(receives(site, stream) for stream in (*streams, *[listen(site, each) for each in urls]))
    assert hooks(site) == {"channel_occupied"}


def test_a_removal_reports_a_channel_as_vacated_only_if_its_subscriber_stays_away(site) -> None:
    site.home.engine.pusher.configure([HOOKED])
    site.home.advance(2 * limits.TICK_S)
    hooked_page(site, OWN, TEAM)
    site.take(TEAM)
    site.home.advance(4.0)
    hooked_page(site, OWN, TEAM)
    site.home.advance(limits.REAUTHORIZE_S)
    assert hooks(site) == {"channel_occupied"}
    site.take(TEAM)
    site.home.advance(limits.REAUTHORIZE_S + 1)
    assert "channel_vacated" in hooks(site)


@pytest.mark.parametrize(("has_token", "backend_s"), [(False, 0.2), (False, 2.5), (True, 0.2)])
def test_a_series_of_removals_lets_a_newcomer_in_and_withholds_nothing(site, has_token, backend_s) -> None:
    answers, page, connections, heard, began = [], None, 0, 0, site.home.now
    for number in range(200):
        if number % 2:
            withdraw(site.home.engine.pusher, APP, f"user-{number}", TEAM, 0, answers.append)
        if page is None or page.output.is_closed:
            page, is_in, connections, ready_at = site.page(), False, connections + 1, site.home.now + backend_s
            auth = site.token(None) if has_token else page.auth(TEAM)
        if not is_in and site.home.now >= ready_at:
            is_in = site.tell(page, Join(TEAM, auth)) == [(SUCCEEDED, {})]
            auth, ready_at = site.token(None) if has_token else auth, site.home.now + backend_s
        if is_in:
            assert site.hears(page, TEAM) or page.output.is_closed
            heard += 1
        site.home.advance(0.1)
    assert heard > 60
    assert connections <= 3 + (site.home.now - began) / limits.REAUTHORIZE_GAP_S
    site.home.advance(GAPS_S[-1] + 2)
    assert answers == [None] * 100


def test_removals_from_a_channel_of_identified_users_do_not_wait(site) -> None:
    bob, began = site.member("bob"), site.home.now
    assert [site.take(TEAM, user) for user in "xyz"] == [None] * 3
    assert (site.home.now - began < 1, site.hears(bob, TEAM)) == (True, True)


def test_a_token_without_a_user_must_be_replaced(site) -> None:
    old = site.token(None)
    page = site.page(Join(TEAM, old))
    withdraw(site.home.engine.pusher, APP, "ann", TEAM, 0, lambda _: None)
    for _ in range(20):
        if site.hears(page, TEAM):
            site.home.advance(0.1)
    assert page.output.is_closed
    [(_, refusal)] = site.page(Join(TEAM, old)).told
    assert (refusal["status"], refusal["error_code"]) == (401, "auth_outdated")
    assert site.hears(site.page(Join(TEAM, site.token(None))), TEAM)
    assert site.hears(site.page(Join(OWN, old)))


@pytest.mark.parametrize("user", [None, "ann"])
def test_an_old_token_cannot_prolong_a_new_one(site, user) -> None:
    old = site.token(user)
    site.page(Join(TEAM, old))
    site.take(TEAM)
    page = site.page(Join(TEAM, site.token(user, ttl_s=2)), Renew(old))
    site.home.advance(2.1)
    assert not site.hears(page, TEAM)


# --- signed URLs ------------------------------------------------------------------------------------------------------


def url(site: Site, has_issued: bool, lifetime_s: int = 600, name: str = TEAM) -> dict[str, str]:
    times = {"expires": str(site.now_s + lifetime_s)} | ({"issued": str(site.now_s)} if has_issued else {})
    return times | {"auth": f"{APP.key}:{sign(APP.secret, ':'.join(['sse', *times.values(), name]))}"}


def listen(site: Site, query: dict[str, str], name: str = TEAM, since: int | None = None) -> FakeOutput:
    """Opens an event stream as runtime/pusher/server.py does. Raises BadRequest."""
    pusher, output = site.core.pusher, FakeOutput()
    given = listeners.Credentials(query, [query["auth"]], "")
    channels = listeners.admit(pusher.tokens, APP, [name], given, site.now_s)
    listeners.check_removals(pusher, channels)
    encoder = event_stream.encoder_for(APP, 1, False)
    pusher.open(output, (encoder, encoder), APP, "test", is_mute=True, kind=listeners.WebListener).listen(
        channels, since
    )
    site.home.settle()
    return output


def receives(site: Site, output: FakeOutput) -> bool:
    output.data.clear()
    say(site.home.engine, TEAM, "hello")
    site.home.settle()
    return b"hello" in output.data


@pytest.mark.parametrize("has_issued", [False, True])
def test_only_a_url_that_was_issued_afterward_works(site, has_issued) -> None:
    used = url(site, has_issued)
    stream = listen(site, used)
    site.home.advance(2.0)
    unused, longer = url(site, has_issued), url(site, has_issued, lifetime_s=3600)
    assert receives(site, stream)
    assert site.take(TEAM, at=site.home.engine) is None
    assert not receives(site, stream)
    for old in (used, unused, longer):
        with pytest.raises(BadRequest, match="older than a removal" if has_issued else "when it was issued"):
            listen(site, old)
    assert receives(site, listen(site, url(site, has_issued=True)))


def test_an_undated_url_stays_rejected_after_the_removal_has_expired_and_the_table_was_reloaded(site) -> None:
    old = url(site, has_issued=False, lifetime_s=10 * limits.TOKEN_TTL_S_MAX)
    site.take(TEAM)
    table, reloaded = site.core.view.revocations, Revocations()
    assert table.expire(site.now_s + 9 * limits.TOKEN_TTL_S_MAX, 5) == 1
    reloaded.merge(table.frozen())
    site.core.view.revocations = reloaded
    with pytest.raises(BadRequest, match="when it was issued"):
        listen(site, old)


def test_an_undated_url_survives_removals_from_other_channels_up_to_a_limit(site, monkeypatch) -> None:
    monkeypatch.setattr(limits, "UNDATED_CHANNELS_MAX", 3)
    old = url(site, has_issued=False)
    site.take(ONLY_TOKENS)
    assert site.take(TEAM, app=replace(APP, id="other")) is None
    for name in "aabc":
        site.take(f"private-{name}")
    assert receives(site, listen(site, old))
    site.take("private-d")
    with pytest.raises(BadRequest, match="when it was issued"):
        listen(site, url(site, has_issued=False, name="private-d"), "private-d")


@pytest.mark.parametrize("is_open", [False, True])
def test_a_url_reads_earlier_events_only_if_the_app_allows_it(site, is_open, monkeypatch) -> None:
    monkeypatch.setitem(globals(), "APP", replace(APP, open_history=(TEAM,) * is_open))
    say(site.home.engine, TEAM, "earlier")
    site.home.settle()
    stream = listen(site, url(site, has_issued=True), since=5)
    assert (b'"earlier"' in stream.data or b"data: earlier" in stream.data) == is_open
    assert (b"history_not_granted" in stream.data) != is_open
    assert receives(site, stream)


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

"""Long work in shard 0 lets a gateway's access lease lapse. Its clients wait, and only withdrawn access ends."""

from contextlib import contextmanager
from unittest.mock import patch

import msgspec
import pytest

from riverbus import limits
from riverbus.commands import WithdrawAccess
from riverbus.core.model.counters import ACCESS_UNCONFIRMED, USER_REVOKED, WEB_ACCESS_ENDED
from riverbus.core.ports.writes import submit_one
from riverbus.core.sessions.access_lease import LEASE_S
from riverbus.messages import NotAccepted
from riverbus.messages.pusher import ClientEvent, Join, Ping, Quit, Renew
from riverbus.messages.revocations import EVERYTHING
from tests.core.gateway.rig import Home
from tests.core.gateway.test_http_streams import Get
from tests.core.gateway.test_rights import BOB, bob_at
from tests.core.long_work import long_entry, name_in
from tests.core.pusher.browser import SUCCEEDED, say
from tests.core.pusher.test_grants import APP
from tests.core.pusher.test_withdrawals import Site, named


class Busy(Site):
    """A gateway whose channels and keys are in shard 1, so that they are not ordered after changes of access."""

    def __init__(self, kind: str) -> None:
        super().__init__(kind, shards=2)
        engine = self.home.engine
        self.channel = name_in(engine, 1, "private-", APP.prefix).decode()
        self.room = name_in(engine, 1, "presence-", APP.prefix).decode()
        self.key = name_in(engine, 1, "key").decode()
        self.admin = self.home.connect()

    @contextmanager
    def lapse(self):
        self.home.advance(1.5)
        with patch.object(Home, "has_log_work", False), long_entry(self.home.engine):
            self.home.advance(LEASE_S + 2)
            assert not self.core.registry.access_lease.is_held
            yield
            self.home.advance(LEASE_S + 2)  # a renewal that began after the lapse would time out by now
        self.home.advance(1.5)

    def say(self, event: str) -> None:
        say(self.home.engine, self.channel, event)
        self.home.advance(0.5)

    @property
    def drops(self) -> dict[str, int]:
        return {reason: count for reason, count in self.core.registry.counters.dropped.items() if count}


@pytest.fixture(params=["worker", "edge"])
def site(request) -> Busy:
    return Busy(request.param)


def test_a_private_subscriber_stays_connected_and_misses_nothing(site) -> None:
    page, public = site.page(Join(site.channel, site.token())), site.page(Join("news"))
    with site.lapse():
        site.say("first")
        assert site.tell(page, Ping()) == site.tell(public, Ping()) == [("pusher:pong", {})]
    site.say("second")
    assert page.take() == [("said", "first"), ("said", "second")]
    assert site.drops == {}


def test_a_token_can_be_renewed_during_the_lapse(site) -> None:
    page = site.page(Join(site.channel, site.token(ttl_s=20)))
    with site.lapse():
        page.say(Renew(site.token()))
    assert site.hears(page, site.channel)


def test_subscriptions_wait_and_client_events_are_refused(site) -> None:
    page, late = site.page(Join(site.channel, site.token())), site.page()
    other = site.page(Join(site.channel, site.token("bob")))
    with site.lapse():
        assert site.tell(late, Join(site.channel, site.token())) == []
        assert not late.session.is_subscriber
        assert site.tell(page, ClientEvent("client-typing", site.channel, msgspec.Raw(b"1"))) == []
    assert [event for event, _ in site.tell(late)] == [SUCCEEDED]
    assert [data["code"] for _, data in site.tell(page)] == [4301]
    assert site.tell(other) == []


@pytest.mark.parametrize("has_quit", [False, True])
@pytest.mark.parametrize("is_ban", [False, True])
def test_a_withdrawal_discards_the_withheld_events_of_its_user_only(site, is_ban, has_quit) -> None:
    ann, bob = (site.page(Join(site.channel, site.token(user))) for user in ("ann", "bob"))
    with site.lapse():
        submit_one(
            site.home.engine, 0, WithdrawAccess(APP.id, "ann", site.now_s, EVERYTHING if is_ban else site.channel)
        )
        site.say("secret")
        ann.say(*[Quit(site.channel)] * has_quit)
    (event, _), code = site.tell(ann)
    assert (event, code) == ("pusher:error", 4009 if is_ban else 4200)
    assert bob.take() == [("said", "secret")]
    assert site.drops == {WEB_ACCESS_ENDED: 1}


def test_changes_of_presence_are_withheld_too(site) -> None:
    ann = site.page()
    site.tell(ann, named(ann, site.room))
    with site.lapse():
        site.core, gateway = site.home.engine, site.core
        bob = site.page()
        bob.say(named(bob, site.room, "bob"))
        site.core = gateway
        site.home.advance(1.0)
        assert site.tell(ann) == []
    assert [event for event, _ in site.tell(ann)] == ["pusher_internal:member_added"]


def test_stream_readers_pause_and_continue(site, monkeypatch) -> None:
    monkeypatch.setattr(limits, "STREAM_LONG_POLL_S", 10 * LEASE_S)
    site.admin.do(f"XADD {site.key} 1-1 data 1")
    poll, events = (Get(site.core, live=live, key=site.key.encode(), app=APP) for live in ("long-poll", "sse"))
    with site.lapse():
        site.admin.send(f"XADD {site.key} 2-1 data 2")
        site.home.advance(1.0)
        assert site.admin.read() == [b"2-1"]
        assert poll.got == events.events == []
    assert poll.got == events.events == [2]
    assert site.drops == {}


@pytest.mark.parametrize("change", ["", "ACL DELUSER bob", "ACL SETUSER bob resetchannels resetkeys"])
@pytest.mark.parametrize("is_subscriber", [False, True])
def test_a_redis_listener_receives_withheld_output_unless_its_user_has_changed(site, is_subscriber, change) -> None:
    site.admin.do(BOB)
    site.home.advance(0.5)
    bob, writer = bob_at(site.linked), site.home.connect()
    bob.do(f"SUBSCRIBE {site.key}" if is_subscriber else f"XREAD BLOCK 0 STREAMS {site.key} 0")
    with site.lapse():
        if change:
            site.admin.send(change)
        writer.send(f"PUBLISH {site.key} secret" if is_subscriber else f"XADD {site.key} 1-1 data secret")
        site.home.advance(1.0)
        assert writer.read()
        bob.send("RESET")
        site.home.advance(1.0)
        assert (bob.read(), bob.is_cut) == ([], False)
    assert ("secret" in str(bob.read()), bob.is_cut) == (not change, bool(change))
    assert site.drops == ({USER_REVOKED: 1} if change else {})


@pytest.mark.parametrize("user", ["bob", "carol"])
def test_a_subscriber_that_has_stopped_sending_is_still_judged_by_its_own_user(site, user, monkeypatch) -> None:
    monkeypatch.setattr(limits, "CLOSE_LINGER_S", 10 * LEASE_S)
    site.admin.do(f"{BOB} -set")
    site.home.advance(0.5)
    bob = bob_at(site.linked)
    bob.do(f"SUBSCRIBE {site.key}")
    with site.lapse():
        site.admin.send(f"ACL SETUSER {user} resetchannels")
        site.home.connect().send(f"PUBLISH {site.key} secret")
        site.home.advance(1.0)
        bob.session.finish()
    assert bob.messages() == ([] if user == "bob" else [b"secret"])


def test_clients_are_disconnected_with_a_reason_if_the_lease_cannot_be_renewed(site, monkeypatch) -> None:
    site.admin.do(BOB, f"XADD {site.key} 1-1 data 1")
    site.home.advance(0.5)
    page, public, bob = site.page(Join(site.channel, site.token())), site.page(Join("news")), bob_at(site.linked)
    bob.do("SUBSCRIBE news")
    reader = Get(site.core, live="sse", key=site.key.encode(), app=APP)
    site.home.advance(1.5)
    monkeypatch.setattr(site.home.engine, "await_strict_read_index", lambda _, done: done(NotAccepted("no leader")))
    site.home.advance(LEASE_S + 2)
    assert [each.output.is_closed for each in (page, reader, public)] == [True, True, False]
    assert bob.is_cut
    assert site.drops == {ACCESS_UNCONFIRMED: 3}

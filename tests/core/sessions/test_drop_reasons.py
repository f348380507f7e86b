"""Each connection that the server ends is counted exactly once, under a reason that is logged."""

import pytest
from msgspec.structs import replace

from riverbus.core.model import counters
from riverbus.core.pusher.drop_reasons import drop_reason_of
from riverbus.messages.pusher import Failure, Join
from riverbus.messages.refusals import Cause
from riverbus.messages.revocations import EVERYTHING
from tests.core.gateway.test_http_streams import Get
from tests.core.gateway.test_rights import BOB, bob_at
from tests.core.pusher.test_grants import APP, OWN
from tests.core.pusher.test_withdrawals import Site

NORMAL_ENDS = {Cause.READ_ENDED, Cause.READ_TIMED_OUT, Cause.CLIENT_GONE}


@pytest.fixture(params=["node", "worker"])
def site(request) -> Site:
    return Site(request.param)


def drops_of(site: Site) -> dict[str, int]:
    """Returns the node's counts, once they include those of its worker."""
    site.home.advance(3.0)
    found = {reason: count for reason, count in site.home.registry.counters.dropped.items() if count}
    assert all(counters.REASONS[reason] for reason in found)
    return found


def test_every_cause_but_a_normal_end_has_a_logged_reason() -> None:
    assert {cause for cause in Cause if drop_reason_of(cause) is None} == NORMAL_ENDS
    assert all(counters.REASONS[drop_reason_of(cause)] for cause in set(Cause) - NORMAL_ENDS)


@pytest.mark.parametrize("how", ["fail", "send_away", "end_access"])
def test_a_final_error_counts_once_however_it_is_sent(site, how) -> None:
    page = site.page(Join(OWN, site.token()))
    for _ in range(2):
        getattr(page.session, how)(Failure(4100, Cause.MEMBER_NOT_STORED()))
    assert drops_of(site) == {counters.WEB_FAILED: 1}


WEB_ENDS = {
    counters.WEB_ACCESS_ENDED: lambda site, _: site.take(EVERYTHING),
    counters.TOKEN_EXPIRED: lambda site, _: site.home.advance(20.0),
    counters.APP_CHANGED: lambda site, _: site.home.engine.pusher.configure([replace(APP, is_enabled=False)]),
    counters.PROTOCOL_ERROR: lambda _, page: page.session.on_close_frame(Cause.FRAME_INVALID.socket_code, "bad"),
}


@pytest.mark.parametrize("reason", WEB_ENDS)
def test_the_end_of_a_web_client_is_counted(site, reason) -> None:
    WEB_ENDS[reason](site, site.page(Join(OWN, site.token(ttl_s=10))))
    assert drops_of(site) == {reason: 1}


@pytest.mark.parametrize("live", ["long-poll", "sse"])
@pytest.mark.parametrize("reason", [counters.APP_CHANGED, counters.NODE_UNFIT])
def test_the_end_of_a_stream_reader_is_counted(site, live, reason) -> None:
    site.home.connect().do("XADD s 1-1 data 1")
    Get(site.core, live=live, app=APP)
    site.home.settle()
    if reason == counters.APP_CHANGED:
        site.home.engine.pusher.configure([])
    else:
        for send_away in list(site.core.registry.listeners.of_web()):
            send_away()
    assert drops_of(site) == {reason: 1}


REDIS_ENDS = {
    "kill": (counters.CLIENT_KILLED, lambda admin, _: admin.do("CLIENT KILL USER bob")),
    "kill itself": (counters.CLIENT_KILLED, lambda _, bob: bob.do("CLIENT KILL USER bob SKIPME no")),
    "deleted user": (counters.USER_REVOKED, lambda admin, _: admin.do("ACL DELUSER bob")),
    "bad input": (counters.PROTOCOL_ERROR, lambda _, bob: bob._read(b"*1\r\n?\r\n")),
    "drain": (counters.NODE_STOPPING, lambda _, bob: bob.session.let_go()),
    "stop": (counters.NODE_STOPPING, lambda _, bob: bob.session.stop()),
    "quit": (None, lambda _, bob: bob.do("QUIT")),
}


@pytest.mark.parametrize("how", REDIS_ENDS)
def test_the_end_of_a_redis_client_is_counted_unless_it_quits(site, how) -> None:
    admin = site.home.connect()
    admin.do(BOB)
    site.home.advance(0.5)
    bob = bob_at(getattr(site, "linked", site.home))
    reason, end = REDIS_ENDS[how]
    end(admin, bob)
    assert drops_of(site) == ({} if reason is None else {reason: 1})
    assert bob.is_cut

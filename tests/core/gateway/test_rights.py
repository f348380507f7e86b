"""A change of rights takes effect at its position in the log, at a node and at a gateway, however far behind."""

import pytest

from riverbus import limits

BOB = "ACL SETUSER bob on >old ~* &* +@all"
NEW_BOB = ("ACL DELUSER bob", "ACL SETUSER bob on >new ~* &* +@all")
SUBSCRIPTIONS = [
    ("SUBSCRIBE c", "PUBLISH"),
    ("PSUBSCRIBE c*", "PUBLISH"),
    ("SSUBSCRIBE c", "SPUBLISH"),
    ("BUS.SUBSCRIBE c", "PUBLISH"),
    ("CLIENT SETNAME durable:d;SUBSCRIBE c", "PUBLISH"),
]


@pytest.fixture
def admin(home):
    client = home.connect()
    client.do(BOB)
    return client


def bob_at(where, password="old"):
    client = where.connect()
    assert client.do(f"AUTH bob {password}") == b"OK"
    return client


def away(linked, monkeypatch, has_ring):
    linked.cut()
    if not has_ring:
        monkeypatch.setattr(limits, "FEED_RING_BYTES", 0)


@pytest.mark.parametrize("is_at_gateway", [False, True])
def test_a_new_user_of_the_same_name_does_not_inherit_connections(home, linked, admin, is_at_gateway):
    bob = bob_at(linked if is_at_gateway else home)
    admin.do(*NEW_BOB)
    assert bob.is_cut
    assert bob_at(linked if is_at_gateway else home, "new").do("SET k v") == b"OK"


@pytest.mark.parametrize("is_at_gateway", [False, True])
@pytest.mark.parametrize("is_restored", [False, True])
@pytest.mark.parametrize(("subscribe", "publish"), SUBSCRIPTIONS)
def test_a_subscriber_gets_what_precedes_the_change_in_its_entry_and_no_more(
    home, linked, admin, subscribe, publish, is_restored, is_at_gateway
):
    bob = bob_at(linked if is_at_gateway else home)
    bob.do(*subscribe.split(";"))
    restore = ["ACL SETUSER bob allchannels"] * is_restored
    admin.do(f"{publish} c before", "ACL SETUSER bob resetchannels", f"{publish} c secret", *restore)
    assert (bob.messages(), bob.is_cut) == ([b"before"], True)


def test_a_subscriber_with_more_channels_than_a_turn_ends_gets_no_more(home, admin):
    bob = bob_at(home)
    names = [f"c{number}" for number in range(limits.QUANTUM_US // 4)]
    bob.do("SUBSCRIBE " + " ".join(names))
    admin.do("ACL SETUSER bob resetchannels", f"PUBLISH {names[-1]} secret")
    assert (bob.messages(), bob.is_cut) == ([], True)


@pytest.mark.parametrize("has_ring", [True, False])
@pytest.mark.parametrize("is_restored", [False, True])
def test_an_edge_that_was_away_delivers_nothing_from_after_the_change(
    monkeypatch, home, linked, admin, has_ring, is_restored
):
    monkeypatch.setattr(limits, "FEED_WORK_PER_TURN", 0)
    bob, other = bob_at(linked), linked.connect()
    for each in (bob, other):
        each.do("SUBSCRIBE c")
    away(linked, monkeypatch, has_ring)
    for line in ["PUBLISH c before"] * 3 + ["ACL SETUSER bob resetchannels"] + ["PUBLISH c secret"] * 5:
        admin.do(line)
    admin.do(*["ACL SETUSER bob allchannels"] * is_restored)
    linked.link()
    home.settle()
    assert (bob.messages(), bob.is_cut) == ([b"before"] * 3 * has_ring, True)
    assert other.messages() == [b"before"] * 3 + [b"secret"] * 5


@pytest.mark.parametrize("has_ring", [True, False])
def test_an_edge_that_was_away_closes_only_the_connections_of_a_deleted_user(
    monkeypatch, home, linked, admin, has_ring
):
    admin.do("ACL SETUSER ann on >a &c +@all")
    bob, ann = bob_at(linked), linked.connect()
    ann.do("AUTH ann a", "SUBSCRIBE c")
    away(linked, monkeypatch, has_ring)
    admin.do(*NEW_BOB, "ACL SETUSER ann &d resetpass >b", "PUBLISH c m")
    linked.link()
    home.settle()
    assert (bob.is_cut, ann.is_cut, ann.messages()) == (True, False, [b"m"])


def test_a_gateway_that_is_behind_cannot_write_for_a_deleted_user(home, linked, admin):
    bob = bob_at(linked)
    home.advance(4.5)  # its proxy is released
    linked.down.is_stalled = True
    assert admin.do(*NEW_BOB) == []  # the gateway has not confirmed the change
    bob.do("SET k v")
    assert home.connect().do("GET k") is None


def test_a_login_is_not_undone_by_an_earlier_deletion_that_the_gateway_gets_late(monkeypatch, home, linked, admin):
    monkeypatch.setattr(limits, "FEED_WORK_PER_TURN", 0)
    monkeypatch.setattr(limits, "FEED_BACKLOG_BYTES", 0)
    for line in ["SET k v"] * 5 + [*NEW_BOB]:
        admin.do(line)
    bob = linked.connect()
    bob.do("AUTH bob new")
    monkeypatch.setattr(limits, "FEED_BACKLOG_BYTES", 10_000)
    home.advance(0.2)
    assert bob.do("GET k") == [b"OK", b"v"]


@pytest.mark.parametrize(("change", "kept"), [(NEW_BOB, []), (["ACL SETUSER bob resetchannels &open"], [b"1", b"3"])])
def test_a_gateway_that_lags_publishes_nothing_with_a_lost_right(home, linked, admin, change, kept):
    bob, other, listener = bob_at(linked), linked.connect(), home.connect()
    listener.do("SUBSCRIBE open secret other")
    home.advance(0.2)  # the gateway obtains its lease
    linked.down.is_stalled = True
    admin.do(*change)
    bob.do("PUBLISH open 1", "PUBLISH secret 2", "PUBLISH open 3")
    other.do("PUBLISH other 4")
    linked.down.is_stalled = False
    home.advance(0.2)
    assert listener.messages() == [*kept, b"4"]
    assert "NOPERM" in str(bob.read()[1])
    assert other.read() == [1]

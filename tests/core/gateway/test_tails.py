"""XREAD BLOCK at a gateway answers as a node does, and needs no proxy at a stream's tail."""

import pytest

from riverbus import limits
from tests.core.gateway.one_server import info
from tests.core.gateway.rig import Home
from tests.core.gateway.test_writes import proxies

READ = "XREAD BLOCK 0 STREAMS s 1-1"
CHANGES = {
    "entries": ["XADD s 2-1 a b", "XADD s 2-2 c d"],
    "trimmed by xadd": ["XADD s 2-1 a b", "XADD s MAXLEN 1 2-2 c d"],
    "trimmed at once": ["XADD s MAXLEN 0 2-1 a b"],
    "xtrim": ["XADD s 2-1 a b", "XADD s 2-2 c d", "XTRIM s MAXLEN 1"],
    "xdel": ["XADD s 2-1 a b", "XADD s 2-2 c d", "XDEL s 2-2"],
    "deleted": ["XADD s 2-1 a b", "DEL s"],
    "made anew": ["XADD s 9-1 a b", "DEL s", "XADD s 2-1 c d"],
    "another type": ["XADD s 2-1 a b", "SET s x"],
    "deleted, then another type": ["DEL s", "SET s x"],
    "renamed away": ["XADD s 2-1 a b", "RENAME s {s}2"],
    "renamed here": ["XADD {s}2 3-1 c d", "RENAME {s}2 s"],
    "flushed": ["XADD s 2-1 a b", "FLUSHALL"],
    "erased": ["XADD s 2-1 a b", "BUS.ERASE s"],
    "expired": ["XADD s 2-1 a b", "PEXPIRE s 0"],
}


@pytest.fixture
def writer(home):
    client = home.connect()
    client.do("XADD s 1-1 a b")
    return client


def ids(reply):
    return [id_ for _, entries in reply for id_, _ in entries]


def story(has_gateway, changes, is_blocked, version=2):
    home = Home()
    writer, reader = home.connect(), (home.add_gateway() if has_gateway else home).connect(version)
    writer.do("XADD s 1-1 a b")
    reader.do(READ if is_blocked else "XREAD BLOCK 1 STREAMS s 1-1")
    home.advance(0.1)
    writer.do("MULTI", *changes, "EXEC") if is_blocked else [writer.do(each) for each in changes]
    return repr([reader.do(READ), writer.do("DEL s", "XADD s 50-1 e f"), reader.read()])


@pytest.mark.parametrize("is_blocked", [True, False])
@pytest.mark.parametrize("changes", CHANGES.values(), ids=CHANGES)
def test_a_reader_sees_what_it_would_at_a_node(changes, is_blocked):
    assert story(True, changes, is_blocked) == story(False, changes, is_blocked)


def test_resp3_has_its_map():
    assert story(True, CHANGES["entries"], True, 3) == story(False, CHANGES["entries"], True, 3)


def test_a_reader_that_comes_back_at_once_needs_no_proxy(home, linked, writer):
    reader = linked.connect()
    reader.do("XREAD BLOCK 0 STREAMS s $")
    first, second, third = writer.do(*["XADD s * a b"] * 3)
    assert ids(*reader.read()) == [first, second, third]
    assert ids(reader.do([b"XREAD", b"COUNT", b"1", b"BLOCK", b"0", b"STREAMS", b"s", first])) == [second]
    assert proxies(home) == 0


def test_exact_trims_and_new_streams_in_other_databases_need_no_proxy(home, linked, writer):
    reader = linked.connect()
    writer.do("SELECT 2")
    reader.do("SELECT 2")
    for number in range(5):
        reader.do(f"XREAD BLOCK 0 STREAMS s {number}-0")
        writer.do(f"XADD s MAXLEN 1 {number + 1}-0 a b")
        assert reader.read() == [[[b"s", [[b"%d-0" % (number + 1), [b"a", b"b"]]]]]]
    assert proxies(home) == 0


def test_a_read_waits_for_a_feed_that_lags(home, linked, writer):
    reader = linked.connect()
    reader.do(READ)
    writer.do("XADD s 2-1 a b")
    reader.read()
    linked.down.is_stalled = True
    writer.do("XADD s 3-1 a b")
    assert reader.do(READ) == []
    linked.down.is_stalled = False
    assert ids(reader.do()) == [b"2-1", b"3-1"]


def test_a_stream_whose_time_is_over_is_not_read(home, linked, writer):
    reader = linked.connect()
    reader.do(READ)
    writer.do("XADD s 2-1 a b", "PEXPIRE s 20")
    reader.read()
    home.now += 0.03
    assert reader.do(READ) == []


@pytest.mark.usefixtures("shared_streams")
def test_commands_behind_it_wait_also_when_the_proxy_goes_on(home, linked, writer):
    reader = linked.connect()
    assert reader.do(READ, "INCR k", "PING") == []
    assert writer.do("GET k") is None
    id_ = writer.do("BUS.PUBLISH s m")
    assert reader.read() == [[[b"s", [[id_, [b"message", b"m"]]]]], 1, b"PONG"]


@pytest.mark.parametrize("is_missed", [True, False])
def test_a_reader_outlives_its_home(home, linked, writer, is_missed):
    reader = linked.connect()
    reader.do("XREAD BLOCK 0 STREAMS s $")
    linked.cut()
    if is_missed:
        writer.do("XADD s 2-1 a b")
    linked.link()
    home.advance(0.3)
    if not is_missed:
        writer.do("XADD s 2-1 a b")
    assert (ids(*reader.read()), proxies(home)) == ([b"2-1"], is_missed)


def test_it_counts_once_and_can_be_unblocked(home, writer):
    reader = home.add_gateway(is_worker=True).connect()
    reader.do(READ)
    assert info(writer)["blocked_clients"] == "1"
    assert writer.do(f"CLIENT UNBLOCK {reader.session.id}") == 1
    assert reader.read() == [None]
    assert ids(reader.do("XREAD BLOCK 0 STREAMS s 0-0")) == [b"1-1"]
    assert info(writer)["cmdstat_xread"].startswith("calls=2,")


def test_a_revoked_reader_gets_no_entry(home, linked, writer):
    writer.do("ACL SETUSER ann on nopass ~* +@all")
    reader = linked.connect()
    reader.do("AUTH ann x")
    reader.do(READ)
    writer.do("ACL SETUSER ann resetkeys", "XADD s 2-1 a b")
    assert [str(each) for each in reader.read()] == ["NOPERM No permissions to access a key"]


def test_entries_and_names_are_bounded_and_forgotten(home, linked, writer, monkeypatch):
    monkeypatch.setattr(limits, "GATEWAY_TAIL_ENTRIES_BYTES", 2000)
    monkeypatch.setattr(limits, "GATEWAY_TAIL_NAMES_BYTES", 1)
    reader, other, tails = linked.connect(), linked.connect(), linked.registry.tails
    reader.do(READ)
    other.do("XREAD BLOCK 0 STREAMS t $")
    assert (list(tails.by_name), proxies(home)) == ([b"s"], 1)
    writer.do(*[f"XADD s 2-{number} a b" for number in range(20)])
    assert len(ids(*reader.read())) == 20
    assert len(tails.by_name[b"s"].runs) < 5
    home.advance(2 * limits.GATEWAY_LEASE_S + 0.5)
    assert (tails.by_name, home.engine.feeds.tails.names) == ({}, {})

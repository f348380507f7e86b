"""Large replies to a sequence's reads stay out of the log. tests/sim/test_deferred_reads.py has the failovers."""

from unittest.mock import Mock

import pytest

from riverbus import limits
from riverbus._native import HistoryDamaged
from riverbus.commands import Increase, LoggedRead, PartialAnswers
from riverbus.core.consensus import drafting
from riverbus.core.state.drafts import deferred_reads
from riverbus.core.state.entries import encode_batch, encode_entry
from riverbus.wire.redis.table import command_of
from tests.core.cold_node import ColdNode
from tests.core.fakes import FakeNode
from tests.core.gateway.rig import Home
from tests.core.handlers.test_sequences import COUNT, LARGE, codes, parsed, replica_of, under_way
from tests.core.real_scripts import with_lua

PAGE = b"p" * 50_000
REQUEST = "INCR l; PTTL l; GET page"
# Each read, and the write that prepares it.
READS = {
    "GET page": [b"SET", b"page", PAGE],
    "MGET page none page": [b"SET", b"page", PAGE],
    "HGETALL page": [b"HSET", b"page", b"f", PAGE],
    "LRANGE page 0 -1": [b"RPUSH", b"page", *[b"item" * 10] * 1000],
    "SMEMBERS page": [b"SADD", b"page", PAGE],
    "ZRANGE page 0 -1 WITHSCORES": [b"ZADD", b"page", b"1.5", PAGE],
    "XRANGE page - +": [b"XADD", b"page", b"1-1", b"f", PAGE],
    "XREAD STREAMS page 0": [b"XADD", b"page", b"1-1", b"f", PAGE],
    "DUMP page": [b"RPUSH", b"page", *[b"%d" % number**3 for number in range(1000)]],
    "KEYS x*": [b"SET", b"x" * 900, b"v"],
}

pytestmark = pytest.mark.usefixtures("on_drafts")


@pytest.fixture
def as_follower(monkeypatch):
    """Makes the leader execute the effects, instead of installing its draft."""
    monkeypatch.setattr(drafting, "keep_for_install", lambda *_: None)


@pytest.fixture(params=["leader", "follower"])
def node(request):
    if request.param == "follower":
        request.getfixturevalue("as_follower")
    return with_lua(FakeNode())


def set_page(client, value=PAGE):
    client.do(command_of([b"SET", b"page", value]))


def measure(client, text, times=1):
    """Returns the replies to a pipeline, its commits, and the bytes that it has logged."""
    replica = replica_of(client.node)
    index, logged = replica.applied_index, replica.logged_bytes
    replies = client.do(*parsed(text) * times)
    return replies, replica.applied_index - index, replica.logged_bytes - logged


def test_a_request_with_a_page_logs_a_few_bytes(client):
    set_page(client)
    replies, commits, logged = measure(client, REQUEST)
    assert (replies, commits) == ([1, -1, PAGE], 1)
    assert logged <= 350


def test_thirty_requests_with_large_pages_take_one_commit(client):
    set_page(client, PAGE * 2)
    replies, commits, _ = measure(client, REQUEST, 30)
    assert (replies[2::3], commits) == ([PAGE * 2] * 30, 1)


def test_many_medium_replies_are_not_logged(client):
    set_page(client, PAGE[:200])
    replies, commits, logged = measure(client, REQUEST, 100)
    assert (replies[2::3], commits) == ([PAGE[:200]] * 100, 1)
    assert logged < 100 * 50


@pytest.mark.parametrize("protocol", [2, 3])
@pytest.mark.parametrize("read", READS)
def test_any_read_gets_the_reply_that_it_gets_alone(node, read, protocol):
    client = node.connect(protocol)
    client.do(*parsed("SELECT 2"), command_of(READS[read]))
    alone = client.do(*parsed(read))
    replies, commits, logged = measure(client, f"INCR l; {read}; MULTI; {read}; DEL page; EXEC; PING")
    assert replies == [1, alone, b"OK", b"QUEUED", b"QUEUED", [alone, int("page" in read)], b"PONG"]
    assert commits == 1
    assert logged < 600


def test_each_client_of_an_entry_reads_at_its_own_position(node, client):
    set_page(client)
    clients = [node.connect(protocol) for protocol in (2, 3, 2)]
    for each in clients:
        each.send(*parsed("GET page; APPEND page x; GET page"))
    for count, each in enumerate(clients):
        before = PAGE + b"x" * count
        assert each.do() == [before, len(before) + 1, before + b"x"]


def test_a_transaction_that_is_undone_leaves_the_reads_around_it(node, client):
    set_page(client)
    client.do(command_of([b"SET", b"large", LARGE]))
    other = node.connect()
    client.send(*parsed("GET page; MULTI; APPEND page x; GET page; GET large; EXEC"))
    other.send(*parsed("APPEND page y; GET page; APPEND page z"))
    first, *_, last = client.do()
    assert (first, last[1:]) == (PAGE, [PAGE + b"yzx", LARGE])
    assert other.do()[1] == PAGE + b"y"


def test_a_read_counts_as_one_hit(node, client):
    set_page(client)
    under_way(client, "GET page; APPEND page x; GET page")
    client.do()
    assert node.registry.counters.keyspace_hits == 2


@pytest.mark.parametrize("text", [REQUEST, "MULTI; INCR l; GET page; EXEC", f"MULTI; GET page; {COUNT}; EXEC"])
def test_an_entry_has_a_bounded_size_of_replies_and_keeps_none(node, client, text):
    set_page(client, PAGE * 10)
    per_entry = limits.SEQUENCE_REPLIES_BYTES // len(PAGE * 10) + 1
    _, commits, _ = measure(client, text, 2 * per_entry + 1)
    assert commits == 3
    assert not node.machines[0].keyspace.entry.read_replies


def test_a_node_fetches_what_its_reads_need_before_it_applies_their_entry():
    node = ColdNode()
    node.connect().do(command_of(READS["XRANGE page - +"]))
    node.cool()
    replica = replica_of(node)
    index = replica.applied_index + 1
    answers = PartialAnswers((LoggedRead(0, 0, *parsed("XRANGE page - +")),), 0, "again", ())
    origin = replica.machine.keyspace.uses.origin
    assert replica.prefetcher.is_ready(index, encode_entry(0, [encode_batch(origin + 1, 1, [answers])]))
    assert not replica.prefetcher.is_ready(index, encode_entry(0, [encode_batch(origin, 1, [answers])]))


def test_a_damaged_file_fails_only_the_read(as_follower, monkeypatch):
    client = FakeNode().connect()
    set_page(client)
    monkeypatch.setattr(deferred_reads, "query", Mock(side_effect=HistoryDamaged("bad checksum")))
    assert codes(client.do(*parsed(f"{REQUEST}; INCR l"))) == [1, -1, "ERR", 2]


def test_a_bug_fails_only_the_read_and_is_reported(as_follower, monkeypatch):
    node, reported = FakeNode(), []
    node.registry.scripting.on_command_error = lambda name, _: reported.append(name)
    client = node.connect()
    set_page(client)
    monkeypatch.setattr(deferred_reads, "query", Mock(side_effect=KeyError("bug")))
    assert (codes(client.do(*parsed(f"{REQUEST}; INCR l"))), reported) == ([1, -1, "ERR", 2], ["get"])


def test_a_gateway_gets_the_replies_of_a_full_entry():
    home = Home()
    client = home.add_gateway().connect()
    client.do([b"SET", b"page", PAGE * 2])
    replica = home.engine.shards[0].replica
    logged = replica.logged_bytes
    assert client.do(*REQUEST.split("; ") * 40)[2::3] == [PAGE * 2] * 40
    assert replica.logged_bytes - logged < 4000


def test_the_log_takes_no_write_as_a_deferred_read():
    answers = PartialAnswers((LoggedRead(0, 0, Increase(b"k", 1)),), 0, "again", ())
    with pytest.raises(ValueError, match="out of place"):
        encode_batch(1, 1, [answers])

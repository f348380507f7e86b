"""Commands that need a stuck disk are refused in time, have no effect, and never block."""

import pytest

from riverbus import limits
from riverbus.core.local.write_prefetch import WritePrefetcher
from riverbus.core.loop.cold_reads import STUCK_REPLY
from tests.core.delivery.durable.test_connection import messages
from tests.core.fakes import ask, error_text
from tests.core.loop.test_cold_reads import BODIES, MANY, commands, filled
from tests.core.pusher.browser import Browser, edge_of, say


@pytest.fixture
def node():
    node = filled()
    node.cool()
    node.registry.prefetcher = WritePrefetcher(node.local, node.storage.reads)
    node.is_disk_stuck = True
    yield node
    assert node.storage.volume.blocking_reads == 0


def wait(node, ticks=limits.COLD_STALL_TICKS):
    for _ in range(ticks):
        node.registry.poll()
        node.settle()


@pytest.mark.parametrize(
    "lines",
    [
        *("XRANGE long - +", "XREAD BLOCK 0 STREAMS long 0", "KEYS *", "WATCH s1", "BLPOP s1 0", "BUS.ERASE news"),
        *("XAUTOCLAIM s1 g c 0 0", "MULTI; SET string y; XLEN s1; DEL s1; EXEC"),
    ],
)
def test_a_command_is_refused_without_effect(node, client, lines):
    for command in commands(*lines.split("; ")):
        client.do(command)
    wait(node)
    assert error_text(client.do()) == STUCK_REPLY.text
    node.is_disk_stuck = False
    assert client.do() == []
    assert client.do(*commands("GET string", "XLEN s1", "BUS.LEN news")) == [b"x", 1, len(BODIES)]


def test_a_transaction_is_refused_after_the_leader_has_sent_its_sequence_back(node, client):
    client.send(*commands("MULTI", "SET string y", "XLEN s1", "DEL s1", "EXEC"))
    node.advance(0)
    node.commit()
    node.advance(2 * limits.DRAFT_OVERDUE_S)
    node.settle()
    wait(node)
    assert error_text(client.do()[-1]) == STUCK_REPLY.text
    node.is_disk_stuck = False
    assert client.do(*commands("GET string", "XLEN s1")) == [b"x", 1]


@pytest.mark.usefixtures("own_ways")
def test_timeouts_do_not_add_up_and_abandoned_fetches_are_dropped(node):
    clients = [node.connect() for _ in MANY]
    for client in clients:
        client.do(*commands("XLEN s1", "XLEN s2", "XAUTOCLAIM s3 g c 0 0", "GET string"))
    wait(node)
    for client in clients:
        *refused, from_memory = client.do()
        assert ([*map(error_text, refused)], from_memory) == ([STUCK_REPLY.text] * 3, b"x")
    node.is_disk_stuck = False
    node.settle()
    assert node.fetched == limits.COLD_FETCHES_MAX


def test_a_read_that_hangs_alone_is_refused(node, client):
    ask(client, "XLEN s1")
    node.storage.fetches.clear()
    node.is_disk_stuck = False
    for name in MANY[-limits.COLD_STALL_TICKS :]:
        assert ask(node.connect(), f"XLEN {name}") == 1
        wait(node, 1)
    assert error_text(client.do()) == STUCK_REPLY.text


def test_a_reply_that_makes_progress_is_not_cut(node, client):
    ask(client, "XRANGE long - +")
    while node.storage.fetches:
        wait(node, limits.COLD_STALL_TICKS - 1)
        node.answer_fetches()
        node.settle()
    assert node.fetched > 4
    assert len(client.do()) == len(BODIES)


def test_subscribers_keep_waiting(node, client):
    browser = Browser(edge_of(node))
    say(node, "news", "a")
    node.settle()
    node.cool()
    ask(client, "BUS.SUBSCRIBE news SINCE 0")
    wait(node)
    browser.subscribe("news", since=1)
    wait(node)
    node.is_disk_stuck = False
    assert messages(client.do()) == BODIES
    assert browser.take() == [("said", "a")]

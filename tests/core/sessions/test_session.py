"""A closed session is freed without the garbage collector, whatever it had under way (runtime/collector.py)."""

import gc

import pytest

from riverbus.core.sessions.session import Session
from riverbus.wire.redis.table import command_of
from tests.core.fakes import ask, words_of
from tests.core.handlers.test_admission import connect, eval_of


@pytest.mark.parametrize(
    "lines",
    [
        "SET a 1; PUBLISH b x",
        "SET a 1; GET b; GET a",
        "DEL a b",
        "XREAD BLOCK 0 STREAMS s $",
        "XREADGROUP GROUP g c BLOCK 9000 STREAMS s >",
        "XRANGE s - +; XRANGE s - +",
        "PUBSUB CHANNELS",
        "MULTI; SET a 1; EXEC",
        "MULTI; SET a 1; DBSIZE; EXEC",
        "MULTI; PUBLISH a x; XLEN a; EXEC",
    ],
)
@pytest.mark.parametrize("turns", [0, 1])
def test_a_connection_that_ends_before_its_replies_is_freed(node, client, lines, turns):
    ask(client, "XADD s 1 f " + "x" * 500_000)
    ask(client, "XGROUP CREATE s g $")
    gc.collect(0)
    gc.disable()
    try:
        leaver = node.connect()
        leaver.send(*[command_of(words_of(line)) for line in lines.split(";")])
        for _ in range(turns):
            node.commit()
            node.release_reads()
            node.end_turn()
        leaver.session.on_closed()
        del leaver
        node.settle()
        for shard in node.shards:
            shard.route.on_tick(node.now, node.now - 1, None)
        assert Session not in map(type, gc.get_objects(0))
    finally:
        gc.enable()


@pytest.mark.parametrize("lines", [["INCR a"], ["GET a"], ["DBSIZE", "PING", "INCR a"]])
@pytest.mark.parametrize("turns", range(4))
def test_scripts_outlive_the_session_that_sent_them(lines, turns):
    client = connect("SET a 0")
    leaver = client.node.connect()
    leaver.send(eval_of(*lines), eval_of(*lines))
    for _ in range(turns):
        client.node.release_reads()
        client.node.end_turn()
    leaver.session.on_closed()
    client.node.end_turn()
    assert client.do(eval_of("INCR a")) in (1, 2, 3)

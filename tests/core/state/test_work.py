"""A command counts the stored data that it visits."""

import pytest

from riverbus.commands import FACTS, ListPush, ZAdd, names_keys
from riverbus.core.model.levels import LEVEL
from riverbus.core.state.execute import READS, WRITES
from riverbus.wire.redis.table import command_of
from tests.core.fakes import FakeNode, words_of
from tests.core.handlers.test_workload import work_of_all

NUMBERS = " ".join(map(str, range(8000)))
LARGE_KEYS = [
    *(f"{verb} {NUMBERS}" for verb in ("RPUSH l", "HSET h", "SADD t", "ZADD z")),
    "SETRANGE k 400000 x",
    f"HSET h large {'x' * 200_000}",
    f"LPUSH l {'x' * 200_000}",
    f"XADD s 1-0 f {'x' * 200_000}",
    *["XADD s 1-* f v"] * 200,
    *(f"XGROUP CREATE s g{at} 0" for at in range(128)),
    *(f"XREADGROUP GROUP g0 c{at} COUNT 1 STREAMS s >" for at in range(200)),
]
COUNTING = """
    LREM l 0 y; LINSERT l BEFORE y y; LPOS l y; LRANGE l 1 -1; LINDEX l 0; LPOP l; LMOVE l l LEFT LEFT;
    LMPOP 1 l LEFT; HGET h large; HMGET h large; HGETALL h; HRANDFIELD h 100; HSCAN h 0 COUNT 1000; SMEMBERS t;
    SPOP t 100; SRANDMEMBER t 100; SSCAN t 0 COUNT 1000; SDIFF t t; SINTERCARD 2 t t; SUNIONSTORE u t; ZRANGE z 0 -1;
    ZREMRANGEBYRANK z 0 2000; ZPOPMIN z 100; ZRANDMEMBER z 100; ZSCAN z 0 COUNT 1000; ZRANGESTORE u z 0 -1;
    GET k; MGET k; DUMP k; DUMP h; DUMP s;
    GETDEL k; GETEX k PERSIST; SET k v GET; GETRANGE k 0 -1; SETRANGE k 0 x; SETBIT k 0 1; BITCOUNT k; BITPOS k 1;
    BITOP NOT u k; XRANGE s - +; XREAD STREAMS s 0; XREADGROUP GROUP g1 c STREAMS s >; XCLAIM s g0 c 0 1-0;
    XAUTOCLAIM s g0 c 0 0 JUSTID; XPENDING s g0; XINFO STREAM s; XINFO GROUPS s; XINFO CONSUMERS s g0; BUS.ACK s g0;
    XDELEX s DELREF IDS 1 1-1; XACKDEL s g0 DELREF IDS 1 1-1; XTRIM s MAXLEN 0 DELREF; XADD s DELREF MAXLEN 0 * f v
"""
# Their work follows from their arguments. XGroupDelConsumer counts only in a far larger group: see test_many_groups.py.
INDEPENDENT = """
    ChannelGroupCreate CopyKey
    Del Erase Exists GetBits HDel HExists HLen HSet HStrLen LLen LTrim ListPush MSet Move Object
    PfAdd PfCount PfMerge PublishRun PublishRuns PutBack Rename RestoreStream RestoreValue
    SAdd SCard SIsMember SMIsMember SMove SRem StrLen Ttl
    Type XAck XAddCapped XCfgSet XDel XGroupCreate XGroupCreateConsumer XGroupDelConsumer XGroupDestroy XGroupSetId
    XLen XNack ZAdd ZCard ZCount ZMScore ZRank ZRem ZScore
"""


def test_each_command_counts_on_a_large_key_or_is_listed_as_independent_of_it():
    client = FakeNode(level=LEVEL).connect()
    client.do(*[command_of(words_of(line)) for line in LARGE_KEYS])
    counting = [command_of(line.encode().split()) for line in COUNTING.split(";")]
    assert [command for command in counting if work_of_all(client, command) < 10] == []
    on_keys = {kind for kind in WRITES | READS if names_keys(kind) and FACTS[kind].is_plain is not True}
    others = sorted(kind.__name__ for kind in on_keys - set(map(type, counting)))
    assert others == INDEPENDENT.split()


@pytest.mark.parametrize("line", ["LREM l 0 x", "LINSERT l BEFORE x y", "ZREMRANGEBYRANK z 0 5000"])
def test_a_replica_that_catches_up_counts_the_stored_data_that_an_entry_has_visited(shard, line):
    elements = tuple(b"%d" % number for number in range(10_000))
    shard.do(ListPush(b"l", elements, "rpush"))
    shard.do(ZAdd(b"z", tuple((1.0, each) for each in elements), 0, "zadd"))
    shard.do(command := command_of(words_of(line)))
    assert shard.applied.work > 30, command

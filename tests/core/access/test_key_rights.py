"""What changes a key needs the right to that key, whichever command does it."""

from __future__ import annotations

import pytest

from riverbus.core.state.backup import Section, read_shard, slices_of
from riverbus.wire.redis.table import ROWS, command_of
from tests.core.fakes import FakeNode, ask, error_text, words_of
from tests.core.handlers.test_scripts import call, with_scripts
from tests.core.sessions.test_rights import KEY, user

PUBLISHES = ["PUBLISH s m", "SPUBLISH s m", "BUS.PUBLISH s m", "BUS.PUBLISH s m KEY k", "BUS.PUBLISHRUN s p 1 m"]
_OTHER_WRITES = """
    HSET n f v; HMSET n f v; HSETNX n f v; HDEL n f; HINCRBY n f 1; HINCRBYFLOAT n f 1; SADD n m; SREM n m; SPOP n;
    SMOVE n own m; SMOVE own n m;
    ZADD n 1 m; ZINCRBY n 1 m; ZREM n m; ZPOPMIN n; ZPOPMAX n; ZREMRANGEBYRANK n 0 1; ZREMRANGEBYSCORE n 0 1;
    ZREMRANGEBYLEX n - +;
    LPUSH n e; RPUSH n e; LPUSHX n e; RPUSHX n e; LPOP n; RPOP n; LINSERT n BEFORE p e; LSET n 0 e; LREM n 0 e;
    LTRIM n 0 0; LMOVE own n LEFT LEFT; BLMOVE n own LEFT LEFT 0; RPOPLPUSH n own; BRPOPLPUSH own n 0; BLPOP own n 0;
    BRPOP n 0; LMPOP 1 n LEFT; BLMPOP 0 1 n LEFT; BZPOPMIN n 0; BZPOPMAX n 0; ZMPOP 2 own n MIN; BZMPOP 0 1 n MIN;
    BUS.ERASE s; BUS.ERASE s 1-0; XADD s * f v; XADD s MAXLEN 1 * f v; XDEL s 1-0; XDELEX s IDS 1 1-0; XTRIM s MAXLEN 0;
    XSETID s 9-0; XCFGSET s IDMP-MAXSIZE 5; XGROUP CREATE s h 0; XGROUP CREATECONSUMER s g d; XGROUP DELCONSUMER s g c;
    BUS.CLOSE s; XGROUP DESTROY s g; XGROUP SETID s g 0; XACK s g 1-0; BUS.ACK s g 1-0; XACKDEL s g IDS 1 1-0;
    XNACK s g FAIL IDS 1 1-0; XCLAIM s g d 0 1-0; XAUTOCLAIM s g d 0 0; DEL own s; UNLINK s; RENAME s own; RENAME own s;
    RENAMENX s own; MOVE s 1; EXPIRE s 9; PEXPIRE s 9; EXPIREAT s 9; PEXPIREAT s 9; PERSIST s; SET n 2; SETEX n 9 2;
    PSETEX n 9 2; SETNX new 2; GETSET n 2; MSET own 2 n 2; MSETNX new 2; INCR n; INCRBY n 2; DECR n; DECRBY n 2;
    INCRBYFLOAT n 2; APPEND n 2; GETDEL n; GETEX n EX 9; SETRANGE n 0 2; SETBIT n 0 1; BITFIELD n SET u8 0 1;
    BITOP NOT n own; PFADD n e; PFMERGE n own; SUNIONSTORE n own; SINTERSTORE n own; SDIFFSTORE n own;
    ZUNIONSTORE n 1 own; ZINTERSTORE n 1 own; ZDIFFSTORE n 1 own; ZRANGESTORE n own 0 1;
    BUS.STEP s w 1 1 a;
    BUS.TAKE s w l; BUS.APPEND s w 1 1 m; BUS.END s w 1 1 failed; BUS.LEASE s l; COPY own n REPLACE; RESTORE n 0 p
"""
WRITES = [*PUBLISHES, *map(str.strip, _OTHER_WRITES.split(";"))]
# As in Redis, the right to these commands is enough, and XREADGROUP needs only read access.
BY_COMMAND = {"flushall", "flushdb", "swapdb", "bus.rule|set", "bus.rule|del", "xreadgroup"}
BY_COMMAND |= {"function|flush", "function|load", "function|delete", "function|restore"}
LEAVES = [leaf for row in ROWS.values() for leaf in row.subcommands.values() or [row]]
READER = "%R~* ~own &* +@all"


def prepared(node, lines="XADD s 1-0 f v; XGROUP CREATE s g 0; XREADGROUP GROUP g c STREAMS s >; SET n 1"):
    owner = node.connect()
    for line in lines.split(";"):
        assert not isinstance(ask(owner, line), Exception)
    return owner


def state(owner):
    return [ask(owner, line) for line in ("XINFO STREAM s FULL", "GET n", "TTL s", "TTL n", "DBSIZE")]


@pytest.mark.parametrize("line", WRITES)
@pytest.mark.usefixtures("shared_streams")
def test_a_write_is_refused_alone_and_in_pipelines_transactions_and_scripts(line):
    def script(keys, arguments):
        return (yield command)

    node, command = FakeNode(), command_of(words_of(line))
    with_scripts(node, script=script)
    owner, reader = prepared(node), user(node, READER)
    before = state(owner)
    replies = [reader.do(command), *reader.do(*[command] * 40), reader.do(call("script"))]
    ask(reader, "MULTI")
    assert [error_text(reply) for reply in (*replies, reader.do(command))] == [KEY] * 43
    assert error_text(ask(reader, "EXEC")).startswith("EXECABORT")
    assert state(owner) == before
    assert ask(owner, f"ACL DRYRUN u {line}").endswith(b"key")
    user(node, "~s ~n* ~own &* +@all")
    assert ask(owner, f"ACL DRYRUN u {line}") == b"OK"


def test_every_row_that_writes_has_an_example():
    names = {row.name for row in LEAVES if "write" in row.flags or "publish" in row.name}
    tried = {name for name in names for line in WRITES if line.lower().startswith(name.replace("|", " ") + " ")}
    assert names - tried == BY_COMMAND | {"bus.outbox|publish"}  # that refuses row by row: see test_outboxes.py


@pytest.mark.full
def test_no_other_row_changes_a_key():
    for row in LEAVES:
        if row.name not in BY_COMMAND:
            node = FakeNode()
            before = state(prepared(node))
            for key in "sn":
                words = [*row.name.split("|"), key, *["1"] * 9][: abs(row.arity)]
                ask(user(node, READER), " ".join(words))
            assert state(node.connect()) == before, row.name


@pytest.mark.parametrize("line", [*PUBLISHES, "BUS.ERASE s"])
@pytest.mark.usefixtures("shared_streams")
def test_a_channel_needs_no_key_until_it_becomes_a_stream(line):
    node = FakeNode()
    owner, publisher = prepared(node, "SET s unrelated"), user(node, "&* +@all")
    assert not isinstance(ask(publisher, line), Exception)
    ask(publisher, "MULTI")
    assert ask(publisher, line) == b"QUEUED"
    prepared(node, "DEL s; XADD s * f v")
    assert error_text(ask(publisher, "EXEC")[0]).startswith("NOPERM")
    assert error_text(ask(publisher, line)) == KEY
    ask(owner, "DEL s")
    assert not isinstance(ask(publisher, line), Exception)


@pytest.mark.parametrize("line", PUBLISHES)
@pytest.mark.usefixtures("shared_streams")
def test_publishers_to_a_shared_channel_keep_working(node, line):
    owner, publisher = prepared(node, "XGROUP CREATE s g 0 MKSTREAM; XADD jobs * f v"), user(node, "&* +@all")
    ask(publisher, line)
    ask(publisher, "PUBLISH s again")
    assert error_text(ask(publisher, "BUS.ERASE s")) == error_text(ask(publisher, "PUBLISH jobs m")) == KEY
    assert ask(owner, "XLEN s") == 2


@pytest.mark.parametrize(
    ("story", "needs_key"),
    [
        ("XGROUP CREATE s g 0 MKSTREAM; XADD s * f v; XTRIM s MAXLEN 0", True),
        ("PUBLISH s m; XADD s * f v; XGROUP CREATE s g 0", True),
        ("XADD t * f v; PUBLISH t m; XTRIM t MAXLEN 1; RENAME t s", True),
        ("PUBLISH s m; XGROUP CREATE s g 0 MKSTREAM; XADD s * f v; XTRIM s MAXLEN 1", False),
        ("XGROUP CREATE s g 0 MKSTREAM; PUBLISH s m; XTRIM s MAXLEN 0; XGROUP DESTROY s g", False),
    ],
)
@pytest.mark.usefixtures("shared_streams")
def test_a_stream_remembers_how_it_began(story, needs_key):
    node = FakeNode()
    prepared(node, story)
    [machine] = node.machines
    assert (
        read_shard(Section(0, machine.applied_index, 1), slices_of(machine)).machine.is_xadd_stream(b"s") is needs_key
    )
    assert isinstance(ask(user(node, "&* +@pubsub"), "PUBLISH s m"), Exception) is needs_key


def test_a_stream_of_another_database_is_not_erased():
    node = FakeNode()
    prepared(node, "SELECT 3; XADD s * f v")
    reader = user(node, READER)
    assert [ask(reader, line) for line in ("PUBLISH s m", "MULTI", "SELECT 3")] == [0, b"OK", b"QUEUED"]
    assert error_text(ask(reader, "BUS.ERASE s")) == KEY

"""Streams that are apart from their channels, which is the default, through a node's sessions."""

from random import Random

import pytest
import redis.asyncio as redis

import riverbus
from riverbus.commands import FlushAll, RuleSet
from riverbus.core.model.rules import SHARED, ChannelRule, Rules
from riverbus.core.state.channels.store import MIGRATE_STEPS
from riverbus.core.state.restore import fed_with
from riverbus.core.state.streams.append import append
from riverbus.messages import ID_MAX, ID_MIN, PUBLISH
from tests.core.fakes import FakeNode, ask
from tests.core.state.shard import Shard
from tests.kit.cluster import running
from tests.kit.redis_server import redis_server

SHARING = Rules(default=ChannelRule(streams=SHARED))
ON, OFF = "BUS.RULE SET * STREAMS apart", "BUS.RULE DEL *"


def run(client, *lines):
    """The reply to the last line."""
    for line in lines:
        reply = ask(client, line)
        assert not isinstance(reply, Exception), line
        client.node.machines[0].invariants()
    return reply


def logs(client, name="k"):
    """The values in the stream, and in the channel."""
    ranges = (run(client, f"XRANGE {name} - + {option}") for option in ("", "CHANNEL"))
    return tuple(b"".join(fields[1] for _, fields in entries).decode() for entries in ranges)


@pytest.mark.parametrize(
    "removal", ["DEL k", "XTRIM k MAXLEN 0", "RENAME k other", "MOVE k 1", "FLUSHDB", "EXPIRE k 0"]
)
def test_commands_on_the_stream_leave_the_channel_alone(removal):
    client = FakeNode().connect()
    run(client, "BUS.RULE SET k COUNT 5", "PUBLISH k x", "XADD k 1-1 f a", "PUBLISH k y", "XADD k * f b")
    assert logs(client) == ("ab", "xy")
    run(client, removal)
    assert logs(client) == ("", "xy")
    assert [push[-1] for push in run(client, "BUS.SUBSCRIBE k SINCE 0-0")[1:]] == [b"x", b"y"]


@pytest.mark.parametrize("read", ["XREAD BLOCK 0 STREAMS k $", "XREADGROUP GROUP g c BLOCK 0 STREAMS k >"])
@pytest.mark.parametrize("id_", ["*", "1-1"])
def test_a_blocked_reader_waits_for_an_entry(read, id_):
    node = FakeNode()
    reader, writer = node.connect(), node.connect()
    run(writer, "XGROUP CREATE k g 0 MKSTREAM", "PUBLISH k x")
    assert ask(reader, read) == []
    added = run(writer, "PUBLISH k y", f"XADD k {id_} f a")
    assert reader.read() == [[[b"k", [[added, [b"f", b"a"]]]]]]


@pytest.mark.parametrize("source", ["built in", "configured", "commanded"])
def test_a_rule_without_the_field_keeps_a_notice_out_of_the_stream(source):
    client = FakeNode(Rules((ChannelRule("k", count=5),) if source == "configured" else ())).connect()
    if source == "commanded":
        run(client, "BUS.RULE SET k COUNT 5")
    run(client, "PUBLISH k w")
    assert [run(client, line) for line in ("TYPE k", "EXISTS k", "KEYS *", "XLEN k", "DEL k")] == [b"none", 0, [], 0, 0]
    run(client, "XGROUP CREATE k g 0 MKSTREAM", "PUBLISH k x", "XADD k MAXLEN 1 * f a", "PUBLISH k y")
    [[_, [[_, job]]]] = run(client, "XREADGROUP GROUP g c STREAMS k >")
    assert (job, logs(client)) == ([b"f", b"a"], ("a", "wxy"))


def test_a_change_of_the_rule_keeps_what_is_stored():
    client = FakeNode(SHARING).connect()
    run(client, "XADD k 1-1 f a", "PUBLISH k x", "XGROUP CREATE jobs g 0 MKSTREAM", "PUBLISH jobs 1")
    run(client, "XADD late 99999999999999-0 f a", ON, "PUBLISH k y", "XADD k * f b", "PUBLISH jobs 2", "PUBLISH late x")
    assert [logs(client, name) for name in ("k", "jobs", "late")] == [("axb", "xy"), ("12", "12"), ("a", "x")]
    run(client, OFF, "PUBLISH k z", "XADD k * f c")
    assert logs(client) == ("axbc", "xyz")
    run(client, "DEL k", "XADD k * f d")
    assert logs(client) == ("xyzd", "xyzd")


def test_tools_list_a_name_once_and_erase_both_logs():
    client = FakeNode().connect(3)
    run(client, "XADD k * f a", "PUBLISH k x", "XADD stream * f a")
    assert [next(iter(row.values())) for row in run(client, "BUS.CHANNELS SORT name")] == [b"k", b"stream"]
    assert "apart" in str(ask(client, "XGROUP CREATE k g 0 MKSTREAM CHANNEL"))
    assert run(client, "BUS.ERASE k") == 2
    assert logs(client) == ("", "")


def test_a_durable_pattern_catches_up_without_a_gap_for_the_trimmed_stream():
    node = FakeNode()
    first, second, writer = (node.connect() for _ in range(3))
    run(first, "CLIENT SETNAME durable:d", "PSUBSCRIBE *")
    first.disconnect()
    node.advance(0.1)
    run(writer, "PUBLISH k x", "XADD k MAXLEN 0 * f a")
    assert run(second, "CLIENT SETNAME durable:d", "PSUBSCRIBE *")[1:] == [[b"pmessage", b"*", b"k", b"x"]]


def test_a_publisher_needs_no_right_to_the_key():
    client = FakeNode(SHARING).connect()
    run(client, "XADD k * f a", ON, "ACL SETUSER u on nopass &* +publish", "AUTH u any")
    assert [ask(client, "PUBLISH k x") for _ in range(2)] == [0, 0]


async def test_the_python_client_reads_the_channel():
    async with riverbus.embedded() as bus:
        await bus.execute("XADD", "k", "*", "f", "a")
        for name in ("k", "k", "jobs"):
            await bus.publish(name, b"x")
        assert [each.payload for each in await bus.history("k")] == [b"x", b"x"]
        assert (await bus.length("k"), await bus.execute("XLEN", "k")) == (2, 1)
        async with bus.group("jobs", "workers") as jobs:
            await bus.publish("jobs", b"y")
            assert [(await anext(jobs)).payload for _ in range(2)] == [b"x", b"y"]


AS_IN_REDIS = [
    *["PUBLISH {k} x", "XADD {k} {n}-1 f a", "XADD {k} MAXLEN 2 {n}-* f a"] * 3,
    *["XADD {k} NOMKSTREAM 5-5 f a", "XLEN {k}", "XRANGE {k} - +", "XREAD STREAMS {k} 0", "XTRIM {k} MAXLEN 1"],
    *["XGROUP CREATE {k} g 0 MKSTREAM", "XREADGROUP GROUP g c STREAMS {k} >", "XPENDING {k} g", "XSETID {k} {n}-9"],
    *["TYPE {k}", "EXISTS {k}", "DEL {k}", "EXPIRE {k} 0", "RENAME {k} a", "SET {k} v NX", "MOVE {k} 1"],
]


def draw(random, lines, number):
    return random.choice(lines).format(k=random.choice("ab"), n=number + 1)


@pytest.mark.parametrize("seed", range(4))
def test_snapshots_and_replays_agree_while_the_rule_changes(seed, is_long):
    random, node = (
        Random(seed),
        FakeNode(Rules(default=ChannelRule(count=5, age_ms=40, streams=SHARED), shard_bytes_max=8000)),
    )
    client = node.connect()
    lines = [*AS_IN_REDIS, *[ON, OFF, "XADD {k} * f a"] * 3, "FLUSHALL", "PEXPIRE {k} 9", "BUS.ACK {k} g"]
    lines += ["XGROUP CREATE {k} h 0 MKSTREAM CHANNEL", "XADD {k} 99999999999999-* f a", "MULTI", *["EXEC"] * 4]

    def contents(machine):
        machine.invariants()
        return {name: (machine.store.log_name(name), machine.range(name, ID_MIN, ID_MAX)) for name in machine.names()}

    for round_ in range(300 if is_long else 10):
        before, writer = contents(node.machines[0]), node.machines[0].begin_snapshot()
        for number in range(20):
            ask(client, draw(random, lines, 20 * round_ + number))
            node.now += 0.002
        restored = fed_with(iter(lambda writer=writer: writer.next_slice(4096), None)).finish()
        assert contents(restored) == before
        for index in range(restored.applied_index + 1, node.machines[0].applied_index + 1):
            restored.apply(index, node.log.entry(0, index)[2])
        assert restored.running_hash == node.machines[0].running_hash


def test_a_snapshot_between_two_rules_does_not_see_a_later_flush():
    shard = Shard()
    for number in range(MIGRATE_STEPS + 1):
        append(shard.machine.keyspace, b"%d" % number, PUBLISH, [b"x"])
    shard.do(RuleSet(b"other"))
    writer = shard.machine.begin_snapshot()
    shard.do(FlushAll("flushall"))
    restored = fed_with(iter(lambda: writer.next_slice(4096), None)).finish()
    assert sum(map(restored.length, restored.names())) == MIGRATE_STEPS + 1


def as_script(lines):
    calls = (", ".join(map(repr, line.split())) for line in lines)
    return "return {" + ", ".join(f"redis.pcall({call})" for call in calls) + "}"


async def answer(connection, words):
    def plain(reply):
        return (
            list(map(plain, reply)) if isinstance(reply, list) else "error" if isinstance(reply, Exception) else reply
        )

    await connection.send_command(*words)
    try:
        return plain(await connection.read_response())
    except redis.ResponseError as error:
        return str(error)


@pytest.mark.needs("redis-server")
async def test_random_commands_get_the_answers_of_redis(tmp_path, is_long):
    random = Random(1)
    with redis_server(tmp_path) as port:
        async with running(tmp_path, count=1) as cluster:
            theirs, ours = (redis.Connection(host="127.0.0.1", port=it) for it in (port, cluster.nodes[0].resp_port))
            for round_ in range(5000 if is_long else 300):
                lines = [draw(random, AS_IN_REDIS, 4 * round_ + number) for number in range(4)]
                plain = [*lines, random.choice(["KEYS a", "KEYS *:*", "DBSIZE", "FLUSHALL"])]
                watched = ["WATCH a", "PUBLISH a x", "MULTI", *lines, "EXEC"]
                script = [["EVAL", as_script(lines), 2, "a", "b"]]
                for words in random.choice([map(str.split, plain), map(str.split, watched), script]):
                    assert await answer(ours, words) == await answer(theirs, words), (round_, lines, words)
            for _ in range(20):
                *_, id_ = await answer(ours, ["EVAL", as_script(["PUBLISH c x", "XADD c MAXLEN 1 * f a"]), 1, "c"])
                assert await answer(ours, ["XRANGE", "c", "-", "+"]) == [[id_, [b"f", b"a"]]]
            await theirs.disconnect()
            await ours.disconnect()

"""An answer that the client writes and reads: its end, a Stop, failures of its writer, and dead leaders."""

import asyncio

import pytest

import riverbus
from riverbus import Refused, StreamFailed, StreamGone
from riverbus.client.connection import Connection
from riverbus.client.embedded_cluster import EmbeddedCluster
from riverbus.contrib.pusher import App
from tests.kit.virtual_time import advance

virtual = pytest.mark.virtual_time


@pytest.fixture
async def bus():
    async with EmbeddedCluster(1) as cluster:
        yield cluster.connect()


async def payloads(stream, **start):
    return [message.payload async for message in stream.read(**start)]


@virtual
async def test_a_reader_outlasts_pauses_and_the_writer_its_ttl(bus):
    stream = bus.stream("a", ttl=80)
    await stream.create()
    assert await bus.execute("TTL", "stream:a") == 80
    assert await bus.execute("XINFO", "GROUPS", "stream:a") == []
    reading = asyncio.create_task(payloads(stream))
    async with stream.writer() as answer:
        first = await answer.write({"text": "Hel"})
        await advance(66)
        await answer.write("lo")
        await advance(20)
    assert await reading == [{"text": "Hel"}, "lo"]
    assert await payloads(stream, since=first) == await payloads(stream, last=1) == ["lo"]
    assert not answer.is_stopped
    with pytest.raises(RuntimeError, match="inside its `with`"):
        await answer.write("late")


@virtual
async def test_a_long_answer_is_read_whole_also_under_a_used_name(bus):
    stream = bus.stream("a")
    for texts in (["old"], [], [letter * 50_000 for letter in "abcdefgh"]):
        await bus.execute("DEL", stream.key)
        async with stream.writer() as answer:
            reading = asyncio.create_task(payloads(stream))
            await advance(0.1)
            await asyncio.gather(*map(answer.write, texts))
        assert await reading == await payloads(stream) == texts


@virtual
@pytest.mark.parametrize("writes_on", [True, False])
async def test_a_stop_ends_the_block_and_the_readers(bus, writes_on):
    stream = bus.stream("a")
    await stream.stop()
    async with stream.writer() as answer:
        await answer.write(1)
        await bus.stream("a").stop()
        if writes_on:
            await answer.write(2)
            pytest.fail("the block went on")
    assert answer.is_stopped
    assert await payloads(stream) == [1]


@virtual
@pytest.mark.parametrize("how", ["failed", "cancelled"])
async def test_readers_learn_that_the_writer_did_not_finish(bus, how):
    async def write():
        async with stream.writer() as answer:
            await answer.write(1)
            await advance(1)
            raise KeyError("a secret")

    stream = bus.stream("a")
    await stream.create()
    writing = asyncio.create_task(write())
    messages = stream.read()
    assert (await anext(messages)).payload == 1
    while how == "cancelled" and writing.cancel():  # noqa: ASYNC110 - at every await, as anyio does
        await asyncio.sleep(0)
    with pytest.raises(KeyError if how == "failed" else asyncio.CancelledError):
        await writing
    with pytest.raises(StreamFailed, match=how):
        await anext(messages)
    await advance(1)
    assert await bus.execute("BUS.CLOSE", stream.key) == 0


@virtual
@pytest.mark.parametrize(
    "lines",
    [["DEL a"], ["PEXPIRE a 900"], ["XADD a 2 data 2", "XADD a MAXLEN 1 3 data 3"], ["DEL a", "XADD a 1 data 9"]],
    ids=["deleted", "expired", "trimmed", "replaced"],
)
async def test_a_reader_raises_instead_of_ending_early(bus, lines):
    await bus.execute("XADD", "a", 1, "text", "x")
    messages = bus.stream("a", prefix="").read()
    assert (await anext(messages)).payload == {"text": "x"}
    for line in lines:
        await bus.execute(*line.split())
    with pytest.raises(StreamGone):
        await anext(messages)


@virtual
async def test_a_lost_beginning_a_deleted_stream_and_another_type_are_errors(bus):
    stream = bus.stream("a")
    with pytest.raises(StreamGone, match="no stream stream:a"):  # noqa: PT012 - the block must pass it on
        async with stream.writer() as answer:
            await answer.write(1)
            await bus.execute("XADD", stream.key, "MAXLEN", 1, 2**60, "data", 2)
            await answer.write(3)
            with pytest.raises(StreamGone, match="trimmed"):
                await payloads(stream)
            assert await bus.execute("XLEN", stream.key) == 2
            await bus.execute("DEL", stream.key)
            await answer.write(4)
    assert await bus.execute("SETNX", stream.key, "x") == 1
    for call in (stream.create(), payloads(stream)):
        with pytest.raises(Refused, match="WRONGTYPE"):
            await call
    assert await bus.execute("TTL", stream.key) == -1


@virtual
@pytest.mark.parametrize("lost", range(6))
async def test_any_reply_may_be_lost(bus, monkeypatch, lost):
    def losing(connection, reply):
        replies.append(reply)
        if len(replies) == lost + 1:
            connection.close("lost")
        else:
            on_reply(connection, reply)

    replies, on_reply = [], Connection._on_reply
    await bus.execute("PING")
    monkeypatch.setattr(Connection, "_on_reply", losing)
    async with bus.stream("a").writer() as answer:
        ids = [await answer.write("same"), await answer.write("same")]
    assert len(replies) > lost + 1
    assert not answer.is_stopped
    assert [message.id async for message in bus.stream("a").read()] == ids


@virtual
@pytest.mark.parametrize("turns", [0, 3, 6, 9])
async def test_each_token_is_stored_and_read_once_when_the_leader_is_killed(turns):
    async def kill():
        for _ in range(turns):
            await asyncio.sleep(0)
        await cluster.kill(leader)

    async with EmbeddedCluster() as cluster:
        leader = cluster.leader()
        stream = cluster.connect(leader).stream("a")
        async with asyncio.TaskGroup() as tasks, stream.writer() as answer:
            reading = tasks.create_task(payloads(cluster.connect(leader).stream("a")))
            for number in range(20):
                if number == 10:
                    tasks.create_task(kill())
                await answer.write(number)
        assert cluster.leader() != leader
        assert reading.result() == await payloads(stream) == list(range(20))


def test_the_sync_client_writes_and_reads_under_the_prefix_of_an_app():
    app = App("key", "secret", prefix="1:")
    with riverbus.sync.embedded() as bus:
        stream = app.stream(bus, "a")
        with stream.writer() as answer:
            answer.write(1)
            stream.stop()
            answer.write(2)
        assert answer.is_stopped
        assert [(each.channel, each.payload) for each in stream.read()] == [("1:stream:a", 1)]
        with pytest.raises(TypeError), app.stream(bus, "b").writer() as answer:
            answer.write(object())
        with pytest.raises(StreamFailed):
            list(app.stream(bus, "b").read())


DAY_S = 86400


@virtual
@pytest.mark.parametrize("again", [None, "restart", "continue"])
@pytest.mark.parametrize("seconds", [-1, 600, 30 * DAY_S])
async def test_a_default_writer_keeps_the_expiry_of_an_existing_stream(bus, seconds, again):
    stream = App("key", "secret", prefix="").stream(bus, "a")
    await bus.execute("XADD", stream.key, "*", "data", 1)
    if seconds > 0:
        await bus.execute("EXPIRE", stream.key, seconds)
    await stream.create()
    async with stream.writer(again=again) as answer:
        await answer.write(2)
    assert await bus.execute("TTL", stream.key) == seconds


@virtual
async def test_the_expiry_is_set_on_a_new_stream_or_on_request(bus):
    await bus.stream("created").create()
    for name in ("asked", "asked to create"):
        await bus.execute("XADD", f"stream:{name}", "*", "data", 1)
    await bus.stream("asked to create", ttl=70).create()
    for stream in (bus.stream("written"), bus.stream("asked", ttl=60)):
        async with stream.writer() as answer:
            await answer.write(2)
    names = "created", "written", "asked", "asked to create"
    assert [await bus.execute("TTL", f"stream:{name}") for name in names] == [DAY_S, DAY_S, 60, 70]


@virtual
async def test_a_silent_default_writer_renews_the_ttl_of_the_attempt_before(bus):
    with pytest.raises(ZeroDivisionError):
        async with bus.stream("a", ttl=8).writer():
            raise ZeroDivisionError
    async with bus.stream("a").writer(again="restart") as answer:
        await advance(20)
        await answer.write(1)
    assert await bus.execute("TTL", "stream:a") in (7, 8)


@virtual
async def test_create_sets_no_expiry_on_a_stream_that_another_client_creates_meanwhile(bus, monkeypatch):
    call = Connection.call

    def call_and_race(connection, command):
        async def race():
            reply = await call(connection, command)
            monkeypatch.undo()
            await bus.execute("XADD", "stream:a", "*", "data", 1)
            return reply

        is_last_check = b"TYPE" in command and connection is not bus._commander.usable
        return asyncio.create_task(race()) if is_last_check else call(connection, command)

    monkeypatch.setattr(Connection, "call", call_and_race)
    await bus.stream("a").create()
    assert [await bus.execute(command, "stream:a") for command in ("XLEN", "TTL")] == [1, -1]

"""The writer of an answer: attempts, batches, Stops and outages. test_writer_processes.py has those that are killed."""

import asyncio
import threading
import time
from contextlib import suppress
from itertools import count
from types import SimpleNamespace

import pydantic
import pytest

import riverbus
from riverbus import OutcomeUnknown, Refused, StreamFailed, StreamGone, StreamTaken, TooLarge, Unavailable, limits
from riverbus.client.commander import Commander
from riverbus.client.connection import encode_command
from riverbus.client.embedded_cluster import EmbeddedCluster
from riverbus.client.values import error_from_reply
from riverbus.client.writing import leases, writer
from tests.kit.deadlines import deadline
from tests.kit.virtual_time import advance
from tests.python_client.test_streams import payloads

virtual = pytest.mark.virtual_time


@pytest.fixture
async def bus():
    async with EmbeddedCluster(1) as cluster:
        yield cluster.connect()


@pytest.fixture
def stream(bus):
    return bus.stream("a")


@pytest.fixture
def wire(monkeypatch):
    """Lists the commands' names. By its name, a command is `refused`, or its reply is `delayed`, or `lost` once."""

    async def run(commander, command, retry):
        name = command.split(b"\r\n", 3)[2].decode()
        wire.sent.append(name)
        if name in wire.refused:
            raise error_from_reply(wire.refused[name])
        reply = await real(commander, command, retry)
        if name in wire.delayed:
            await advance(wire.delayed[name])
        if name == wire.lost:
            wire.lost = None
            raise OutcomeUnknown("lost")
        return reply

    wire, real = SimpleNamespace(sent=[], refused={}, delayed={}, lost=None), Commander.run
    monkeypatch.setattr(Commander, "run", run)
    return wire


async def answer_with(stream, model, **options):
    async with stream.writer(**options) as answer:
        await answer.pipe(model)
    return answer


async def fail_after(stream, messages, **options):
    with suppress(KeyError):
        async with stream.writer(**options) as answer:
            await answer.pipe(messages)
            raise KeyError


async def slowly(messages, pause_s):
    for message in messages:
        yield message
        await advance(pause_s)


async def shown(stream):
    """Returns what a page shows at the end, if it clears itself at a restart."""
    page = []
    async for message in stream.read(on_restart=page.clear):
        page += [message.payload]
    return page


@virtual
@pytest.mark.parametrize("retry_within", [0, 5])
async def test_a_job_that_has_failed_is_refused_or_restarts_or_continues(stream, retry_within):
    await fail_after(stream, ["old"], retry_within=retry_within)
    with pytest.raises(StreamTaken, match=r"failed.*restart.*continue"):
        await answer_with(stream, ["no"])
    await fail_after(stream, ["H", "e"], again="restart", retry_within=retry_within)
    await fail_after(stream, ["l"], again="continue", retry_within=retry_within)
    answer = await answer_with(stream, ["lo"], again="continue")
    assert (answer.attempt, answer.earlier, answer.end) == (4, ["H", "e", "l"], "complete")
    assert await payloads(stream) == ["H", "e", "l", "lo"]


@virtual
@pytest.mark.parametrize(("again", "whole"), [("restart", ["lo"]), ("continue", ["Hel", "lo"])])
async def test_a_living_attempt_is_superseded_and_no_reader_joins_two(stream, again, whole):
    first = asyncio.create_task(answer_with(stream, slowly(["Hel", "late"], 60)))
    await advance(1)
    readers = asyncio.gather(shown(stream), payloads(stream), return_exceptions=True)
    await advance(1)
    with pytest.raises(StreamTaken, match="still open"):
        await answer_with(stream, ["no"])
    await answer_with(stream, ["lo"], again=again)
    with pytest.raises(StreamTaken, match="has taken"):
        await asyncio.wait_for(first, 1)
    following, plain = await readers
    assert following == whole
    assert isinstance(plain, StreamGone) if again == "restart" else plain == whole


@virtual
async def test_an_attempt_that_failed_before_its_first_token_is_continued(stream):
    await fail_after(stream, [])
    assert (await answer_with(stream, [1], again="continue")).earlier == []
    assert await payloads(stream) == [1]


@virtual
async def test_a_finished_answer_starts_no_model(stream):
    await answer_with(stream, [1])
    answer = await answer_with(stream, map(pytest.fail, ["the model ran"]), again="restart")
    assert (answer.end, answer.is_stopped, await payloads(stream)) == ("complete", True, [1])


@virtual
async def test_a_failure_follows_the_buffered_tokens_and_reaches_a_reader_at_the_tail(stream):
    await fail_after(stream, [1, 2, 3])
    assert [value for each in await stream.entries() for value in each.fields.values()] == b"1 2 3 failed".split()
    with pytest.raises(StreamFailed):
        await payloads(stream, last=0)
    with pytest.raises(StreamTaken):
        await answer_with(stream, [4])


@virtual
async def test_a_silent_model_outlasts_lease_and_ttl_and_is_cancelled_by_a_stop(bus):
    stream, model = bus.stream("a", ttl=8), slowly([1, 2], 3600)
    await bus.execute("PING")
    tasks = asyncio.all_tasks()
    writing = asyncio.create_task(answer_with(stream, model, lease=10))
    await advance(25)
    assert await stream.how_ended() is None
    await stream.stop()
    answer = await asyncio.wait_for(writing, 0.5)
    assert answer.end == await stream.how_ended() == "stopped"
    assert model.ag_frame is None
    await advance(3)
    assert asyncio.all_tasks() <= tasks
    assert len((await bus.execute("CLIENT", "LIST")).splitlines()) == 1


@virtual
async def test_a_late_reply_to_a_take_loses_neither_the_lease_nor_a_stop(bus, stream, wire):
    wire.delayed["BUS.TAKE"] = 5
    assert (await answer_with(bus.stream("alone"), [1], lease=2)).end == "complete"
    async with bus.stream("other").writer():
        writing = asyncio.create_task(answer_with(stream, silent()))
        await advance(4.5)
        await stream.stop()
        assert (await asyncio.wait_for(writing, 1)).is_stopped


@virtual
async def test_a_writer_whose_renewals_are_refused_lives_by_probes(stream, monkeypatch, caplog):
    monkeypatch.setattr(leases, "encode_command", lambda *_: encode_command(b"REFUSED"))
    assert (await answer_with(stream, slowly([1], 6), lease=2)).end == "complete"
    assert caplog.text.count("BUS.LEASE is refused") == 1


async def silent():
    yield await asyncio.Future()


@virtual
async def test_the_wait_for_a_stop_ends_with_the_block_the_stream_or_the_bus(bus, stream):
    async with stream.writer() as answer:
        waiting = asyncio.create_task(answer.wait_stopped())
    assert await waiting is False
    for lose, error in ((lambda: bus.execute("DEL", "stream:b"), StreamGone), (bus.close, Unavailable)):
        answer = await bus.stream("b").writer().__aenter__()
        await lose()
        assert await asyncio.wait_for(answer.wait_stopped(), 1) is False
        with pytest.raises(error):
            await answer.__aexit__(None, None, None)


@virtual
async def test_a_writer_that_is_cancelled_during_its_take_ends_its_attempt(stream, wire):
    wire.delayed["BUS.TAKE"] = 2
    with pytest.raises(TimeoutError):
        await asyncio.wait_for(answer_with(stream, [1]), 1)
    assert await stream.how_ended() == "cancelled"


@virtual
async def test_a_distant_bus_does_not_slow_the_model(stream, wire):
    await stream.create()
    wire.delayed = dict.fromkeys(["BUS.TAKE", "BUS.APPEND", "BUS.END"], 0.02)
    await asyncio.wait_for(answer_with(stream, slowly(range(400), 0.005)), 2.5)
    assert 45 <= wire.sent.count("BUS.APPEND") <= 62
    assert await payloads(stream) == list(range(400))


@virtual
async def test_the_first_token_a_write_and_the_end_leave_at_once_and_in_order(stream, wire):
    async with asyncio.timeout(None) as limit, stream.writer() as answer:
        limit.reschedule(asyncio.get_running_loop().time() + 0.039)
        await answer.append(1)
        assert wire.sent == ["BUS.TAKE", "BUS.APPEND"]
        await asyncio.gather(answer.append(2), answer.write(3), answer.append(4))
    assert wire.sent[2:] == ["BUS.APPEND", "BUS.APPEND", "BUS.END"]
    assert await payloads(stream) == [1, 2, 3, 4]


@virtual
async def test_a_program_that_blocks_between_its_appends_lets_the_loop_turn(stream, monkeypatch):
    monkeypatch.setattr(writer, "time", SimpleNamespace(monotonic=count(time.monotonic()).__next__))
    turns = []
    async with stream.writer() as answer:
        for number in range(3):
            asyncio.get_running_loop().call_soon(turns.append, number)
            await answer.append(number)
        assert turns == [0, 1, 2]


@virtual
async def test_it_takes_whatever_a_model_gives(stream):
    class Chunk(pydantic.BaseModel):
        text: str

    plain = ["\ud83d", "\ude00", "", None, [], [1, [2]], 10**30, {"\ud83d": 10**30}, "x" * 4 * 2**20]
    nan, changing = float("nan"), ["before"]
    async with stream.writer() as answer:
        await answer.pipe([*plain, nan, ["\ud83d", nan], Chunk(text="a"), Chunk(text="\ud83d"), changing])
        changing.clear()
        with pytest.raises(TooLarge):
            await answer.append("x" * limits.MESSAGE_BYTES_MAX)
    assert await payloads(stream) == [*plain, None, ["\ud83d", None], {"text": "a"}, {"text": "\ud83d"}, ["before"]]


@virtual
async def test_the_writer_goes_on_after_a_refused_write_and_repeats_an_unknown_one(stream, wire):
    async with stream.writer() as answer:
        wire.refused["BUS.APPEND"] = "ERR too large"
        with pytest.raises(Refused):
            await answer.write(0)
        del wire.refused["BUS.APPEND"]
        wire.lost = "BUS.APPEND"
        with pytest.raises(OutcomeUnknown):
            await answer.write(1)
        await answer.write(2)
        wire.lost = "BUS.APPEND"
        await answer.pipe([3, 4])
    assert await payloads(stream) == [1, 2, 3, 4]


@virtual
@pytest.mark.parametrize("refusal", ["ERR no", "OOM full"])
async def test_an_answer_with_a_refused_append_is_never_complete(stream, wire, refusal):
    wire.refused["BUS.APPEND"] = refusal
    answer = await stream.writer().__aenter__()
    await answer.append(1)
    for call in (answer.flush(), answer.append(2), answer.__aexit__(None, None, None)):
        with pytest.raises(riverbus.BusError, match=refusal):
            await call
    assert await stream.how_ended() == "failed"


@virtual
async def test_a_full_buffer_waits_until_the_limit_and_then_the_stream_is_released(bus, stream, wire, monkeypatch):
    monkeypatch.setattr(limits, "WRITER_OUTAGE_S_MAX", 5)
    wire.refused = dict.fromkeys(["BUS.APPEND", "BUS.END"], "CLUSTERDOWN no leader")
    tokens = iter(["x" * 100_000] * 20)
    async with bus.stream("keeps the lease").writer():
        with pytest.raises(Unavailable):
            await answer_with(stream, slowly(tokens, 0))
        assert len(list(tokens)) == 9
        wire.refused = {}
        with pytest.raises(StreamFailed, match="abandoned"):
            await asyncio.wait_for(payloads(stream), 10)


@virtual
async def test_tokens_and_lease_outlast_an_outage_beyond_the_deadline():
    async with EmbeddedCluster() as cluster:
        stream = cluster.connect(deadline=2).stream("a")
        async with stream.writer(lease=4) as answer:
            for node in (1, 2):
                await cluster.kill(node)
            await answer.pipe(slowly(range(8), 1))
            with pytest.raises(riverbus.NotAccepted):
                await answer.write("refused")
            await cluster.restart(1)
            await advance(8)
        assert await payloads(stream) == list(range(8))


async def test_a_user_without_the_permission_to_take_learns_what_a_writer_needs():
    async with EmbeddedCluster(1) as cluster:
        admin, url = cluster.connect(), (await cluster.listen()).replace("//", "//app:pw@")
        await admin.execute("ACL", "SETUSER", "app", "on", ">pw", "~*", "+@all", "-bus.take")
        async with riverbus.connect(url) as bus:
            with pytest.raises(Refused, match=r"NOPERM .* the 'bus\.take' command") as refusal:
                await answer_with(bus.stream("a"), map(pytest.fail, ["the model ran"]))
            assert not await admin.execute("EXISTS", "stream:a")
            advised = [word for word in str(refusal.value).split() if word.startswith("+")]
            await admin.execute("ACL", "SETUSER", "app", "-@all", "+@connection", *advised)
            async with bus.stream("a").writer() as answer:
                await answer.step("reply")
                await answer.write(1)
        assert await payloads(admin.stream("a")) == [1]


@virtual
async def test_a_repeated_step_is_a_restart_for_readers(stream, wire):
    async def follow(**options):
        shown = []
        async for message in stream.read(on_restart=shown.clear, **options):
            shown.append(message.payload)
        return shown

    with suppress(ZeroDivisionError):
        async with stream.writer(retry_within=60) as answer:
            page = asyncio.create_task(follow())
            await answer.append("plan")
            wire.lost = "BUS.STEP"
            await answer.step("reply")
            half = await answer.write("half")
            await advance(2)
            raise ZeroDivisionError
    assert (await answer_with(stream, ["whole"], again="continue", from_step="reply")).earlier == ["plan"]
    assert await page == await follow(since=half) == ["plan", "whole"]


@virtual
async def test_a_refused_step_fails_the_answer(stream):
    async def loop():
        async with stream.writer() as answer:
            for number in range(2):
                await answer.step("model")
                await answer.append(number)

    with pytest.raises(Refused, match="a name of its own"):
        await loop()
    assert await stream.how_ended() == "failed"


@virtual
async def test_a_job_that_may_not_create_leaves_an_absent_stream_so(stream):
    with pytest.raises(StreamGone):
        await answer_with(stream, [1], create=False)
    await stream.create()
    await answer_with(stream, [2], create=False)
    assert await payloads(stream) == [2]


@virtual
@pytest.mark.parametrize("awaits_retry", [False, True])
async def test_all_agree_on_a_stop_while_nobody_writes(stream, awaits_retry):
    await stream.create()
    if awaits_retry:
        with pytest.raises(TypeError):
            await answer_with(stream, [object()], retry_within=60)
    await stream.stop()
    answer = await answer_with(stream, map(pytest.fail, ["the model ran"]), again="restart")
    assert (answer.end, answer.is_stopped, await stream.how_ended()) == ("stopped", True, "stopped")


@virtual
@pytest.mark.parametrize("fails", [False, True])
async def test_all_agree_on_a_stop_just_before_the_end(stream, fails):
    with suppress(ZeroDivisionError):
        async with stream.writer() as answer:
            await answer.pipe([1, 2])
            await stream.stop()
            if fails:
                raise ZeroDivisionError
    assert (answer.end, answer.is_stopped, await stream.how_ended()) == ("stopped", True, "stopped")


@virtual
async def test_all_agree_on_an_answer_that_xadd_has_completed(bus, stream):
    await bus.execute("XADD", stream.key, "*", "data", "1")
    await bus.execute("BUS.CLOSE", stream.key)
    assert (await answer_with(stream, [2])).end == await stream.how_ended() == "complete"


@virtual
async def test_all_agree_on_an_empty_answer(stream):
    assert (await answer_with(stream, [])).end == await stream.how_ended() == "complete"


@pytest.mark.parametrize(
    "option", [{"again": True}, {"from_step": "a"}, {"lease": 0.5}, {"retry_within": float("nan")}, {"name": "\n"}]
)
def test_a_bad_option_is_named_at_once(option):
    with pytest.raises(ValueError, match=next(iter(option))):
        riverbus.connect().stream("a").writer(**option)


def test_the_sync_pipe_sends_and_stops_while_its_model_blocks():
    def model():
        try:
            yield from ("Hel", "lo")
            page.extend([next(reader).payload, next(reader).payload])
            stream.stop()
            speaks.wait(deadline(10))
            yield "late"
        finally:
            closed.set()

    page, speaks, closed = ["old"], threading.Event(), threading.Event()
    with riverbus.sync.embedded() as bus:
        stream = bus.stream("a")
        with pytest.raises(ValueError, match="literal"), stream.writer(retry_within=600) as answer:
            answer.pipe(map(int, "1x"))
        reader = stream.read(on_restart=page.clear)
        assert next(reader).payload == 1
        with stream.writer(again="restart") as answer:
            assert not answer.wait_stopped(0)
            answer.pipe(model())
            assert answer.wait_stopped(0)
            assert not closed.is_set()
        speaks.set()
        assert closed.wait(deadline(10))
        assert (page, list(reader), answer.attempt, stream.how_ended()) == (["Hel", "lo"], [], 2, "stopped")


@virtual
async def test_a_silent_writer_keeps_its_stream_whichever_node_is_cut_off():
    async with EmbeddedCluster() as cluster:
        stream = cluster.connect().stream("a")
        async with stream.writer(lease=8) as answer:
            await answer.write("Hel")
            for node in cluster.numbers:
                async with cluster.partition(node):
                    await advance(10)
            await answer.write("lo")
        assert answer.end == "complete"


@virtual
@pytest.mark.parametrize(("storage", "shards"), [("disk", 1), ("memory", 1), ("disk", 4)])
async def test_an_answer_is_written_while_keys_fill_the_memory(storage, shards):
    settings = {"limits": {"retained": "1MiB"}, "history": {"storage": storage}, "node": {"shards": shards}}
    async with EmbeddedCluster(1, settings) as cluster:
        bus = cluster.connect()
        await advance(2)  # the leaders set the budgets
        for bits in range(19, 0, -1):
            await asyncio.gather(bus.execute("APPEND", "cache", bytes(1 << bits)), return_exceptions=True)
        with pytest.raises(riverbus.BusError, match="OOM"):
            await bus.execute("APPEND", "cache", "more")
        for stream in map(bus.stream, "abcd"):
            await answer_with(stream, [1, 2])
            assert (await payloads(stream), await stream.how_ended()) == ([1, 2], "complete")
            await advance(1)

"""What a program can tell from an error: whether to try again, and what is wrong with its URL or its message."""

from __future__ import annotations

import asyncio
import gc
import json
import pickle
import re
import socket
import ssl
from pathlib import Path
from typing import Any

import pytest

import riverbus
from riverbus import (
    Gap,
    HistoryLost,
    Message,
    MessageId,
    NotAccepted,
    OutcomeUnknown,
    PartlyPublished,
    Refused,
    TooLarge,
    Unavailable,
    Undecodable,
    Unreachable,
)
from riverbus.limits import CHANNEL_BYTES_MAX, IDEMPOTENCY_KEY_BYTES_MAX, MESSAGE_BYTES_MAX
from tests.kit.deadlines import within
from tests.kit.virtual_time import advance, hold_up
from tests.python_client.fake_server import fake_cluster, url_of
from tests.runtime.certificates import Authority

CODES = re.compile(r"\b(CLUSTERDOWN|UNKNOWN|OOM|MISCONF|BUSY|LOADING)\b")


# --- to try again or not ----------------------------------------------------------------------------------------------


@pytest.mark.parametrize("code", ["CLUSTERDOWN", "OOM", "MISCONF", "BUSY"])
@pytest.mark.virtual_time
async def test_whatever_was_not_accepted_is_one_kind_of_error(code: str) -> None:
    async with asyncio.timeout(20), fake_cluster() as nodes:
        nodes[0].weather[b"BUS.PUBLISHRUN"] = [f"{code} why"] * 1000
        async with riverbus.connect(url_of(nodes), deadline=0.2) as bus:
            with pytest.raises(NotAccepted) as caught:
                await bus.publish("c", "x")
        assert isinstance(caught.value, Unavailable)
        assert (caught.value.code, caught.value.reason) == (code, "why")


async def test_what_may_be_repeated_is_repeated_when_nobody_knows_whether_it_was_done() -> None:
    async with within(20), fake_cluster() as nodes:
        nodes[0].weather[b"XLEN"] = ["UNKNOWN why"]
        async with riverbus.connect(url_of(nodes)) as bus:
            assert await bus.execute("XLEN", "c", is_read=True) == 0
            nodes[0].weather[b"XLEN"] = ["UNKNOWN why"]
            with pytest.raises(OutcomeUnknown):
                await bus.execute("XLEN", "c")


@pytest.mark.parametrize(
    "last", ["CLUSTERDOWN no leader", "MISCONF no room", "OOM full", "UNKNOWN it may be", "BUSY wait"]
)
@pytest.mark.virtual_time
async def test_after_a_lost_reply_no_error_says_that_the_message_was_not_accepted(last: str) -> None:
    async with asyncio.timeout(20), fake_cluster() as nodes:
        nodes[0].weather[b"BUS.PUBLISHRUN"] = ["apply+drop", *[last] * 1000]
        async with riverbus.connect(url_of(nodes), deadline=0.2) as bus:
            with pytest.raises(OutcomeUnknown) as caught:
                await bus.publish("c", "x")
            assert isinstance(caught.value, Unavailable)
            assert CODES.findall(str(caught.value)) == ["UNKNOWN"]


def test_errors_can_be_sent_to_another_process() -> None:
    """As task queues and process pools do."""
    partly = PartlyPublished([MessageId(1, 2), NotAccepted("no leader")])
    undecodable = Undecodable(Message("c", MessageId(1, 2), b"?"))
    errors = (Refused("NOPERM", "no"), TooLarge("ERR", "long"), Unreachable("why"), partly, undecodable)
    for error in (*errors, HistoryLost(Gap("c", None, None))):
        copy = pickle.loads(pickle.dumps(error))
        assert (type(copy), str(copy), copy.__dict__.keys()) == (type(error), str(error), error.__dict__.keys())
        from_json = type(error)(*json.loads(json.dumps(error.args, default=repr)))  # as Celery does
        assert str(from_json)
    assert str(partly) == "UNKNOWN 1 of 2 messages were not published, or may not be: no leader"


async def test_a_bus_that_is_closed_while_it_publishes_leaves_no_error_to_the_log() -> None:
    async with within(20), fake_cluster() as nodes:
        logged: list[dict[str, Any]] = []
        asyncio.get_running_loop().set_exception_handler(lambda _, context: logged.append(context))
        for turns in range(6):
            async with riverbus.connect(url_of(nodes)) as bus:
                publishing = asyncio.create_task(bus.publish("c", "x"))
                for _ in range(turns):
                    await asyncio.sleep(0)
            await asyncio.gather(publishing, return_exceptions=True)
        gc.collect()
        assert logged == []


@pytest.mark.virtual_time
async def test_an_error_has_one_code_however_many_tries_it_tells_of() -> None:
    async with asyncio.timeout(20), fake_cluster(2) as nodes:
        for node in nodes:
            node.weather |= {each: ["CLUSTERDOWN no leader"] * 1000 for each in (b"BUS.LEN", b"BUS.SUBSCRIBE", b"XADD")}
        async with riverbus.connect(url_of(nodes), deadline=0.2) as bus:
            calls = (bus.length("c"), bus.execute("XADD", "c", "*", "a", "b"), bus.subscribe("c").__aenter__())
            for error in await asyncio.gather(*calls, return_exceptions=True):
                assert isinstance(error, NotAccepted)
                assert CODES.findall(str(error)) == ["CLUSTERDOWN"]
                assert "no leader" in error.reason


# --- limits -----------------------------------------------------------------------------------------------------------


async def test_what_is_too_long_is_named_and_not_sent() -> None:
    async with within(20), fake_cluster() as nodes:
        channel, message, key = (
            "c" * (size + 1) for size in (CHANNEL_BYTES_MAX, MESSAGE_BYTES_MAX, IDEMPOTENCY_KEY_BYTES_MAX)
        )
        async with riverbus.connect(url_of(nodes)) as bus:
            calls: list[tuple[Any, str]] = [
                (lambda: bus.publish("c", message), "message of 8388609 bytes, the limit is 8388608"),
                (lambda: bus.publish_many("c", ["x", message]), "message of 8388609 bytes, the limit is 8388608"),
                (lambda: bus.publish(channel, "x"), "channel name of 16385 bytes, the limit is 16384"),
                (lambda: bus.publish("c", "x", key=key), "key of 257 bytes, the limit is 256"),
                (lambda: bus.history(channel), "channel name of 16385 bytes, the limit is 16384"),
                (lambda: bus.subscribe(channel).__aenter__(), "channel name of 16385 bytes, the limit is 16384"),
                (lambda: bus.subscribe(pattern=channel).__aenter__(), "pattern of 16385 bytes, the limit is 16384"),
            ]
            for call, words in calls:
                with pytest.raises(TooLarge, match=words) as caught:
                    await call()
                assert isinstance(caught.value, ValueError)
                assert isinstance(caught.value, Refused)
            with pytest.raises(ValueError, match="at least one byte"):
                await bus.publish("c", "x", key="")
        assert {each[0] for each in nodes[0].commands} <= {b"HELLO", b"CLIENT"}


# --- a wrong URL ------------------------------------------------------------------------------------------------------


async def seconds_until_refused(url: str, words: str, **options: Any) -> float:
    loop = asyncio.get_running_loop()
    started_at = loop.time()
    with pytest.raises(Unreachable, match=words):
        async with riverbus.connect(url, **options):
            pass
    return loop.time() - started_at


@pytest.mark.virtual_time
async def test_a_port_where_nobody_listens_is_named_at_once() -> None:
    async with fake_cluster(2) as nodes:
        url = url_of(nodes)
    first, second = (f"127.0.0.1:{node.port}: Connection refused" for node in nodes)
    assert await seconds_until_refused(url, f"{first}; {second}|{second}; {first}") < 0.1
    for call in (riverbus.connect(url).publish("c", "x"), anext(riverbus.connect(url).subscribe("c"))):
        with pytest.raises(Unreachable, match="Connection refused"):
            await call


@pytest.mark.virtual_time
async def test_a_program_may_wait_for_its_nodes() -> None:
    async with fake_cluster() as nodes:
        port = nodes[0].port
        await nodes[0].stop()
        connecting = asyncio.create_task(riverbus.connect(url_of(nodes), wait=True).__aenter__())
        await advance(5)
        assert not connecting.done()
        await nodes[0].start(port)
        await (await connecting).close()


@pytest.mark.virtual_time
async def test_one_good_node_is_enough_and_later_all_may_be_away_for_a_while() -> None:
    async with fake_cluster(2) as nodes:
        port = nodes[1].port
        await nodes[0].stop()
        async with riverbus.connect(url_of(nodes)) as bus:
            await bus.publish("c", "x")
            await nodes[1].stop()
            publishing = asyncio.create_task(bus.publish("c", "y"))
            await advance(5)
            assert not publishing.done()
            await nodes[1].start(port)
            await publishing


@pytest.mark.parametrize(
    ("answer", "scheme"),
    [(b"HTTP/1.1 400 Bad Request\r\n\r\n", "redis"), (b"", "redis"), (b"-ERR unknown\r\n", "rediss")],
    ids=["http", "closed", "no tls"],
)
async def test_a_port_of_something_else_is_found_out_at_once(answer: bytes, scheme: str) -> None:
    async def respond(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await reader.read(1)
        writer.write(answer)
        writer.close()

    async with await asyncio.start_server(respond, "127.0.0.1", 0) as server:
        port = server.sockets[0].getsockname()[1]
        assert await seconds_until_refused(f"{scheme}://127.0.0.1:{port}", f"127.0.0.1:{port}: ") < 5


@pytest.mark.virtual_time
async def test_a_port_that_says_nothing_is_doubted_after_two_seconds() -> None:
    with socket.create_server(("127.0.0.1", 0)) as silent:
        url = f"redis://127.0.0.1:{silent.getsockname()[1]}"
        assert await seconds_until_refused(url, "no answer to the handshake; is this the port for clients") < 3


@pytest.mark.virtual_time
async def test_a_pause_of_the_program_itself_is_no_reason_to_doubt_the_url() -> None:
    async with fake_cluster(1) as nodes:
        asyncio.get_running_loop().call_soon(hold_up, 10)
        async with riverbus.connect(url_of(nodes), deadline=30) as bus:
            assert await bus.publish("news", "hello")


async def test_a_certificate_of_somebody_else_is_named_at_once(tmp_path: Path) -> None:
    authority, other = Authority(tmp_path / "one"), Authority(tmp_path / "other", "other")
    certificate, key = authority.issue("server")

    async def respond(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        writer.close()

    server_side = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
    server_side.load_cert_chain(certificate, key)
    async with await asyncio.start_server(respond, "127.0.0.1", 0, ssl=server_side) as server:
        url = f"rediss://127.0.0.1:{server.sockets[0].getsockname()[1]}"
        words = "certificate verify failed"
        assert await seconds_until_refused(url, words, tls=other.client()) < 5
        assert await seconds_until_refused(f"{url}?ssl_ca_certs={other.ca}", words) < 5

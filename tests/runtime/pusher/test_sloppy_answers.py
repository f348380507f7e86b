"""A webhook's status decides whether it has accepted a request, whatever happens to the body of its response."""

import asyncio
import socket
from contextlib import asynccontextmanager, closing, suppress

import pytest
import uvicorn
from starlette.responses import StreamingResponse

from riverbus.runtime.pusher import webhooks
from riverbus.runtime.pusher.http_client import client_factory
from riverbus.runtime.pusher.webhooks import HttpPoster
from riverbus.runtime.turn import Turn
from tests.kit.deadlines import deadline, within
from tests.kit.waiting import keep_up, pace, until

pytestmark = pytest.mark.uvloop

OK = b"HTTP/1.1 200 OK\r\n"
CHUNKED = OK + b"transfer-encoding: chunked\r\n\r\n"
EMPTY = OK + b"content-length: 0\r\n\r\n"
SLOPPY = {
    "longer than announced": OK + b"content-length: 2\r\n\r\nokay then",
    "204 with content": b"HTTP/1.1 204 No Content\r\ncontent-length: 2\r\n\r\nok",
    "204 with content to come": b"HTTP/1.1 204 No Content\r\ncontent-length: 2\r\n\r\n",
    "two responses": EMPTY + b"HTTP/1.1 500 Oops\r\ncontent-length: 0\r\n\r\n",
    "bad chunk": CHUNKED + b"zz\r\nok\r\n",
    "unfinished body": OK + b"content-length: 9\r\n\r\nok",
    "many trailers": CHUNKED + b"0\r\n" + b"a: b\r\n" * 5000 + b"\r\n",
    "excess after chunks": CHUNKED + b"2\r\nok\r\n0\r\n\r\nmore",
    "after 1xx": b"HTTP/1.1 100 Continue\r\n\r\nHTTP/1.1 103 Hints\r\nlink: a\r\n\r\n" + EMPTY + b"more",
    "no reason": b"HTTP/1.0 202\n\n",
}
INVALID = {
    "bad header": OK + b"no colon\x00\r\n\r\n",
    "two lengths": OK + b"content-length: 1\r\ncontent-length: 2\r\n\r\nok",
    "no status before many headers": b"hello\r\n" + b"a: b\r\n" * 5000 + b"\r\n",
}
LARGE = {
    "150 headers": OK + b"set-cookie: name=value; path=/\r\n" * 150,
    "long header": OK + b"content-security-policy: " + b"a" * 200_000 + b"\r\n",
    "many 1xx": b"HTTP/1.1 102 Processing\r\n\r\n" * 500 + OK,
    "large 1xx": (b"HTTP/1.1 103 Hints\r\n" + b"link: </style.css>\r\n" * 600 + b"\r\n") * 3 + OK,
}
UNREADABLE = {
    "very many headers": OK + b"a: b\r\n" * 5000,
    "very long header": b"HTTP/1.1 100 Continue\r\n\r\n" + OK + b"a: " + b"b" * 1_000_000 + b"\r\n",
    "other coding": OK + b"transfer-encoding: gzip, chunked\r\n",
}


@pytest.fixture(autouse=True)
def _no_proxy_and_no_timeout(monkeypatch):
    monkeypatch.setenv("no_proxy", "*")
    monkeypatch.setattr(webhooks, "HOOK_ANSWER_S", 3600)


@asynccontextmanager
async def receiver(respond):
    """Yields a URL, and the number of requests on each connection. `respond` receives a writer and that number."""
    counts, tasks = [], []

    async def serve(reader, writer):
        tasks.append(asyncio.current_task())
        index = len(counts)
        counts.append(0)
        with closing(writer), suppress(OSError, asyncio.IncompleteReadError):
            while not writer.is_closing():
                await reader.readuntil(b"\r\n\r\nbody")
                counts[index] += 1
                await respond(writer, counts[index])

    async with await asyncio.start_server(serve, "127.0.0.1", 0) as server:
        yield f"http://127.0.0.1:{server.sockets[0].getsockname()[1]}/", counts
        await until(lambda: all(task.done() for task in tasks), "the node has closed its connections")


async def post_in_turn(url, times):
    poster = HttpPoster(Turn(asyncio.get_running_loop(), lambda: None, lambda: None))
    answers = asyncio.Queue()
    outcomes = []
    async with within(30):
        for _ in range(times):
            poster.post(url, {}, b"body", answers.put_nowait)
            outcomes.append(await answers.get())
    await poster.close()
    return outcomes


@pytest.mark.parametrize("ending", ["stays", "close", "abort"])
@pytest.mark.parametrize("name", SLOPPY)
async def test_a_sloppy_success_counts_once_and_its_connection_is_not_reused(name, ending):
    async def respond(writer, _):
        writer.write(SLOPPY[name])
        if ending != "stays":
            getattr(writer.transport, ending)()

    async with receiver(respond) as (url, counts):
        assert [answer.is_taken for answer in await post_in_turn(url, 2)] == [True, True]
    assert counts == [1, 1]


@pytest.mark.parametrize("status", [200, 500])
@pytest.mark.parametrize("name", LARGE | UNREADABLE)
async def test_the_status_of_any_valid_response_counts(name, status):
    async def respond(writer, _):
        writer.write((LARGE | UNREADABLE)[name].replace(b"200", b"%d" % status) + b"content-length: 0\r\n\r\n")

    async with receiver(respond) as (url, counts):
        assert [answer.status for answer in await post_in_turn(url, 2)] == [status, status]
    assert counts == ([2] if name in LARGE else [1, 1])


@pytest.mark.parametrize("name", LARGE | UNREADABLE)
async def test_a_body_that_is_needed_follows_large_headers_or_the_error_names_the_limit(name):
    async def respond(writer, _):
        writer.write((LARGE | UNREADABLE)[name] + b"content-length: 2\r\n\r\n{}")

    client = client_factory()()
    async with receiver(respond) as (url, _):
        answer = await client.request("POST", url, {}, b"body", timeout_s=deadline(20), bytes_max=65536)
        await client.close()
    assert answer == (200, b"{}", "") if name in LARGE else answer.error.startswith("its answer must")


@pytest.mark.parametrize("name", INVALID)
async def test_a_response_with_invalid_headers_is_a_failure(name):
    async def respond(writer, _):
        writer.write(INVALID[name])

    async with receiver(respond) as (url, counts):
        [answer] = await post_in_turn(url, 1)
    assert (answer.status, bool(answer.error), counts) == (0, True, [1])


@pytest.mark.parametrize(
    "parts", [[b"accepted"], [bytes(300_000)], [b"."] * 200], ids=["short body", "long body", "many chunks"]
)
async def test_a_handler_that_works_after_its_status_counts_as_delivered_and_finishes(parts):
    may_finish, finished, answers = asyncio.Event(), [], []

    async def work():
        for part in parts:
            yield part
        await may_finish.wait()
        finished.append(True)

    async def app(scope, receive, send):
        await StreamingResponse(work())(scope, receive, send)

    server = uvicorn.Server(uvicorn.Config(app, lifespan="off", log_config=None, ws="none"))
    poster = HttpPoster(Turn(asyncio.get_running_loop(), lambda: None, lambda: None))
    with socket.create_server(("127.0.0.1", 0)) as listening:
        serving = asyncio.create_task(server.serve([listening]))
        try:
            for _ in range(10):
                poster.post(f"http://127.0.0.1:{listening.getsockname()[1]}/", {}, b"body", answers.append)
            await until(lambda: len(answers) == 10, "all requests count as delivered")
            await keep_up("the handlers' work", 0.1)
            may_finish.set()
            await until(lambda: not server.server_state.tasks, "all handlers have ended")
        finally:
            await poster.close()
            server.should_exit = True
            await serving
    assert (len(finished), [answer.status for answer in answers]) == (10, [200] * 10)


@pytest.mark.parametrize(
    "body", [b"content-length: 6\r\n\r\na\r\n\r\nb", b"transfer-encoding: chunked\r\n\r\n0\r\n\r\n"]
)
async def test_a_connection_is_reused_after_any_number_of_valid_responses(body):
    async def respond(writer, _):
        writer.write(OK + body)

    async with receiver(respond) as (url, counts):
        assert all(answer.is_taken for answer in await post_in_turn(url, 100))
    assert counts == [100]


async def test_a_receiver_that_answers_first_can_still_read_the_whole_request():
    has_answered, size = asyncio.Event(), asyncio.get_running_loop().create_future()

    async def serve(reader, writer):
        with closing(writer):
            await reader.readuntil(b"\r\n\r\n")
            writer.write(OK + b"connection: close\r\ncontent-length: 0\r\n\r\n")
            await has_answered.wait()
            size.set_result(len(await reader.read()))

    poster = HttpPoster(Turn(asyncio.get_running_loop(), lambda: None, lambda: None))
    async with await asyncio.start_server(serve, "127.0.0.1", 0) as server, within(30):
        url = f"http://127.0.0.1:{server.sockets[0].getsockname()[1]}/"
        poster.post(url, {}, bytes(16_000_000), lambda _: has_answered.set())
        assert await size == 16_000_000
        await poster.close()


@pytest.mark.parametrize(
    ("start", "part", "pause_s", "status"),
    [
        (OK + b"\r\n", bytes(65536), 0, 200),
        (CHUNKED, b"1\r\na\r\n", 0.05, 200),
        (OK, b"a: b\r\n" * 1000, 0, 200),
        (b"", b"HTTP/1.1 102 Processing\r\n\r\n" * 1000, 0, 0),
        (b"HTTP/1.1 103 Hints\r\n", b"a: b\r\n" * 1000, 0, 0),
    ],
    ids=["body", "slow body", "headers", "1xx responses", "1xx headers"],
)
async def test_an_endless_response_has_an_outcome_before_the_timeout(start, part, pause_s, status):
    async def respond(writer, _):
        writer.write(start)
        for _ in range(100_000):
            if writer.is_closing():
                return
            writer.write(part)
            await writer.drain()
            await pace(pause_s)

    async with receiver(respond) as (url, _):
        [answer] = await post_in_turn(url, 1)
    assert (answer.status, bool(answer.error)) == (status, not status)


async def test_a_response_may_arrive_byte_by_byte():
    async def respond(writer, _):
        for byte in b"HTTP/1.1 100 Continue\r\n\r\nHTTP/1.1 201 Created\r\n\r\n":
            writer.write(bytes([byte]))
            await pace(0.001)

    async with receiver(respond) as (url, _):
        assert [answer.status for answer in await post_in_turn(url, 1)] == [201]


async def test_excess_that_arrives_after_the_next_request_makes_the_node_repeat_that_request():
    async def respond(writer, count):
        writer.write(EMPTY if count == 1 else b"late body" + b"HTTP/1.1 202 Accepted\r\ncontent-length: 0\r\n\r\n")

    async with receiver(respond) as (url, counts):
        assert [answer.status for answer in await post_in_turn(url, 2)] == [200, 200]
    assert counts == [2, 1]


async def test_a_request_is_repeated_if_the_receiver_closes_a_reused_connection():
    async def respond(writer, count):
        if count == 1:
            writer.write(EMPTY)
        else:
            writer.close()

    async with receiver(respond) as (url, counts):
        assert [answer.status for answer in await post_in_turn(url, 2)] == [200, 200]
    assert counts == [2, 1]


async def test_a_body_that_is_needed_may_have_many_chunks():
    async def respond(writer, _):
        writer.write(CHUNKED + b"1\r\na\r\n" * 5000 + b"0\r\n\r\n")

    client = client_factory()()
    async with receiver(respond) as (url, _):
        answer = await client.request("POST", url, {}, b"body", timeout_s=deadline(20), bytes_max=65536)
        await client.close()
    assert answer == (200, b"a" * 5000, "")

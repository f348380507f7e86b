"""The head of an event stream waits for a read index, so that the stream has exactly the events after its head."""

from __future__ import annotations

import asyncio

from riverbus.messages import NotAccepted
from tests.kit.deadlines import within
from tests.kit.waiting import until
from tests.runtime.pusher.edges import serving
from tests.runtime.pusher.test_tokens import APP


def divert_read_indexes(monkeypatch, front, take) -> None:
    """Passes the callback of each plain read index to `take`. The strict ones of the access lease go on as usual."""
    backend = front.server.pusher.registry.backend
    real = backend.await_read_index

    def await_read_index(shards, done, *flags, **options):
        real(shards, done, *flags, **options) if flags or options else take(done)

    monkeypatch.setattr(backend, "await_read_index", await_read_index)


async def test_a_stream_begins_after_its_read_index(monkeypatch) -> None:
    async with within(30), serving(APP) as front:
        waiting, has_begun = [], asyncio.Event()
        divert_read_indexes(monkeypatch, front, waiting.append)

        async def first_data() -> str:
            async with front.stream("/sse/key/news") as lines:
                has_begun.set()
                return await anext(line async for line in lines if line.startswith("data"))

        reading = asyncio.create_task(first_data())
        await until(lambda: waiting, "the request waits for a read index")
        front.publish(b"1:news", b'{"event": "said", "data": "stop"}')
        await until(lambda: front.node.engine.history.newest(b"1:news", 1), "the event is applied")
        assert not has_begun.is_set()
        front.node.take(waiting.pop(), None)
        await has_begun.wait()
        front.publish(b"1:news", b'{"event": "said", "data": "go"}')
        assert await reading == "data: go"


async def test_a_stream_without_a_read_index_ends_so_that_the_browser_reconnects(monkeypatch) -> None:
    async with within(30), serving(APP) as front:
        divert_read_indexes(monkeypatch, front, lambda done: done(NotAccepted("no leader")))
        answer = await front.client.get("/sse/key/news")
        assert (answer.status_code, "no_majority" in str(answer.headers.values())) == (200, True)
        assert not front.server.pusher.sessions

"""A Stop ends the model that `pipe` reads."""

import asyncio
import threading
from urllib.request import urlopen

import httpx
import httpx2
import pytest

import riverbus
from riverbus.client.embedded_cluster import EmbeddedCluster
from tests.ai.provider import SILENCE, serving, text
from tests.kit.deadlines import deadline
from tests.kit.virtual_time import advance


def stop_while_silent(model):
    def stop():
        for _ in stream.read():
            stream.stop()

    with riverbus.sync.embedded() as bus:
        stream = bus.stream("a")
        page = threading.Thread(target=stop)
        with stream.writer() as answer:
            page.start()
            answer.pipe(model)
        page.join()
        assert answer.is_stopped


def by_httpx(url, library=httpx):
    with library.stream("POST", url, json={}, timeout=None) as response:
        yield from response.iter_text()


def by_urllib(url):
    with urlopen(url, b"{}") as response:
        yield from map(bytes.decode, response)


@pytest.mark.parametrize("model", [by_httpx, lambda url: by_httpx(url, httpx2), by_urllib])
def test_the_sync_pipe_disconnects_from_a_silent_model(model):
    with serving([text("Hel"), SILENCE]) as provider:
        stop_while_silent(model(provider.url))
        assert provider.disconnected.wait(deadline(5))


def test_a_response_that_begins_after_the_stop_is_aborted_too():
    def model():
        yield "first"
        yield from by_urllib(provider.url)

    stopped = threading.Event()
    with serving([SILENCE]) as provider:
        provider.before_headers = lambda: stopped.wait(deadline(10))
        stop_while_silent(model())
        stopped.set()
        assert provider.disconnected.wait(deadline(5))


@pytest.mark.virtual_time
async def test_a_generator_is_cancelled_and_not_resumed_when_append_meets_the_stop():
    async def model():
        try:
            answer._sender.fail(riverbus.StreamStopped())  # as the reply to a batch does
            yield "calling a tool"
            seen.append("tool")
        except asyncio.CancelledError:
            await advance(1)
            seen.append("cleaned up")
            raise

    seen = []
    async with EmbeddedCluster(1) as cluster, cluster.connect().stream("a").writer() as answer:
        await answer.pipe(model())
    assert seen == ["cleaned up"]

"""One request that reads several streams."""

import asyncio
import json
from unittest.mock import patch

import pytest

from riverbus import limits
from riverbus.commands import RevokeTokens
from riverbus.runtime.pusher.drain import Period
from tests.kit.virtual_time import advance
from tests.runtime.streams.streaming import KEY, SECRET, WRITER, append, streaming, submit, token

pytestmark = pytest.mark.virtual_time
BATCH = "/streams/k/"
LIVE = f"{BATCH}?live=long-poll"


def read(name="runs/7", offset="-1", **more):
    return {"name": name, "offset": offset, **more}


async def results(front, url, *reads, tokens=(), headers=SECRET):
    response = await front.client.post(url, headers=headers, json={"tokens": tokens, "reads": reads})
    assert response.status_code == 200, response.text
    return response.json()["results"]


async def waiting(front, *reads, **options):
    task = asyncio.create_task(results(front, LIVE, *reads, **options))
    await advance(0.5)
    assert not task.done()
    return task


def statuses(found):
    return [result and result["status"] for result in found]


def live_readers(front):
    return front.server.pusher.traffic["1"].connected


@pytest.mark.parametrize("url", [BATCH, LIVE])
async def test_each_read_has_its_own_token_and_status(url):
    async with streaming() as front:
        written = await append(front, "é")
        await front.client.put(f"{BATCH}bytes", headers=SECRET, content=b"\xff")
        cases = [
            (read(token=0), 200),
            (read(token=1), 403),
            (read(token=2), 401),
            (read(), 401),
            (read("absent", token=0), 404),
            (read("bytes", token=0), 406),
            (read("../a", token=0), 400),
            (read(offset="soon", token=0), 400),
            (read(offset="99999999999999-0", token=0), 410),
        ]
        tokens = token(read=("*",)), token(read=("other",)), "wrong"
        found = await results(front, url, *(entry for entry, _ in cases), tokens=tokens, headers={})
        assert statuses(found) == [status for _, status in cases]
        assert json.loads(found[0]["body"]) == ["é"]
        assert found[0]["headers"]["stream-next-offset"] == written.headers["stream-next-offset"]


@pytest.mark.parametrize(
    ("cause", "expected", "within_s"),
    [("append", 200, 0.5), ("drain", 204, 0.5), ("ban", 401, limits.WEB_POLL_S), ("time", 204, 20)],
)
async def test_a_live_batch_ends_with_its_first_result(cause, expected, within_s):
    async with streaming() as front:
        await front.client.put(f"{BATCH}idle", headers=WRITER)
        task = await waiting(front, read("idle"), read(token=0), tokens=[token(read=("*",))])
        assert live_readers(front) == 2
        if cause == "append":
            await append(front, 1)
        elif cause == "drain":
            await front.server.send_away(Period(0, 0))
        elif cause == "ban":
            await submit(front, RevokeTokens("1", "ann", front.node.engine.wall_ms() // 1000))
        assert statuses(await asyncio.wait_for(task, within_s)) == [204, expected]
        assert live_readers(front) == 0


async def test_readers_count_for_their_app_until_their_client_leaves():
    async with streaming(web_clients_max=3) as front:
        task = await waiting(front, read(), read())
        assert statuses(await results(front, LIVE, read(), read())) == [204, 429]
        task.cancel()
        await advance(0.5)
        assert live_readers(front) == 0


@pytest.mark.parametrize("url", [BATCH, LIVE])
async def test_a_read_that_is_late_or_finds_the_response_full_has_no_result(url):
    async with streaming() as front:
        await front.client.put(f"{BATCH}large", headers=WRITER, json=["a" * 600_000])
        assert statuses(await results(front, url, *[read("large")] * 4)) == [200, 200, None, None]
        source = type(front.node.engine.streams.source)
        fetch = source.read
        with patch.object(source, "read", lambda self, query, *more: query.key == KEY or fetch(self, query, *more)):
            assert statuses(await results(front, url, read(), read("large"))) == [None, 200]
        assert live_readers(front) == 0


async def test_a_bad_batch_is_refused_whole():
    async with streaming(origins=("https://a.example",)) as front:
        too_many = [read()] * (limits.STREAM_BATCH_READS_MAX + 1)
        for reads in ([], too_many, [read(token=0)], [read(token=-1)], [{}], None):
            response = await front.client.post(BATCH, json={"reads": reads})
            assert (response.status_code, "must" in response.text) == (400, True)
        good = {"reads": [read()]}
        assert (await front.client.post(f"{BATCH}?live=sse", json=good)).status_code == 400
        assert (await front.client.post(BATCH, json=good, headers={"origin": "https://b.example"})).status_code == 403
        assert (await front.client.post(BATCH, content=b" " * (limits.STREAM_BATCH_BYTES_MAX + 1))).status_code == 413

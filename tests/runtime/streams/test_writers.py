"""A stream's writer over HTTP: its lease, its news, and what readers get."""

import asyncio
import json

import pytest

from riverbus.commands import BusClose, Del, FlushAll
from tests.kit.virtual_time import advance
from tests.runtime.streams.streaming import KEY, SECRET, URL, WRITER, events, streaming, submit, token

pytestmark = pytest.mark.virtual_time


async def request(front, action, writer="w1", body=b"", **fields):
    headers = {"stream-writer": action, "producer-id": writer, "writer-lease-id": "lease"}
    headers |= {name.replace("_", "-"): str(value) for name, value in fields.items()}
    return await front.client.post(URL, headers=WRITER | headers, content=body)


async def take(front, writer="w1", **fields):
    return (await request(front, "take", writer, **fields)).json()


async def write(front, number, *messages, writer="w1", attempt=1, **fields):
    body = json.dumps(messages) if messages else b""
    response = await request(front, "append", writer, body, producer_epoch=attempt, producer_seq=number, **fields)
    return response.json()["outcome"]


async def renew(front, **fields):
    return (await request(front, "renew", **fields)).json()


async def read(front, offset="-1"):
    return await front.client.get(f"{URL}?offset={offset}", headers=SECRET)


def now():
    return asyncio.get_running_loop().time()


@pytest.mark.parametrize(("fields", "seconds"), [({}, 20), ({"writer_lease": 3000, "writer_retry": 5000}, 8)])
async def test_readers_learn_of_a_dead_writer_within_its_lease_and_its_time_to_retry(fields, seconds):
    async with streaming() as front:
        await take(front, **fields)
        await write(front, 1, "Hel")
        began = now()
        async with events(front) as reader:
            *_, (error, _), (control, _) = [each async for each in reader]
        assert seconds - 1 < now() - began <= seconds
        assert (error, control["streamEnd"]) == ([{"streamError": "abandoned"}], "abandoned")
        assert await write(front, 2, "lo") == "abandoned"


async def test_a_writer_that_renews_may_think_for_many_leases():
    async with streaming(events_per_second=2) as front:
        await take(front, writer_lease=1000)
        began = now()
        news = await renew(front)
        for _ in range(40):
            news = await renew(front, writer_after=news["index"], writer_wait=250)
        assert now() - began >= 10
        assert await write(front, 1, "late", writer_end="complete") == "ok"
        page = await read(front)
        assert (page.json(), page.headers["stream-end"]) == (["late"], "complete")


@pytest.mark.parametrize(
    ("command", "outcome"), [(BusClose(KEY), "stopped"), (Del((KEY,)), "absent"), (FlushAll(), "absent")]
)
async def test_a_waiting_renewal_ends_when_its_writer_loses_the_stream(command, outcome):
    async with streaming() as front:
        await take(front)
        news = await renew(front)
        assert news["writers"] == ["w1"]
        waiting = asyncio.create_task(renew(front, writer_after=news["index"], writer_wait=15000))
        await advance(1)
        assert not waiting.done()
        await submit(front, command)
        async with asyncio.timeout(0.2):
            assert (await waiting)["writers"] == []
        assert await write(front, 1) == outcome


async def test_a_released_writer_is_abandoned_at_once():
    async with streaming() as front:
        await take(front)
        assert (await renew(front, writer_release="other,w1"))["writers"] == []
        assert (await read(front)).json() == [{"streamError": "abandoned"}]


@pytest.mark.parametrize(("again", "whole"), [("restart", ["lo"]), ("continue", ["Hel", "lo"])])
async def test_no_offset_of_a_failed_attempt_leads_into_the_next(again, whole):
    async with streaming() as front:
        await take(front)
        await write(front, 1, "Hel")
        offsets = [(await read(front)).headers["stream-next-offset"]]
        await write(front, 2, writer_end="failed")
        offsets.append((await read(front)).headers["stream-next-offset"])
        assert (await take(front, "w2", writer_again=again))["attempt"] == 2
        begun = await read(front)
        assert begun.headers["stream-up-to-date"] == "true"
        await write(front, 1, "lo", writer="w2", attempt=2, writer_end="complete")
        for offset in offsets:
            refused = await read(front, offset)
            assert (refused.status_code, refused.headers["stream-attempt"]) == (410, "2")
        assert begun.json() + (await read(front, begun.headers["stream-next-offset"])).json() == whole


@pytest.mark.parametrize("live", ["", "&live=long-poll", "&live=sse"])
async def test_the_id_of_the_last_event_is_an_offset_that_gives_the_end(live):
    async with streaming() as front:
        await submit(front, BusClose(KEY))
        async with events(front) as reader:
            [(_, last_id)] = [each async for each in reader]
        response = await read(front, last_id + live)
        assert response.headers.get("stream-closed") == "true" or '"streamClosed":true' in response.text
        assert "no-transform" in response.headers["cache-control"]


@pytest.mark.parametrize(
    ("action", "fields", "words"),
    [
        ("steal", {}, "append, step or renew"),
        ("take", {"body": b"[1]"}, "take must have no body, got 3 bytes"),
        ("take", {"writer": "a b"}, "id of a writer"),
        ("take", {"writer_lease": 20}, "lease, in milliseconds"),
        ("take", {"writer_again": "yes"}, "restart or continue"),
        ("append", {"producer_epoch": 1, "producer_seq": 0}, "number"),
        ("append", {"producer_epoch": 1, "producer_seq": 1, "body": b"[1"}, "JSON"),
        ("append", {"producer_epoch": 1, "producer_seq": 1, "body": b"1", "writer_end": "failed"}, "with messages"),
        ("renew", {"writer_wait": 10**9}, "wait"),
    ],
)
async def test_a_bad_request_names_its_fault(action, fields, words):
    async with streaming() as front:
        response = await request(front, action, **fields)
        assert response.status_code == 400
        assert words in response.text


@pytest.mark.parametrize("action", ["take", "append", "renew"])
async def test_a_reader_may_not_act_as_a_writer(action):
    async with streaming() as front:
        response = await request(front, action, authorization=f"Bearer {token(read=('*',))}")
        assert response.status_code == 403


async def test_every_kind_of_reader_gets_one_mark_for_a_dead_writer():
    async def follow(headers):
        async with events(front, **headers) as reader:
            return [message async for data, _ in reader if isinstance(data, list) for message in data]

    node, browser = {"sec-fetch-mode": "cors"}, {"accept-language": "en"}
    clients = [{}, node, browser | {"accept": "text/event-stream"}, browser]
    expected = [["Hel", {"streamError": "abandoned"}]] * len(clients)
    async with streaming() as front:
        await take(front, writer_lease=1000)
        await write(front, 1, "Hel")
        assert await asyncio.gather(*map(follow, clients)) == expected
        pages = [await front.client.get(URL, headers=SECRET | headers) for headers in clients]
        assert [page.json() for page in pages] == expected
        [tail] = {page.headers["stream-next-offset"] for page in pages}
        assert (await front.client.get(f"{URL}?offset={tail}", headers=SECRET | node)).json() == []


@pytest.mark.parametrize(("fields", "outcome"), [({}, "abandoned"), ({"writer_lease": 60_000}, "ok")])
async def test_a_writer_that_is_frozen_for_26_s_needs_a_longer_lease(fields, outcome):
    async with streaming() as front:
        await take(front, **fields)
        await advance(26)
        assert await write(front, 1, "late") == outcome


@pytest.mark.parametrize(
    ("created_with", "fields", "sliding", "ttl_ms"),
    [("2592000", {}, "2592000", 2_592_000_000), ("60", {"writer_ttl": 9000}, None, 9000)],
)
async def test_a_take_replaces_the_ttl_of_a_stream_only_if_it_names_one(created_with, fields, sliding, ttl_ms):
    async with streaming() as front:
        await front.client.delete(URL, headers=SECRET)
        assert (await front.client.put(URL, headers=WRITER | {"stream-ttl": created_with})).status_code == 201
        assert (await take(front, **fields))["ttl"] == ttl_ms
        await write(front, 1, "Hel", writer_end="complete")
        assert (await front.client.head(URL, headers=SECRET)).headers.get("stream-ttl") == sliding

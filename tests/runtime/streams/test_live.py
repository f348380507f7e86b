"""Long polls and event streams: their ends, slow readers, drains and elections."""

import asyncio
import gc
import json
import socket
from unittest.mock import patch

import pytest

from riverbus import limits
from riverbus.commands import BusClose, XAdd
from riverbus.commands.http_streams import stream_entry
from riverbus.core.streams.reading import PageReader
from riverbus.runtime.pusher.drain import Period
from riverbus.wire.streams import pages
from tests.kit.virtual_time import advance
from tests.runtime.pusher.serving import serving
from tests.runtime.streams.streaming import APP, KEY, SECRET, URL, WRITER, append, events, streaming, submit

pytestmark = pytest.mark.virtual_time
POLL = f"{URL}?offset=now&live=long-poll"


async def polling(front, count=1):
    polls = [asyncio.create_task(front.client.get(POLL, headers=SECRET)) for _ in range(count)]
    await advance(0.5)
    return polls


async def not_reading(front, query):
    """A socket that has asked, and reads nothing."""
    client = socket.socket()
    client.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 64 * limits.KIB)
    client.connect(front.address)
    client.sendall(f"GET {URL}?{query} HTTP/1.1\r\nhost: a\r\nauthorization: Bearer {APP.secret}\r\n\r\n".encode())
    client.setblocking(False)
    await advance(0.1)
    return client


async def test_an_event_source_resumes_by_its_last_id_and_stops_after_the_end():
    async with streaming() as front:
        clock = asyncio.get_running_loop().time
        began = clock()
        async with events(front, "offset=now") as read:
            [(control, last_id)] = [each async for each in read]
        assert control["upToDate"]
        assert clock() - began == pytest.approx(limits.STREAM_EVENTS_S, abs=0.2)
        await submit(front, XAdd(KEY, stream_entry(b'"missed"')))
        async with events(front, "offset=now", **{"last-event-id": last_id}) as read:
            (data, _), (control, _) = await anext(read), await anext(read)
            assert (data, control["upToDate"]) == (["missed"], True)
            await submit(front, BusClose(KEY))
            [(control, last_id)] = [each async for each in read]
        assert control["streamClosed"]
        again = await front.client.get(f"{URL}?offset=now&live=sse", headers=SECRET | {"last-event-id": last_id})
        assert again.status_code == 204


async def test_readers_of_one_stream_share_the_encoding_and_leave_no_garbage():
    def readers():
        return {each for each in gc.get_objects() if issubclass(type(each), PageReader)}  # no lazy proxy runs

    of_other_tests = readers()
    async with streaming() as front, events(front) as one, events(front) as two:
        polls = await polling(front, 5)
        gc.collect()
        gc.disable()
        try:
            with patch.object(pages.json_mode, "check", wraps=pages.json_mode.check) as checked:
                await append(front, "a", **{"stream-closed": "true"})
                assert [(await each).json() for each in polls] == [["a"]] * 5
                for read in (one, two):
                    assert [data async for data, _ in read][1] == ["a"]
            await advance(1)
            assert readers() == of_other_tests
        finally:
            gc.enable()
        assert checked.call_count == 2, "once for the long polls, and once for the event streams"


async def test_a_reader_does_not_go_on_in_a_later_stream_of_its_name():
    async with streaming() as front, events(front) as read:
        (_, offset), [poll] = await anext(read), await polling(front)
        await front.client.delete(URL, headers=SECRET)
        assert (await poll).status_code == 404
        await front.client.put(URL, headers=WRITER, content=b"1")
        assert [each async for each in read] == []
        assert (await front.client.get(f"{URL}?offset={offset}&live=sse", headers=SECRET)).status_code == 410


async def test_a_stream_does_not_expire_under_a_live_reader():
    async with streaming(stream_ttl_s=2) as front:
        async with events(front):
            await advance(15)
        assert (await front.client.get(POLL, headers=SECRET)).status_code == 204
        assert (await front.client.head(URL, headers=SECRET)).headers["stream-ttl"] == "2"
        await advance(3)
        assert (await front.client.head(URL, headers=SECRET)).status_code == 404


async def test_a_waiting_long_poll_is_neither_evicted_nor_timed_out():
    async with streaming() as front:
        front.server.http.connections_max = 2
        polls = [(await polling(front))[0] for _ in range(6)]
        await advance(limits.STREAM_LONG_POLL_S - 4)
        await append(front, "late")
        assert [(await each).json() for each in polls] == [["late"]] * 6


async def test_a_reader_that_stops_holds_little_and_later_gets_everything_in_order():
    async with streaming() as front:
        with await not_reading(front, "offset=-1&live=sse") as client:
            sent = [f"{number:8192}" for number in range(600)]
            for at in range(0, len(sent), 4):
                await append(front, *sent[at : at + 4])
            await append(front, **{"stream-closed": "true"})
            [session] = front.server.pusher.sessions.values()
            assert session.is_blocked
            assert session.held_bytes < 2 * limits.STREAM_EVENT_BYTES
            received = bytearray()
            while data := await asyncio.get_running_loop().sock_recv(client, limits.MIB):
                received += data
        values = [json.loads(line[5:]) for line in received.split(b"\n") if line.startswith(b"data:")]
        assert [message for value in values if isinstance(value, list) for message in value] == sent
        assert [value for value in values[-40:] if "upToDate" in value] == [values[-1]], "only the end of a catch-up"
        assert values[-1]["streamClosed"]


async def test_responses_that_nobody_reads_have_a_limit(monkeypatch):
    monkeypatch.setattr(limits, "HTTP_UNREAD_BYTES_MAX", 10 * limits.MIB)
    async with streaming() as front:
        clients = []
        with patch.object(front.server, "route", small_buffers(front.server.route)):
            for letter in "abcdef":
                offset = (await front.client.head(URL, headers=SECRET)).headers["stream-next-offset"]
                await append(front, letter * (4 * limits.MIB - 10))
                clients.append(await not_reading(front, f"offset={offset}"))
        held = sum(each.transport.get_write_buffer_size() for each in front.server.http.connections)
        assert 4 * limits.MIB < held <= limits.HTTP_UNREAD_BYTES_MAX
        assert front.server.pusher.registry.counters.dropped["clients_memory"] == 4
        for each in clients:
            each.close()


async def test_a_page_that_waits_for_many_readers_counts_once(monkeypatch):
    monkeypatch.setattr(limits, "HTTP_UNREAD_BYTES_MAX", 5 * limits.MIB)
    message = "x" * limits.MIB
    async with streaming() as front:
        with patch.object(front.server, "route", small_buffers(front.server.route)):
            clients = [await not_reading(front, "offset=-1&live=long-poll") for _ in range(6)]
            await append(front, message)
            clients += [await not_reading(front, "offset=-1") for _ in range(6)]
        for client in clients:
            with client:
                received = bytearray()
                while not received.endswith(b"]"):
                    data = await asyncio.get_running_loop().sock_recv(client, limits.MIB)
                    assert data, "the reader was disconnected"
                    received += data
            assert json.loads(received.partition(b"\r\n\r\n")[2]) == [message]


def small_buffers(route):
    def routed(request):
        request.connection.transport.get_extra_info("socket").setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, 16384)
        return route(request)

    return routed


async def test_a_drain_ends_live_reads_with_their_offsets():
    async with streaming() as front, events(front) as read:
        (control, _), [poll] = await anext(read), await polling(front)
        await front.server.send_away(Period(0, 0))
        assert [each async for each in read] == []
        answer = await poll
        assert (answer.status_code, answer.headers["stream-next-offset"]) == (204, control["streamNextOffset"])


async def test_requests_wait_for_a_majority_and_only_then_fail():
    async with serving(APP, nodes=3) as served:
        client = served.backends[0].client
        client.timeout = None
        await client.put(URL, headers=WRITER)
        served.cluster.cut_off([1])
        await advance(5)
        asked = [client.post(URL, headers=WRITER, content=b"1"), client.get(URL, headers=SECRET)]
        assert [each.status_code for each in await asyncio.gather(*asked)] == [503, 503]
        waiting = asyncio.gather(client.post(URL, headers=WRITER, content=b"2"), client.head(URL, headers=SECRET))
        await advance(4)
        served.cluster.mend()
        assert [each.status_code for each in await waiting] == [204, 200]
        assert (await client.get(URL, headers=SECRET)).json() == [2]

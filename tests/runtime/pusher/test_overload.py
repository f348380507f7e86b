"""In overload, connected clients and backends go first. Newcomers wait for a bounded time, and are never starved."""

import asyncio
import json
from functools import partial
from math import inf

import pytest

from riverbus import limits
from riverbus.runtime.pusher import input_scheduler
from tests.kit.waiting import until
from tests.malformed.edge_world import Transport
from tests.runtime.pusher.serving import Backend
from tests.runtime.pusher.test_input_scheduler import UPGRADE
from tests.runtime.streams.streaming import APP, SECRET, URL, events, streaming

STEP_S = 1 / 1024  # sums of it are exact
STEPS = 4  # of a turn
SOCKET = f"/app/{APP.key}"
CHANNEL = f"/sse/{APP.key}/news"
STREAM = f"{URL}?offset=-1&live=sse"


class Process:
    """An `InputScheduler` with a loop and a clock of its own. Each piece of work takes one step."""

    def __init__(self):
        self.now = 0.0
        self.done = []
        self.due = []
        self.call_soon = self.due.append
        self.scheduler = input_scheduler.InputScheduler(self)

    def time(self):
        return self.now

    def work(self, name, has_more=False):
        self.now += STEP_S
        self.done.append(name)
        return has_more

    def hear(self, count, has_more=False):
        for _ in range(count):
            self.scheduler.submit(Transport(), partial(self.work, "heard", has_more))

    def arrive(self, names):
        for name in names:
            self.scheduler.arrive(Visitor(self, name))

    def turn(self):
        self.done = []
        self.due.pop()()
        return self.done


class Visitor:
    def __init__(self, process, name):
        self.admit = partial(process.work, name)
        self.turn_away = partial(process.work, f"not {name}")


@pytest.fixture
def process(monkeypatch):
    """A process that has no time left in this turn."""
    monkeypatch.setattr(limits, "WEB_TURN_S", STEPS * STEP_S)
    process = Process()
    monkeypatch.setattr(input_scheduler, "perf_counter", process.time)
    process.hear(STEPS)
    return process


def test_connected_clients_go_first_and_each_turn_admits_a_newcomer(process):
    process.arrive("abcde")
    process.hear(STEPS + 1)
    assert process.turn() == ["heard"] * STEPS + ["a"]
    process.arrive("f")
    assert process.turn() == ["heard", "b", "c", "d"]
    assert process.turn() == ["e", "f"]
    assert not process.due


def test_a_storm_gets_all_of_each_turn_and_nobody_is_turned_away(process):
    storm = range(limits.WEB_NEWCOMERS_MAX)
    process.arrive(storm)
    assert [name for _ in storm[::STEPS] for name in process.turn()] == list(storm)


def test_a_client_that_never_stops_sending_costs_newcomers_one_piece_a_turn(process):
    process.hear(1, has_more=True)
    process.arrive("abcd")
    assert process.turn() == ["heard", "a", "b", "c"]
    assert process.turn() == ["heard", "d", "heard", "heard"]


@pytest.mark.parametrize(("other_steps", "heard"), [(2, STEPS), (40, 20), (1000, 32)])
def test_connected_clients_keep_their_share_of_long_turns(process, other_steps, heard):
    process.hear(100)
    process.turn()
    process.now += other_steps * STEP_S
    assert len(process.turn()) == heard


def test_only_the_overdue_are_turned_away_some_in_each_turn(process):
    process.arrive("abcdefg")
    process.now += limits.WEB_NEWCOMER_WAIT_S
    process.arrive("h")
    process.hear(2 * STEPS)
    assert process.turn()[STEPS:] == ["a", "not b", "not c", "not d", "not e"]
    assert process.turn()[STEPS:] == ["f", "not g"]
    assert process.turn() == ["h"]


def test_a_full_queue_turns_the_latest_away_at_once(process, monkeypatch):
    monkeypatch.setattr(limits, "WEB_NEWCOMERS_MAX", 2)
    process.arrive("abc")
    assert process.done[STEPS:] == ["not c"]
    assert process.turn() == ["a", "b"]


def overload(front, monkeypatch, wait_s):
    """Makes newcomers wait as if countless others were ahead of them."""
    monkeypatch.setattr(limits, "WEB_TURN_S", 0.0)
    monkeypatch.setattr(limits, "WEB_NEWCOMER_WAIT_S", wait_s)
    monkeypatch.setattr(front.server.scheduler, "_left_s", 0.0)
    monkeypatch.setattr(front.server.scheduler, "_admit_newcomers", lambda _: None)


@pytest.mark.uvloop
async def test_each_kind_of_newcomer_is_told_to_come_back_while_others_are_served(monkeypatch):
    async with streaming() as front, front.page("news", path=SOCKET) as connected:
        async with events(front) as read:
            control, last_id = await anext(read)
        overload(front, monkeypatch, wait_s=0)

        async with front.page(path=SOCKET) as page:
            error = json.loads(await page.recv())["data"]
            await page.wait_closed()
        assert (error["code"], error["error_code"], page.close_code) == (4100, "node_overloaded", 4100)
        of_event_source = SECRET | {"accept": "text/event-stream", "cache-control": "no-cache"}
        for path in (CHANNEL, STREAM):
            response = await front.client.get(path, headers=of_event_source)
            assert (response.status_code, response.headers["riverbus-error"]) == (200, "node_overloaded")
            assert "retry:" in response.text
        response = await front.client.get(STREAM, headers=SECRET)
        assert (response.status_code, response.headers["retry-after"]) == (503, "1")

        await connected.send('{"event":"pusher:ping"}')
        assert "pusher:pong" in await connected.recv()
        path = f"/apps/{APP.id}/channels"
        response = await front.client.get(path, params=Backend(front.client, APP).signed("GET", path, {}, b""))
        assert list(response.json()["channels"]) == ["news"]
        async with (
            events(front, f"offset=-1&cursor={control['streamCursor']}") as by_cursor,
            events(front, **{"last-event-id": last_id}) as by_id,
        ):
            assert await anext(by_cursor)
            assert await anext(by_id)
        assert front.server.pusher.registry.counters.dropped["web_overloaded"] == 4


@pytest.mark.uvloop
@pytest.mark.parametrize("path", [SOCKET, CHANNEL, STREAM])
async def test_a_newcomer_that_leaves_frees_its_place_and_gets_no_session(monkeypatch, path):
    request = f"GET {path} HTTP/1.1\r\nhost: a\r\nauthorization: Bearer {APP.secret}\r\n\r\n".encode()
    if path == SOCKET:
        request = UPGRADE.replace(b"app-key", APP.key.encode())
    async with streaming() as front:
        server = front.server
        counters = server.pusher.registry.counters
        opened, others = counters.connections_opened, set(server.http.connections)
        overload(front, monkeypatch, wait_s=inf)
        _, writer = await asyncio.open_connection(*front.address)
        writer.write(request)
        await until(lambda: server.scheduler._newcomers, "it waits")
        writer.close()
        await until(lambda: server.http.connections <= others, "its connection is closed")
        assert not server.scheduler._newcomers
        assert counters.connections_opened == opened

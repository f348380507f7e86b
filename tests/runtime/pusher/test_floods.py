"""While one app floods the Pusher port, another app neither waits behind the backlog nor is refused."""

import asyncio
from functools import partial

import pytest
from msgspec.structs import replace
from websockets.exceptions import InvalidMessage

from riverbus import limits
from riverbus.runtime.config.apps import BUILT_IN
from riverbus.runtime.pusher import server as server_module
from tests.kit.virtual_time import advance
from tests.kit.waiting import until
from tests.malformed.edge_world import Transport
from tests.runtime.pusher.edges import serving
from tests.runtime.pusher.serving import Backend
from tests.runtime.pusher.test_overload import STEPS, Visitor, process  # noqa: F401 - a fixture

LOUD, QUIET = (
    replace(BUILT_IN, id=name, key=name, prefix=f"{name}:".encode(), is_local=False) for name in ("loud", "quiet")
)
EVENT = {"name": "e", "channel": "news", "data": "x"}


def test_the_input_of_a_quiet_app_overtakes_a_flood_and_keeps_its_order(process):  # noqa: F811
    quiet = Transport()
    for _ in range(100):
        process.scheduler.submit(Transport(), partial(process.work, "loud"), "loud")
    process.turn()
    for said in "ab":
        process.scheduler.submit(quiet, partial(process.work, said), "quiet")
    assert process.turn() == ["a", "loud", "b", "loud"]


def test_only_the_app_with_too_many_events_in_flight_waits_and_the_loop_can_rest(process):  # noqa: F811
    scheduler, later = process.scheduler, []
    process.call_later = lambda _, act: later.append(act)
    scheduler._app_count = lambda: 2
    scheduler._in_flight.add("loud", limits.WEB_EVENTS_IN_FLIGHT)
    for app_id in ("loud", "quiet"):
        scheduler.submit(Transport(), partial(process.work, app_id), app_id)
    assert (process.turn(), process.due) == (["quiet"], [])
    scheduler._in_flight.add("loud", -1)
    process.due += later
    assert process.turn() == ["loud"]


def test_apps_share_the_time_and_not_the_number_of_pieces(process):  # noqa: F811
    def work_long():
        process.work("long"), process.work("long"), process.work("long")

    for _ in range(30):
        process.scheduler.submit(Transport(), work_long, "loud")
        process.scheduler.submit(Transport(), partial(process.work, "short"), "quiet")
    done = [name for _ in range(8) for name in process.turn()]
    assert abs(done.count("long") - done.count("short")) <= 3


def test_a_quiet_apps_newcomer_takes_the_place_of_the_latest_of_a_storm(process, monkeypatch):  # noqa: F811
    monkeypatch.setattr(limits, "WEB_NEWCOMERS_MAX", 4)
    for name, app_id in [*zip("abcd", ["loud"] * 4, strict=True), ("q", "quiet"), ("e", "loud")]:
        process.scheduler.arrive(Visitor(process, name), app_id)
    assert process.done[STEPS:] == ["not d", "not e"]
    assert process.turn() == ["a", "q", "b", "c"]


class Flooded:
    """A node whose log commits nothing while it is `stopped`, and whose window holds about three events."""

    def __init__(self, front, monkeypatch):
        self.front, self.handled, self.stopped = front, [], True
        self.waiting = front.server.requests._waiting
        monkeypatch.setattr(limits, "API_WINDOW_PART", 0)
        monkeypatch.setattr(limits, "API_WINDOW_BYTES_MIN", 3 * limits.WRITE_BYTES)
        route, publications = front.node.engine.routes[0], front.server.api._publications
        next_batch, add = route.next_batch, publications.add
        monkeypatch.setattr(route, "next_batch", lambda target: None if self.stopped else next_batch(target))
        monkeypatch.setattr(publications, "add", lambda app, *rest: (self.handled.append(app.id), add(app, *rest)))

    async def post(self, app):
        """Sends an event on a new connection, and returns that when the node has seen the request."""
        seen = self.front.server.pusher.traffic[app.id].api_requests
        reader, writer = await asyncio.open_connection(*self.front.address)
        writer.write(Backend(self.front.client, app).request("/events", EVENT))
        await until(lambda: self.front.server.pusher.traffic[app.id].api_requests > seen, "the request is read")
        return reader, writer

    def resume(self):
        self.stopped = False
        self.front.node.take(self.front.node.engine.mark, 0)


async def status_of(link):
    reader, writer = link
    status = int((await reader.readline()).split()[1])
    writer.close()
    return status


@pytest.mark.virtual_time
async def test_a_floods_backlog_waits_outside_the_log_and_all_of_it_is_published(monkeypatch):
    async with serving(LOUD, QUIET) as front:
        node = Flooded(front, monkeypatch)
        links = [await node.post(app) for app in [LOUD] * 10 + [QUIET]]
        assert (node.handled, len(node.waiting)) == (["loud"] * 3 + ["quiet"], 7)
        _, gone = links.pop(8)
        gone.close()  # some clients do not wait for the response
        await advance(0.1)
        node.resume()
        assert [await status_of(link) for link in links] == [200] * 10
        await until(lambda: front.server.pusher.status()["loud"]["published_events"] == 10, "all are published")
        assert front.server.requests._written.total == 0


@pytest.mark.virtual_time
async def test_the_subscribers_of_an_event_count_toward_the_window(monkeypatch):
    monkeypatch.setattr(limits, "API_DELIVERY_BYTES", 3 * limits.WRITE_BYTES * limits.API_ALONE_STRETCH)
    async with serving(LOUD, QUIET) as front, front.page("news", path="/app/loud"):
        node = Flooded(front, monkeypatch)
        links = [await node.post(LOUD) for _ in range(3)]
        assert node.handled == ["loud"]
        node.resume()
        assert [await status_of(link) for link in links] == [200] * 3


@pytest.mark.virtual_time
async def test_only_the_flood_is_refused_when_its_queue_is_full_or_too_slow(monkeypatch):
    async with serving(LOUD, QUIET) as front:
        node = Flooded(front, monkeypatch)
        monkeypatch.setattr(limits, "API_REQUESTS_MAX", 4)
        monkeypatch.setattr(front.server.requests, "release", lambda _: None)  # the window never opens again
        links = [await node.post(app) for app in [LOUD] * 8 + [QUIET]]
        assert await status_of(links.pop(7)) == 503
        node.resume()
        assert [await status_of(link) for link in links] == [200] * 3 + [503] * 4 + [200]
        assert (node.handled, len(node.waiting)) == (["loud"] * 3 + ["quiet"], 0)


@pytest.mark.virtual_time
async def test_a_flood_of_http_connections_from_the_same_address_evicts_its_own(monkeypatch):
    monkeypatch.setattr(limits, "API_REQUESTS_MAX", 4)
    async with serving(LOUD, QUIET) as front:
        node = Flooded(front, monkeypatch)
        node.stopped = False
        links = [await node.post(app) for app in [QUIET] + [LOUD] * 6]
        assert sorted(it.app_id for it in front.server.http.evictable) == ["loud"] * 3 + ["quiet"]
        for _, writer in links:
            writer.close()


async def test_without_file_descriptors_only_a_smaller_app_gets_a_connection(monkeypatch):
    async with (
        serving(LOUD, QUIET) as front,
        front.page("a", path="/app/loud") as older,
        front.page("a", path="/app/loud") as newer,
    ):
        monkeypatch.setattr(server_module, "are_short", lambda: True)
        async with front.page("a", path="/app/quiet"):
            await newer.wait_closed()
            assert (newer.close_code, older.close_code) == (4100, None)
            with pytest.raises(InvalidMessage):
                async with front.page(path="/app/loud"):
                    pass


@pytest.mark.virtual_time
async def test_many_small_apps_that_have_waited_share_a_write(monkeypatch):
    apps = [replace(QUIET, id=name, key=name, prefix=f"{name}:".encode()) for name in "abc"]
    async with serving(*apps) as front:
        node, scheduler, writes = Flooded(front, monkeypatch), front.server.requests, []
        node.stopped = False
        with monkeypatch.context() as busy:
            busy.setattr(limits, "API_TURN_S", 0)
            busy.setattr(scheduler, "_schedule", lambda: None)
            links = [await node.post(app) for app in apps]
        submit = front.node.engine.submit
        monkeypatch.setattr(front.node.engine, "submit", lambda write: (writes.append(write), submit(write)))
        scheduler._schedule()
        assert [await status_of(link) for link in links] == [200] * 3
        assert [command.channel for command in writes[0].commands] == [b"a:news", b"b:news", b"c:news"]

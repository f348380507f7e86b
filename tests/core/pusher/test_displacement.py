"""How apps share the connections of a node, and the turns in which its subscribers are written."""

from __future__ import annotations

import pytest
from msgspec import Raw
from msgspec.structs import replace

from riverbus import limits
from riverbus.commands import Publish
from riverbus.core.model.counters import WEB_FULL
from riverbus.core.ports.writes import submit_one
from riverbus.core.pusher.shared_limits import Pool
from riverbus.messages.pusher import ClientEvent
from tests.core.gateway.rig import Home
from tests.core.pusher.browser import APP, Browser

MOST = 12
LOUD, QUIET, THIRD = (
    replace(APP, id=name, key=name, prefix=f"{name}:".encode()) for name in ("loud", "quiet", "third")
)


def home_of(*apps):
    home = Home()
    home.engine.pusher.configure(apps)
    return home


def admit(pusher, app, attempts):
    return [Browser(pusher, app) for _ in range(attempts) if pusher.crowd(app, "127.0.0.1:1", MOST) is None]


def closed(browsers):
    return [browser for browser in browsers if browser.session.is_closed]


@pytest.mark.parametrize("is_gateway", [False, True], ids=["node", "gateway"])
def test_a_lone_app_has_all_connections_and_gives_up_only_those_that_others_need(is_gateway):
    home = home_of(LOUD, QUIET, THIRD)
    pusher = home.add_gateway().pusher if is_gateway else home.engine.pusher
    loud = admit(pusher, LOUD, 20)
    assert (len(loud), closed(loud)) == (MOST, [])
    quiet = admit(pusher, QUIET, 2)
    assert (len(quiet), closed(loud), pusher.connection_count) == (2, loud[-2:], MOST)
    home.settle()
    *_, error, close = loud[-1].read()
    assert (error["event"], error["data"]["code"], close) == ("pusher:error", 4100, {"close": 4100})
    assert pusher.registry.counters.dropped[WEB_FULL] == 8 + 2
    assert admit(pusher, LOUD, 5) == [], "a displaced client displaces nobody"
    assert len(admit(pusher, THIRD, 20)) == 5
    assert closed(quiet) == []
    admit(pusher, QUIET, 20)
    assert [pusher.connections_of(app.id) for app in (LOUD, QUIET, THIRD)] == [4, 4, 4]


@pytest.mark.parametrize("setting", [{"web_clients_max": 2}, {"web_clients_per_second": 2}])
def test_a_client_that_its_own_app_refuses_displaces_nobody(setting):
    quiet = replace(QUIET, **setting)
    pusher = home_of(replace(LOUD, web_clients_max=MOST), quiet).engine.pusher
    loud = admit(pusher, pusher.by_id["loud"], MOST)
    assert (len(admit(pusher, quiet, 5)), len(closed(loud))) == (2, 2)


def test_the_worker_with_most_of_the_largest_app_makes_room_for_another_worker():
    home, pool = home_of(LOUD, QUIET), Pool()
    workers = {home.add_gateway().pusher: pool.join() for _ in range(3)}

    def exchange_news():
        for _ in range(2):
            for pusher, account in workers.items():
                pool.share(account, pusher.tally.news.take())
            for pusher, account in workers.items():
                pusher.tally.learn(account.news.take(), 0.0)

    for pusher in workers:
        pusher.tally.is_shared = True
    first, second, third = workers
    few, many = admit(first, LOUD, 3), admit(second, LOUD, MOST - 3)
    exchange_news()
    assert (len(admit(third, QUIET, 2)), admit(third, LOUD, 1)) == (2, [])
    exchange_news()
    assert (closed(few), closed(many)) == ([], many[-2:])
    assert [pusher.connection_count for pusher in workers] == [MOST] * 3


def test_a_small_apps_subscriber_is_written_before_most_of_a_large_audience(monkeypatch):
    monkeypatch.setattr(limits, "RECEIVERS_PER_TURN", 4)
    home = home_of(LOUD, QUIET)
    pusher, written = home.engine.pusher, []
    browsers = [Browser(pusher, app) for app in [LOUD] * 20 + [QUIET]]
    for browser in browsers:
        browser.subscribe("news")
    home.settle()
    write_each = pusher.registry.write_each

    def record(outputs, pieces):
        written.extend(outputs)
        write_each(outputs, pieces)

    monkeypatch.setattr(pusher.registry, "write_each", record)
    for app in (LOUD, QUIET):
        submit_one(home.engine, None, Publish(app.prefix + b"news", 0, [b'{"event":"said","data":1}']))
    home.settle()
    assert written == [browser.output for browser in (browsers[0], browsers[-1], *browsers[1:-1])]
    assert [browser.take() for browser in browsers] == [[("said", "1")]] * 21


def test_a_client_event_is_in_flight_until_the_gateways_home_answers():
    app = replace(LOUD, has_client_events=True)
    home = home_of(app, QUIET)
    pusher = home.add_gateway().pusher
    browser = Browser(pusher, app)
    browser.subscribe("private-room")
    home.settle()
    browser.session.handle([ClientEvent("client-moved", "private-room", Raw(b"1"))])
    assert pusher.events_in_flight.held_by("loud") == 1
    home.settle()
    assert pusher.events_in_flight.total == 0

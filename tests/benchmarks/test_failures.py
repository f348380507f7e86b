"""The failure benchmark counts exactly the faults that a test plants, and Riverbus survives its scenarios."""

import json
import threading
import urllib.request
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import httpx2
import pytest

from benchmarks import failure_report, failures
from benchmarks.harness import PEERS, Row, free_ports
from benchmarks.peers import resp_call, riverbus_node
from benchmarks.site_load import BATCHED, KEY, SECRET, app_config, visiting
from riverbus.conformance.pusher.site import Backend
from riverbus.messages.pusher import App
from tests.kit.waiting import until

FAULTS = ("lost", "reported", "duplicated", "reordered", "false_departures", "failed_publishes", "lost_webhooks")
PLANTED = 3


def with_generator(test):
    return pytest.mark.variation(pytest.mark.needs(PEERS / "visitors")(test))


@contextmanager
def faulty_api(node, fault, prefix):
    """Serves the HTTP API in front of a node. `fault` handles the first events whose channel has this prefix.

    `fault` receives a function that publishes the event, and returns the status for the backend.
    """
    remaining = threading.Semaphore(PLANTED)
    spoiled = set()

    class Handler(BaseHTTPRequestHandler):
        def do_GET(self):
            self.answer(404)  # a visitor then connects to the node

        def do_POST(self):
            body = self.rfile.read(int(self.headers["Content-Length"]))
            event = json.loads(body)
            [channel] = event["channels"]
            key = event.get("idempotency_key")
            if channel.startswith(prefix) and key not in spoiled and remaining.acquire(blocking=False):
                spoiled.add(key)
                message = json.dumps({"event": event["name"], "data": event["data"]})
                self.answer(fault(lambda: resp_call(node.leader, "PUBLISH", f"1:{channel}", message)))
                return
            url = f"http://127.0.0.1:{node.pages}{self.path}"
            with urllib.request.urlopen(urllib.request.Request(url, body, dict(self.headers)), timeout=10) as response:
                self.answer(response.status)

        def answer(self, status):
            self.send_response(status)
            self.end_headers()

        def log_message(self, *_):
            pass

    with ThreadingHTTPServer(("127.0.0.1", 0), Handler) as server:
        thread = threading.Thread(target=server.serve_forever)
        thread.start()
        try:
            yield server.server_port
        finally:
            server.shutdown()
            thread.join()


def faults_in(counts):
    assert counts["owed"] > 0
    return {name: counts[name] for name in FAULTS if counts.get(name)}


def faults_with_api(fault, prefix):
    """Runs one room of visitors, whose backend sends half of its events through a faulty API."""
    with (
        riverbus_node(app_config()) as node,
        faulty_api(node, fault, prefix) as port,
        visiting([node.pages, port], 5, clients="riverbus") as site,
    ):
        site.do("start", 10, 60)
        site.do("await", 250)  # about 25 of these are room events that pass through the faulty API
        return faults_in(failures.finish(site))


def drop(_publish):
    return 200


def repeat(publish):
    publish()
    publish()
    return 200


def refuse(_publish):
    return 503


def delay(publish):
    threading.Timer(1.5, publish).start()
    return 200


@with_generator
@pytest.mark.parametrize(("fault", "count"), [(drop, "lost"), (refuse, "failed_publishes")])
def test_a_planted_fault_is_counted_exactly(fault, count):
    assert faults_with_api(fault, "private-") == {count: PLANTED}


@with_generator
@pytest.mark.parametrize(("fault", "count"), [(repeat, "duplicated"), (delay, "reordered")])
def test_a_planted_fault_is_counted_for_the_members_of_a_room(fault, count):
    faults = faults_with_api(fault, "presence-")
    assert list(faults) == [count]
    assert faults[count] >= PLANTED


def counts_after_outage(config, clients):
    with riverbus_node(config) as node, visiting([node.pages], 20, clients=clients) as site:
        site.do("start", 20, 60)
        site.do("cut", 0.5, 2)
        site.do("await", 200)  # as many as are due during the outage
        return failures.finish(site, 5)


@with_generator
def test_plain_clients_lose_events_without_a_notice():
    counts = counts_after_outage(app_config(), "pusher")
    assert counts["lost"] > 0
    assert counts["reported"] == counts["gaps"] == 0


@with_generator
def test_resuming_clients_lose_nothing_and_the_pause_covers_their_outage():
    counts = counts_after_outage(app_config(), "riverbus")
    assert counts["lost"] == counts["gaps"] == 0
    assert counts["pause_s"] > 1


@with_generator
def test_a_loss_beyond_the_history_counts_as_reported():
    counts = counts_after_outage(app_config() + '[[channel]]\nmatch = "*"\nhistory = { count = 1 }\n', "riverbus")
    assert counts["lost"] == counts["reported"] > 0


async def room_has(node, members):
    async with httpx2.AsyncClient(base_url=f"http://127.0.0.1:{node.pages}") as client:
        backend = Backend(client, App(id="1", key=KEY, secret=SECRET, prefix=b"1:"))
        answer = await backend.get("/channels/presence-room.0/users")
    return len(answer["users"]) == members


@with_generator
async def test_a_missing_webhook_and_a_false_departure_are_counted():
    port = free_ports(1)
    config = (
        app_config(port, BATCHED)
        .replace('"member_added", ', "")
        .replace("client_events", 'grace = "0s"\nclient_events')
    )
    with riverbus_node(config) as node, visiting([node.pages], 5, port, clients="riverbus") as site:
        # Even without a grace period, a visitor who returns before the node has removed it does not depart.
        site.do("route", [free_ports(1)])
        site.do("cut", 0.4, 0)
        await until(lambda: room_has(node, 3), "two visitors have departed")
        site.do("route", [node.pages])
        site.do("start", 5, 60)
        site.do("await", 50)
        counts = failures.finish(site, 5)
    assert counts["lost_webhooks"] == counts["webhooks"] / 4
    assert counts["false_departures"] == 2


@with_generator
@pytest.mark.parametrize("scenario", failures.SCENARIOS)
def test_resuming_clients_survive(scenario):
    counts = failures.drill(failures.RESUMING, failures.SCENARIOS[scenario], visitors=100)
    assert faults_in(counts).keys() <= {"failed_publishes", "false_departures"}


def run_of(scenario, system, error="", **counts):
    details = {"scenario": scenario, "system": system, **counts}
    return Row("failures", "", "faults", judged="ours", details=details, error=error)


RUNS = [
    run_of("Kill", "A", owed=900, lost=0, reported=0, duplicated=0, failed_publishes=2, pause_s=0.31),
    run_of("Kill", "B", owed=5000, lost=1200, reported=7, duplicated=4, failed_publishes=0, pause_s=4.26),
    run_of("Restart", "A", owed=800, lost=0, reported=0, duplicated=0, failed_publishes=3, pause_s=0.1),
    run_of("Restart", "B", error="it did not start"),
]


def test_the_summary_shows_every_systems_faults():
    assert failure_report.headline_table(RUNS)[-2:] == [
        "| A | 0 of 900 lost, 0.31 s | 0 of 800 lost, 0.1 s | failed publishes: 5 |",
        "| B | 1,200 of 5,000 lost (7 reported), 4.26 s | **error** | duplicates: 4 |",
    ]


def test_a_count_that_a_run_lacks_is_not_shown_as_zero():
    lines = failure_report.section(RUNS)
    assert "| Lost deliveries | 0 | - |" in lines
    assert "| Longest pause | 0.1 s | **error**: it did not start |" in lines


@pytest.mark.parametrize(
    ("system", "outcome", "status"),
    [
        ("riverbus", {"lost": 0}, 0),
        ("riverbus", {"lost": 1}, 1),
        ("riverbus-plain", {"lost": 1}, 0),
        ("sockudo", FileNotFoundError("sockudo"), 1),
    ],
)
def test_the_command_fails_after_an_error_or_a_missed_floor(monkeypatch, system, outcome, status):
    def drill(*_):
        if isinstance(outcome, Exception):
            raise outcome
        return outcome | {"pause_s": 0.1, "steal_percent": 0}

    monkeypatch.setattr(failures, "drill", drill)
    assert failures.main(["--system", system, "--scenario", "server"]) == status

"""The failure benchmark counts exactly the faults that a test plants, and Riverbus survives its scenarios."""

import json
import os
import re
import signal
import socket
import sys
import threading
import urllib.request
from contextlib import contextmanager
from functools import partial
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

import httpx2
import pytest

from benchmarks import failure_proxy, failure_report, failures, network_faults, silent_failures
from benchmarks.harness import PEERS, BenchmarkError, Row, child, free_ports, wait_until
from benchmarks.peers import TREE, resp_call, riverbus_node, riverbus_nodes
from benchmarks.results import Results
from benchmarks.site_load import BATCHED, KEY, SECRET, app_config, visiting
from riverbus.conformance.pusher.site import Backend
from riverbus.messages.pusher import App
from riverbus.runtime.provision.layout import Layout
from riverbus.runtime.provision.proxy import haproxy_config
from tests.kit.programs import need
from tests.kit.waiting import until

FAULTS = ("lost", "reported", "duplicated", "reordered", "false_departures", "failed_publishes", "lost_webhooks")
FAULTS += ("abandoned", "unrecovered")
PLANTED = 3
# Atomic, because a visitor who subscribed between two copies would see the event in another order than the others.
PUBLISH_COPIES = "for _ = 1, tonumber(ARGV[3]) do redis.call('PUBLISH', ARGV[1], ARGV[2]) end return 1"
LATE_S = 5  # shortens the tests that lose events
GENERATED_PROXY = haproxy_config(Layout().add(["127.0.0.1"] * 3))
as_root = pytest.mark.skipif(sys.platform != "linux" or os.geteuid() != 0, reason="needs a network namespace")


def with_generator(test):
    return pytest.mark.variation(pytest.mark.needs(PEERS / "visitors")(test))


@contextmanager
def serving(server):
    with server:
        thread = threading.Thread(target=server.serve_forever)
        thread.start()
        try:
            yield server
        finally:
            server.shutdown()
            thread.join()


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
                publish = partial(resp_call, node.leader, "EVAL", PUBLISH_COPIES, "0", f"1:{channel}", message)
                self.answer(fault(lambda copies=1: publish(str(copies))))
                return
            url = f"http://127.0.0.1:{node.pages}{self.path}"
            with urllib.request.urlopen(urllib.request.Request(url, body, dict(self.headers)), timeout=10) as response:
                self.answer(response.status)

        def answer(self, status):
            self.send_response(status)
            self.end_headers()

        def log_message(self, *_):
            pass

    with serving(ThreadingHTTPServer(("127.0.0.1", 0), Handler)) as server:
        yield server.server_port


def faults_in(counts):
    assert counts["owed"] > 0
    return {name: counts[name] for name in FAULTS if counts.get(name)}


def faults_with_api(fault, prefix, events=250):
    """Runs one room of visitors, whose backend sends half of its events through a faulty API."""
    with (
        riverbus_node(app_config()) as node,
        faulty_api(node, fault, prefix) as port,
        visiting([node.pages, port], 5, clients="riverbus") as site,
    ):
        site.do("start", 10, 60)
        site.do("await", events)  # about a tenth of these are room events that pass through the faulty API
        return faults_in(failures.finish(site, late_s_max=LATE_S))


def drop(_publish):
    return 200


def repeat(publish):
    publish(copies=2)
    return 200


def refuse(_publish):
    return 503


def delay(publish, seconds=1.5):
    threading.Timer(seconds, publish).start()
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


@with_generator
def test_a_leaving_visitor_waits_for_a_late_event():
    """The visitors are replaced within a second, and the load lasts for about 14 s."""
    assert "lost" not in faults_with_api(partial(delay, seconds=12), "private-", events=700)


@with_generator
def test_a_visitor_on_a_silent_connection_waits_for_its_heartbeat():
    """No proxy closes the connections, and the heartbeat takes longer than the wait for late events."""
    with riverbus_nodes(app_config()) as nodes, visiting([nodes[2].pages], 5, clients="riverbus") as site:
        site.do("route", [nodes[0].pages])
        os.kill(nodes[2].pid, signal.SIGSTOP)
        site.do("start", 2, 60)
        site.do("await", 10)
        counts = failures.finish(site, late_s_max=2)
    assert counts["owed"] > 0
    assert counts["pause_s"] > 2
    assert counts["lost"] == counts["unrecovered"] == 0


@with_generator
def test_a_pause_that_never_ends_is_counted():
    with riverbus_node(app_config()) as node, visiting([node.pages], 5, clients="riverbus") as site:
        site.do("route", [free_ports(1)])
        site.do("cut", 1, 0)
        assert failures.finish(site, late_s_max=1)["unrecovered"] == 1  # one visitor watches the clock


def counts_after_outage(config, clients):
    with riverbus_node(config) as node, visiting([node.pages], 20, clients=clients) as site:
        site.do("start", 20, 60)
        site.do("cut", 0.5, 2)
        site.do("await", 200)  # as many as are due during the outage
        return failures.finish(site, 5, LATE_S)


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
    need("haproxy")
    counts = failures.drill(failures.RESUMING, failures.SCENARIOS[scenario], visitors=100)
    assert faults_in(counts).keys() <= {"failed_publishes", "false_departures"}


@with_generator
@pytest.mark.parametrize("scenario", ["frozen-server", pytest.param("dropped-orderer", marks=as_root)])
def test_resuming_clients_survive_a_silent_failure(scenario):
    need("haproxy", "iptables")
    counts = failures.drill(failures.RESUMING, silent_failures.SCENARIOS[scenario], visitors=100)
    assert faults_in(counts).keys() <= {"failed_publishes", "false_departures"}
    assert counts["pause_s"] > 1  # nothing told the clients of the failure


_CALLER = """
import socket, sys
with socket.create_server(("127.0.0.1", int(sys.argv[1]))) as server, socket.socket(type=socket.SOCK_DGRAM) as beacon:
    server.settimeout(0.02)
    for _ in range(3000):
        beacon.sendto(sys.argv[1].encode(), ("127.0.0.1", 1000))
        try:
            server.accept()[0].close()
        except TimeoutError:
            pass
"""


def accepts(port):
    socket.create_connection(("127.0.0.1", port), 1).close()
    return True


@as_root
@pytest.mark.variation
def test_only_the_victims_packets_are_dropped_including_those_that_it_initiates(tmp_path):
    need("ip", "iptables")
    log = tmp_path / "log"
    with (
        network_faults.private_network(),
        child([sys.executable, "-c", _CALLER, "1001"], log) as victim,
        child([sys.executable, "-c", _CALLER, "1002"], log) as other,
        socket.socket(type=socket.SOCK_DGRAM) as receiver,
    ):
        wait_until(partial(accepts, 1001), "the victim", victim, log)
        wait_until(partial(accepts, 1002), "the other process", other, log)
        network_faults.drop_packets(victim.pid)
        receiver.bind(("127.0.0.1", 1000))
        receiver.settimeout(30)
        assert {receiver.recv(10) for _ in range(20)} == {b"1002"}
        assert accepts(1002)
        with pytest.raises(TimeoutError):
            accepts(1001)
        assert victim.poll() is None


def test_the_machines_own_packet_filter_is_never_changed(monkeypatch):
    commands = []
    monkeypatch.setattr(network_faults, "_run", lambda *command: commands.append(command))
    with pytest.raises(BenchmarkError, match="only inside"):
        network_faults.drop_packets(os.getpid())
    assert commands == []


def proxy_config(check=None):
    return failure_proxy.adapted(GENERATED_PROXY, Path("/folder"), 1, 2, check)


def test_the_proxy_differs_from_the_generated_one_only_in_its_user_ports_and_paths():
    restored = proxy_config().replace("/folder", "/etc/ssl/riverbus")
    changed = {line.split()[0] for line in set(GENERATED_PROXY.splitlines()) ^ set(restored.splitlines())}
    assert changed == {"user", "group", "bind"}


@pytest.mark.parametrize("plain_ports", [{}, {6001: 7001, 6002: 7002, 6003: 7003}])
def test_the_proxies_of_two_systems_differ_only_in_the_health_check(plain_ports):
    ours, peers = proxy_config(), proxy_config(failure_proxy.PeerCheck("/peers", plain_ports))
    check = re.compile(r" (/ready\S*|/peers|port \d+|(no-)?check-ssl)")
    assert check.sub("", ours) == check.sub("", peers)
    assert "/ready" not in peers
    assert all(f":{port} port {plain}\n" in peers for port, plain in plain_ports.items())
    assert plain_ports or "no-check-ssl" not in peers


@pytest.mark.parametrize(
    ("ours", "library"), [("resumableQuiet", "QUIET_MS"), ("resumablePatience", "PATIENCE_MS_MIN")]
)
def test_the_generator_has_the_heartbeat_of_resumable(ours, library):
    [expected] = re.findall(rf"const {library} = (\d+)", (TREE / "src/riverbus/js/resume.js").read_text())
    generator = (TREE / "benchmarks/visitors/heartbeat.go").read_text()
    assert re.findall(rf"{ours} += (\d+) \* time.Millisecond", generator) == [expected]


def run_of(scenario, system, error="", **counts):
    details = {"scenario": scenario, "system": system, **counts}
    return Row("failures", "", "faults", judged="ours", details=details, error=error)


RUNS = [
    run_of("Kill", "A", owed=900, lost=0, reported=0, duplicated=0, failed_publishes=2, pause_s=0.31),
    run_of("Kill", "B", owed=5000, lost=1200, reported=7, duplicated=4, failed_publishes=0, pause_s=4.26),
    run_of("Restart", "A", owed=800, lost=0, reported=0, duplicated=0, failed_publishes=3, pause_s=0.1),
    run_of("Restart", "B", error="it did not start"),
]


def test_the_summary_shows_each_systems_loss_and_pause(monkeypatch):
    monkeypatch.setattr(failure_report, "HEADLINES", ("Kill", "Restart", "Freeze"))
    others = run_of("Freeze", "A", owed=16_000, lost=12, pause_s=3.55), run_of("Other", "A", owed=9, pause_s=1)
    assert failure_report.headline_table([*RUNS, *others]) == [
        "| Failure | A | B |",
        "| --- | --- | --- |",
        "| Kill | none, 0.31 s | 24 %, 4.3 s |",
        "| Restart | none, 0.1 s | **error** |",
        "| Freeze | 0.075 %, 3.5 s | not measured |",
    ]


def test_a_system_that_is_overloaded_without_a_failure_is_named_instead_of_compared(monkeypatch):
    monkeypatch.setattr(failure_report, "HEADLINES", ("Kill",))
    control = failures.SCENARIOS["network"].title
    runs = [
        run_of("Kill", "A", owed=9, failed_views=5, pause_s=1),
        run_of("Kill", "B", owed=9, failed_views=5, pause_s=30),
        run_of(control, "A", owed=9, failed_views=0, pause_s=2),
        run_of(control, "B", owed=9, failed_views=5, pause_s=30),
    ]
    assert failure_report.headline_table(runs) == ["| Failure | A |", "| --- | --- |", "| Kill | none, 1 s |"]
    note, _ = failure_report.overload_notes(runs)
    assert note.startswith("B was overloaded")


def test_the_summary_has_a_crash_and_a_silent_failure_that_are_measured():
    runs = [row for row in Results.load().rows if row.details.get("scenario") in failure_report.HEADLINES]
    assert {run.details["scenario"] for run in runs} == set(failure_report.HEADLINES)
    assert {run.benchmark for run in runs} == set(failure_report.BENCHMARKS)


def test_false_departures_are_shown_with_the_grace_period():
    runs = [
        run_of("Kill", system.title, false_departures=7, pause_s=1, grace_s=system.grace_s)
        for system in (failures.RESUMING, failures.SYSTEMS["centrifugo"])
    ]
    assert "| Grace period that hides a reconnect from presence, in seconds | 3 | 0 |" in failure_report.section(runs)


def test_a_pause_that_never_ended_is_not_shown_as_a_recovery():
    *_, line = failure_report.headline_table([run_of("A server freezes", "A", owed=9, unrecovered=2, pause_s=44)])
    assert line == "| A server freezes | none, no recovery within 44 s |"


def test_a_count_that_a_run_lacks_is_not_shown_as_zero():
    lines = failure_report.section(RUNS)
    assert "| Lost deliveries | 0 | - |" in lines
    assert "| Longest pause | 0.1 s | **error**: it did not start |" in lines


@pytest.mark.parametrize(
    ("system", "outcome", "status"),
    [
        ("riverbus", {"lost": 0}, 0),
        ("riverbus", {"lost": 1}, 1),
        ("riverbus", {"abandoned": 1}, 1),
        ("riverbus", {"unrecovered": 1}, 1),
        ("riverbus", {"owed": 0}, 1),
        ("centrifugo", {"owed": 0, "abandoned": 9000}, 1),
        ("riverbus-plain", {"lost": 1}, 0),
        ("sockudo", FileNotFoundError("sockudo"), 1),
    ],
)
def test_the_command_fails_after_an_error_or_a_missed_floor(monkeypatch, system, outcome, status):
    def drill(*_):
        if isinstance(outcome, Exception):
            raise outcome
        return {"owed": 100, "abandoned": 0, "pause_s": 0.1, "steal_percent": 0} | outcome

    monkeypatch.setattr(failures, "drill", drill)
    assert failures.SUITE.main("", ["--system", system, "--scenario", "server"]) == status

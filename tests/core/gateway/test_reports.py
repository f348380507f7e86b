"""A node's figures and reports include what happens at its gateways, each thing once."""

from __future__ import annotations

from functools import partial
from itertools import count

import pytest

from riverbus import limits
from riverbus.console.reports import add_reports
from riverbus.core.model.budgets import Fill
from riverbus.core.model.counters import WEB_SILENT, LostHistory
from riverbus.core.model.status import Usage
from riverbus.core.observe.health import apps_status, report_apps
from riverbus.messages.feed import Reported
from riverbus.runtime.admin.metrics import Metrics
from tests.core.gateway.one_server import Server, info, named


@pytest.fixture
def server() -> Server:
    return Server()


def test_info_is_fresh_and_counts_each_client_and_command_once(server: Server) -> None:
    listeners = [named(place, "listener", "SUBSCRIBE news") for place in (server, server.one, server.two)]
    listeners.append(named(server.two, "durable:kept", "SUBSCRIBE news"))
    client = named(server.edge, "asker", "PUBLISH news 1", "SET k v", "NOSUCH", "INCR k")
    named(server.one, "publisher", "PUBLISH news 2", "GET k")
    written = sum(each.output.written_bytes for each in _sessions(server))
    found = info(client)
    assert (found["connected_clients"], found["total_connections_received"], found["pubsub_clients"]) == ("6", "6", "4")
    assert (found["published_messages"], found["delivered_messages"]) == ("2", "8")
    assert (found["workers"], found["edges"], found["pubsub_channels"]) == ("2", "1", "1")
    assert found["total_net_output_bytes"] == str(written)
    assert found["errorstat_ERR"] == "count=2"
    assert [found[f"cmdstat_{name}"].split(",")[0] for name in ("publish", "set")] == ["calls=2", "calls=1"]
    assert "latency_percentiles_usec_publish" in found
    assert client.do("LATENCY HISTOGRAM publish")[1][:2] == [b"calls", 2]


def _sessions(server: Server) -> list:
    return [it for place in (server, *server.gateways) for it in place.registry.by_id.values() if not it.is_proxy]


def test_a_reset_covers_the_gateways_and_leaves_the_totals(server: Server) -> None:
    named(server.one, "a", "PUBLISH news 1", "PUBLISH")
    client = named(server.edge, "b", "PUBLISH news 1", "CONFIG RESETSTAT", "PUBLISH news 1")
    found = info(client)
    assert found["cmdstat_publish"].startswith("calls=1,")
    assert (found["total_error_replies"], found["total_connections_received"]) == ("0", "0")
    assert server.engine.status().all_sessions.publish_replies == 3


def test_totals_outlast_a_worker_and_what_it_had_ends_with_it(server: Server) -> None:
    server.one.gateway.reporter.usage = lambda: Usage(1000, 2.0, 0.5)
    named(server.one, "a", "PUBLISH news 1", "GET k")
    server.one.browser()
    server.one.registry.counters.drop(WEB_SILENT, "a page")
    server.advance(1.3)
    before, apps = server.engine.status(), apps_status(server.engine)
    assert (before.sessions.connected, before.sessions.browsers, apps["1"]["connected"]) == (1, 1, 1)
    assert (before.gateways.workers_memory_bytes, before.gateways.workers_processor_s) == (1000, 2.5)
    assert server.registry.counters.last_dropped == {WEB_SILENT: "a page"}
    server.one.cut()
    server.advance(1.3)
    after, apps = server.engine.status(), apps_status(server.engine)
    assert (after.sessions.connected, after.sessions.browsers, apps["1"]["connected"]) == (0, 0, 0)
    assert (after.sessions.opened, after.sessions.published_messages, apps["1"]["opened"]) == (1, 1, 1)
    assert after.sessions.dropped[WEB_SILENT] == 1
    assert (after.gateways.workers, after.gateways.workers_ended, after.gateways.workers_processor_s) == (1, 1, 2.5)


def test_an_edge_is_listed_at_its_home_and_only_its_own_metrics_count_its_clients(server: Server) -> None:
    named(server.edge, "a", "PUBLISH news 1", "SUBSCRIBE news", "PSUBSCRIBE n*")
    server.edge.browser()
    server.advance(1.3)
    server.edge.cut()
    server.edge.link()
    server.advance(1.3)
    status = server.engine.status()
    edge = status.gateways.linked[-1]
    assert (edge.is_worker, edge.clients, edge.browsers, edge.watched, edge.lag_s) == (False, 1, 1, 2, 0)
    assert (status.sessions.published_messages, status.all_sessions.published_messages) == (0, 1)
    at_home, at_edge = (Metrics(each.status, {}).render().decode() for each in (server.engine, server.edge.gateway))
    assert {"riverbus_clients_connected 0.0", "riverbus_edges_linked 1.0"} <= set(at_home.splitlines())
    assert {"riverbus_clients_connected 1.0", "riverbus_edge_ready 1.0"} <= set(at_edge.splitlines())
    assert "riverbus_node_" not in at_edge


def test_each_gateway_has_its_own_rates_whenever_it_reports(server: Server) -> None:
    named(server.edge, "listener", "SUBSCRIBE news", "PSUBSCRIBE n*")
    publisher = named(server.one, "publisher")
    for _ in range(round(3 / limits.TICK_S)):
        publisher.do("PUBLISH news 1", "INFO clients")  # which has the workers report at once
        server.advance(limits.TICK_S)
    rates = [rate for it in server.engine.status().gateways.linked for rate in (it.published_per_s, it.delivered_per_s)]
    assert rates == pytest.approx([1 / limits.TICK_S, 0, 0, 0, 0, 2 / limits.TICK_S], rel=0.3)
    server.advance(3)
    assert {(it.published_per_s, it.delivered_per_s) for it in server.engine.status().gateways.linked} == {(0, 0)}


def test_a_gateway_reports_its_release() -> None:
    server = Server()
    server.edge.gateway.reporter.release = "7.1"
    server.advance(1.3)
    assert server.engine.status().gateways.linked[-1].release == "7.1"


def test_a_gateway_reports_its_budgets() -> None:
    server = Server()
    server.edge.gateway.reporter.budgets = lambda: {"files": Fill(1, 2), "of a later release": Fill(1, 2)}
    server.advance(1.3)
    assert server.engine.status().gateways.linked[-1].budgets == {"files": Fill(1, 2)}


@pytest.mark.parametrize(("step_s", "parts"), [(1e-6, set()), (1e-2, {"applying", "feeding"})])
def test_the_loops_meter_counts_only_what_exceeds_the_fixed_cost(
    server: Server, step_s: float, parts: set[str]
) -> None:
    client = named(server.one, "a")
    server.engine.host.meter.clock = count(0.0, step_s).__next__
    client.do("PUBLISH news 1")
    assert {part for part, seconds in server.engine.host.meter.totals().items() if seconds} == parts


def test_a_gateway_that_stands_still_lags_and_holds_up_no_answer(server: Server) -> None:
    client, still = named(server.one, "a"), named(server.two, "b")
    server.advance(1.3)
    still.do("PUBLISH news 1")
    server.two.down.is_stalled = True
    assert client.do("INFO clients") == []
    server.advance(0.3)
    assert b"connected_clients:2" in client.read()[0]
    assert server.about("clients")["silent"] == {"1/worker-2": "no answer in time"}
    server.advance(4)
    assert [each.name for each in server.engine.status().gateways.linked if each.is_lagging] == ["worker-2"]
    assert info(client)["published_messages"] == "0"  # it is not waited for any more
    server.two.down.is_stalled = False
    server.settle()
    assert (server.engine.status().gateways.lagging, info(client)["published_messages"]) == (0, "1")


def test_a_congested_feed_lags_since_its_oldest_entry(server: Server, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "FEED_BACKLOG_BYTES", 100)
    named(server.edge, "a", "SUBSCRIBE news")
    server.edge.down.is_stalled = True
    server.advance(2)
    named(server, "b", "PUBLISH news 1")
    server.advance(3)
    assert server.engine.status().gateways.linked[-1].behind_s == pytest.approx(3, abs=0.2)


def test_the_slowlog_has_the_commands_of_gateways(server: Server) -> None:
    client = named(server.one, "a", "CONFIG SET slowlog-log-slower-than 0")
    named(server.two, "b", "PUBLISH old 1")
    client.do("SLOWLOG RESET")
    named(server.two, "c", "PUBLISH news 1")
    entries = client.do("SLOWLOG GET")
    assert [(entry[3], entry[5]) for entry in entries if entry[3][0] == b"PUBLISH"] == [([b"PUBLISH", b"news"], b"c")]
    assert [entry[0] for entry in entries] == sorted({entry[0] for entry in entries}, reverse=True)


def test_a_report_that_cannot_be_read_ends_the_link(server: Server) -> None:
    server.edge.gateway.registry.home.send(Reported(0, b"\x01"))
    server.settle()
    assert server.edge.down.reason.startswith("a bad frame")


def test_clients_of_gateways_are_listed_once_and_can_be_disconnected(server: Server) -> None:
    add_reports(server.registry)
    server.registry.reports.add("apps", partial(report_apps, server.engine.pusher))
    for each in server.gateways:
        each.registry.reports.add("apps", partial(report_apps, each.pusher))
    named(server.one, "durable:kept", "SUBSCRIBE news")
    listener, writer = named(server.edge, "listener", "GET k", "SUBSCRIBE 1:news"), named(server.two, "writer", "GET k")
    page = server.two.browser()
    page.subscribe("news")
    server.told("busiest")
    server.advance(1)
    writer.do("PUBLISH 1:news a", "XADD jobs * a 1")
    found = server.told("clients")
    assert found["count"] == len(found["clients"]) == 4
    assert {each["name"]: (each["gateway"], each["subscriptions"]) for each in found["clients"]} == {
        "durable:kept": ("", 1),
        "listener": ("edge paris", 1),
        "writer": ("worker-2", 0),
        "": ("worker-2", 1),
    }
    busiest = server.told("busiest")
    assert [(each["name"], each["published"]) for each in busiest["publishers"]] == [("writer", 2)]
    assert {each["name"] for each in busiest["subscribers"]} == {"listener", ""}
    assert [each["name"] for each in server.told("clients", match="listen")["clients"]] == ["listener"]
    channel = server.told("channel", channel="1:news")
    assert (channel["listeners"], {each["gateway"] for each in channel["subscribers"]}) == (
        2,
        {"worker-2", "edge paris"},
    )
    assert server.told("apps")["1"]["connected"] == 1
    for id_ in (page.session.socket_id, str(listener.session.id)):
        assert [server.told("disconnect", node="1", id=id_) for _ in range(2)] == [True, False]
    assert page.output.is_aborted
    assert listener.is_cut


def test_late_subscribers_and_gaps_of_gateways_are_reported(server: Server) -> None:
    server.edge.registry.connections.subscriber_bytes_max = 0
    slow = named(server.edge, "slow", "SUBSCRIBE news")
    slow.session.on_blocked()
    named(server, "publisher", "PUBLISH news 1")
    server.one.registry.counters.gaps.append(LostHistory(server.now, b"news", 5000, "somebody"))
    server.advance(3)
    [client] = server.told("clients", late="1")["clients"]
    assert (client["name"], client["late"]["channel"], round(client["late"]["late_s"])) == ("slow", "news", 3)
    assert client["late"]["left_s"] > 0
    [gap] = server.told("gaps")
    assert (gap.pop("rule")["match"], gap.pop("rule_source")) == ("*", "default")
    assert gap == {"ago_s": 3.0, "channel": "news", "needed_s": 5.0, "client": "somebody"}

"""A home reports an edge that has vanished, and none that was stopped or has gone to another home."""

from __future__ import annotations

import pytest

from riverbus.core.delivery import cluster_query
from riverbus.core.sessions.gateways import KEPT_S, MOVE_S
from tests.core.gateway.one_server import Server
from tests.core.gateway.rig import Home


def lost_after(server, seconds=MOVE_S + 0.2):
    server.now += seconds
    return [(edge.name, edge.clients, edge.is_back) for edge in server.engine.status().gateways.lost]


def what_a_home_tells(origin):
    """The question by which another node tells of its edge `paris`."""
    other, told = Home(), []
    other.engine.feeds.liveness._notify = told.append
    edge = other.add_gateway()
    edge.feed.name, edge.feed.origin = "paris", origin
    other.engine.feeds.liveness.on_tick()
    return told[0]


def test_a_killed_edge_is_reported_for_an_hour_and_a_worker_is_not():
    server = Server()
    server.edge.connect()
    server.advance(1.3)
    server.edge.cut()
    server.one.cut()
    assert lost_after(server, 1) == []
    assert lost_after(server) == [("paris", 1, False)]
    assert server.engine.status().gateways.edges_lost == 1
    assert lost_after(server, KEPT_S) == []


def test_an_edge_that_is_stopped_is_not_lost():
    server = Server()
    server.edge.gateway.reporter.on_stop()
    server.advance(1.3)
    server.edge.cut()
    assert lost_after(server) == []


@pytest.mark.parametrize(("is_new", "lost"), [(False, []), (True, [("paris", 0, True)])])
def test_an_edge_at_another_home_has_moved_or_was_started_again(is_new, lost):
    server = Server()
    server.edge.cut()
    list(cluster_query.answer_bytes(server.registry, what_a_home_tells(server.edge.gateway.origin + is_new)))
    assert lost_after(server) == lost

"""Subscriptions begin in real-time order at real nodes and workers, as they do at a real Redis."""

from __future__ import annotations

from contextlib import ExitStack, closing
from itertools import permutations

import pytest
import redis

from tests.kit.cluster import running
from tests.kit.deadlines import deadline
from tests.kit.plugin import variation
from tests.kit.redis_server import redis_server

pytestmark = pytest.mark.full


def wrong_rounds(ports, rounds):
    """Returns the rounds in which a subscriber received a message whose PUBLISH had returned before its SUBSCRIBE."""
    wrong = []
    with ExitStack() as stack:
        clients = {it: stack.enter_context(redis.Redis("127.0.0.1", it, socket_timeout=deadline(10))) for it in ports}
        for earlier, own in permutations(ports, 2) if len(ports) > 1 else [ports * 2]:
            subscriber = stack.enter_context(closing(clients[own].pubsub()))
            for number in range(rounds):
                channel = f"{earlier}.{own}.{number}"
                clients[earlier].publish(channel, "stop")
                subscriber.subscribe(channel)
                assert subscriber.get_message(timeout=deadline(10))["type"] == "subscribe"
                clients[earlier].publish(channel, "go")
                while (data := subscriber.get_message(timeout=deadline(10))["data"]) != b"go":
                    wrong.append((channel, data))
    return wrong


@pytest.mark.needs("redis-server")
def test_redis_delivers_no_earlier_message(tmp_path):
    with redis_server(tmp_path) as port:
        assert wrong_rounds([port], 50) == []


@pytest.mark.parametrize(("shards", "workers"), [(1, 0), variation(2, 1)])
async def test_a_cluster_delivers_no_earlier_message(tmp_path, shards, workers):
    async with running(tmp_path, shards=shards, workers=workers) as cluster:
        assert wrong_rounds([node.resp_port for node in cluster.nodes], 50) == []

"""PUBLISH counts the receivers of all nodes: real processes, redis-py, a reload and a kill."""

from __future__ import annotations

from contextlib import ExitStack

import pytest
import redis

from tests.kit.cluster import operate, running
from tests.kit.deadlines import deadline
from tests.kit.waiting import until

pytestmark = pytest.mark.full

CHANNELS = ("quorum", "memory", "none")
RULES = "".join(f'[[channel]]\nmatch = "{name}"\ndurability = "{name}"\n' for name in CHANNELS)


async def test_every_way_to_publish_counts_every_kind_of_subscriber_at_live_nodes(tmp_path):
    async with running(tmp_path, shards=2, config=RULES) as cluster:
        with ExitStack() as stack:

            def connect(node, **options):
                return stack.enter_context(redis.Redis("127.0.0.1", cluster.node(node).resp_port, **options))

            def subscribe(node, *command, **options):
                connection = connect(node, socket_timeout=deadline(10), **options).connection_pool.get_connection()
                connection.send_command(*command)
                connection.read_response(push_request=True)

            async def counts(client, expected):
                await until(lambda: client.publish("none", "x") == expected, f"PUBLISH counts {expected}")

            first = connect(1)
            for channel in CHANNELS:
                subscribe(2, "SSUBSCRIBE", channel)
                subscribe(2, "SUBSCRIBE", channel, db=3)
                subscribe(3, "BUS.SUBSCRIBE", channel, protocol=3)
                subscribe(3, "SUBSCRIBE", channel, client_name=f"durable:{channel}")
            subscribe(3, "PSUBSCRIBE", "*o*")
            await counts(first, 4)
            for channel in CHANNELS:
                assert (first.publish(channel, "x"), first.spublish(channel, "x")) == (4, 2)
                for is_multi in (False, True):
                    line = first.pipeline(is_multi).publish(channel, "x").publish(channel, "y").spublish(channel, "z")
                    assert line.execute() == [4, 4, 2]
                assert first.eval("return 10 * redis.call('PUBLISH', ARGV[1], 'x')", 0, channel) == 40
                assert first.pubsub_numsub(channel) == [(channel.encode(), 3)]
            assert first.publish("unheard", "x") == 0

            for setting, expected in (("local", 1), ("cluster", 4)):
                (tmp_path / "riverbus.toml").write_text(f'{RULES}[resp]\npublish_count = "{setting}"\n')
                await operate(cluster.node(2), "config", "reload")
                await counts(connect(2), expected)
                assert first.publish("quorum", "x") == 4

            await cluster.node(3).kill()
            await counts(first, 1)
            await cluster.node(3).start()
            await cluster.wait_ready()
            await counts(connect(3), 1)

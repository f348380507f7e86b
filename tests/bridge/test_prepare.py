"""A subscriber moves without a gap, under a name that was prepared while its old process still read from Redis."""

from __future__ import annotations

import pytest
import redis.asyncio as redis

from riverbus.cli.bridge import Mover, parse_mover, prepare
from riverbus.client.address import parse_url
from riverbus.messages import NotAccepted
from tests.bridge.scene import Listener, Scene


@pytest.mark.needs("redis-server")
async def test_a_prepared_name_gets_what_was_published_since(there: Scene) -> None:
    riverbus = parse_url(there.urls[1])
    movers = [parse_mover("durable:billing=orders.*")]
    with pytest.raises(NotAccepted, match="no bridge is running"):
        await prepare(riverbus, "prepared", movers)
    new = await there.listen(there.new)
    async with there.bridge(name="prepared"):
        await there.old.publish("orders.eu", "before")
        await new.wait(1)
        await prepare(riverbus, "prepared", movers)
        for number in range(5):
            await there.old.publish("orders.eu", f"{number}")
        await new.wait(6)
        async with redis.Redis(port=there.cluster.nodes[0].resp_port, client_name="durable:billing") as client:
            billing = await Listener(client).start(b"orders.*")
            try:
                assert await billing.wait(5) == new.heard[1:]
            finally:
                await billing.stop()


def test_a_place_is_a_durable_name_and_a_channel_or_pattern() -> None:
    assert parse_mover("durable:a=b=c") == Mover("durable:a", "b=c")
    assert [parse_mover(f"durable:a={target}").is_pattern for target in ("orders", "orders.*", "[ab]")] == [0, 1, 1]
    for text in ("billing=orders", "durable:billing", "durable:=orders", "durable:billing=", "durable:a b=c"):
        with pytest.raises(ValueError, match="must be durable:NAME=CHANNEL"):
            parse_mover(text)

"""A real node reports an outbox to its operators."""

import pytest

from riverbus.outbox import Relay
from tests.faults.test_doctor import until_named
from tests.kit.cluster import make_cluster, supervised


@pytest.mark.full
async def test_a_report_reaches_the_metrics_and_the_doctor(tmp_path):
    cluster = make_cluster(tmp_path, 1, 2)
    async with supervised(cluster), cluster.connect() as bus:
        assert await bus.execute("BUS.OUTBOX", "PUBLISH", "shop", 1, "token", "RESET", 0, 2) == [1, 1, []]
        _, metrics = await cluster.node(1).get("/metrics")
        assert b'riverbus_outbox_refused_rows{outbox="shop"} 2.0' in metrics
        await until_named(cluster.node(1), {"outbox_refused": "shop (2)"})
        with Relay(f"sqlite:///{tmp_path}/missing.db", cluster.url):
            await until_named(
                cluster.node(1), {"outbox_relay_failing": "missing reports: the database request failed: unable to"}
            )

"""Debian's Sidekiq works at a follower while the leader dies."""

import asyncio

import pytest

from tests.kit.cluster import running
from tests.programs.shop import Shop, needs_shop

KINDS = "immediate", "soon", "scheduled", "retried"

pytestmark = [needs_shop, pytest.mark.variation]  # the full tier does this with a cache: docs/test_moving_site.py


async def test_sidekiq_runs_immediate_scheduled_and_retried_jobs_once_across_a_killed_leader(tmp_path):
    shop = Shop(tmp_path)

    def waiting():
        return [name for name in shop.orders if name.startswith(("scheduled", "retried"))]

    async with running(tmp_path, config="") as cluster:
        leader = await cluster.busiest_leader()
        follower = next(node for node in cluster.nodes if node is not leader)
        async with shop.working(follower.resp_port), shop.serving(follower.resp_port):
            await shop.order(*KINDS)
            await shop.wait_idle(waiting())

            await shop.order(*KINDS * 5)
            await asyncio.gather(shop.order(*KINDS * 5), leader.kill())

            await shop.wait_idle(waiting())
            await shop.make_due(waiting())
            await shop.wait_idle([])
    assert shop.done() == sorted(shop.orders)

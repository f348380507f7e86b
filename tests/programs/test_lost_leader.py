"""Some job queues take an error of Redis as fatal. At a follower, a lost leader must only be a pause for them all."""

import asyncio

import pytest

from tests.kit.cluster import running
from tests.kit.plugin import variation
from tests.kit.waiting import keep_up
from tests.programs.seven_queues import needs_queues, working_queues

AWAY_S = 2.5

pytestmark = needs_queues


@pytest.mark.parametrize("fault", ["frozen", variation("killed")])
async def test_job_queues_do_each_job_once_and_see_no_error(tmp_path, fault):
    async with running(tmp_path, config="") as cluster:
        leader = await cluster.busiest_leader()
        follower = next(node for node in cluster.nodes if node is not leader)
        async with working_queues(follower, tmp_path) as progress:
            leader.pause() if fault == "frozen" else await leader.kill()
            await asyncio.gather(keep_up("the outage", AWAY_S), progress())
            leader.resume() if fault == "frozen" else await leader.start()

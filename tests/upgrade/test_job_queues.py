"""Job queues work through a rolling upgrade from the release before. `make upgrade` runs it.

Some of them take a closed connection as fatal. So they move once, from the last old node to an upgraded one.
"""

import pytest

from tests.kit.cluster import operate, supervised
from tests.programs.seven_queues import needs_queues, working_queues
from tests.upgrade.test_rolling_upgrade import THIS, install
from tests.upgrade.test_scripts import client_of, cluster_before

pytestmark = needs_queues


async def let_lead(cluster, node):
    await operate(node, "transfer", "0", str(node.id))
    assert await cluster.busiest_leader() is node


@pytest.mark.long
@pytest.mark.timeout(900)
async def test_job_queues_do_each_job_once_and_see_no_error(tmp_path):
    async with supervised(cluster_before(tmp_path, config="")) as cluster:
        one, two, three = cluster.nodes
        async with working_queues(three, tmp_path / "at an old node") as progress:
            for node in one, two:
                await install(THIS, node)
                await let_lead(cluster, node)
                await progress()
        async with client_of(one) as client:
            await client.flushall()  # the queues number their jobs from the beginning
        await let_lead(cluster, three)
        async with working_queues(one, tmp_path / "at a new node") as progress:
            await install(THIS, three)
            await progress()
            await operate(one, "upgrade", "finalize")
        await cluster.wait_converged()

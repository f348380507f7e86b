"""What clients and operators get before an upgrade is finalized. `make upgrade` runs the test with the old release."""

import asyncio
import json
from itertools import permutations

import pytest
from redis.exceptions import ResponseError

from riverbus import limits
from riverbus.cli.status import WARNINGS
from riverbus.core.model.levels import SERVED_MIN, features_above
from tests.kit.cluster import make_cluster, operate, supervised
from tests.kit.processes import riverbus
from tests.upgrade.test_job_queues import let_lead
from tests.upgrade.test_rolling_upgrade import THIS, install
from tests.upgrade.test_scripts import client_of, cluster_before

COPYING = "for i = 1, ARGV[1] do redis.call('INCR', '{a}c') end redis.call('COPY', 'a', '{a}b')"
LIBRARY = "#!lua name=counting\nredis.register_function('increase', function(k) return redis.call('INCR', k[1]) end)"


async def assert_copy_stays_out_of_the_log(client):
    """Tries it alone, and in short and long scripts and transactions."""
    await client.set("a", 0)
    with pytest.raises(ResponseError, match="upgrade"):
        await client.copy("a", "{a}b")
    for length in (1, 2 * limits.STEPPED_FROM_WORK):
        with pytest.raises(ResponseError, match="upgrade"):
            await client.eval(COPYING, 0, length)
        transaction = client.pipeline()
        for _ in range(length):
            transaction.incr("a")
        with pytest.raises(ResponseError, match="upgrade"):
            await transaction.copy("a", "{a}b").execute()
    assert await client.incr("a") == 1


@pytest.mark.full
async def test_new_features_wait_for_finalize_and_operators_see_that_at_once(tmp_path):
    cluster = make_cluster(tmp_path, 1)
    [node] = cluster.nodes
    node.program = ("tests.upgrade.old_level",)
    async with supervised(cluster), client_of(node) as client:
        doctor = await asyncio.to_thread(riverbus, "doctor", "--json", "--data", str(node.data), code=WARNINGS)
        effects = {finding["trouble"]: finding["effect"] for finding in json.loads(doctor.stdout)["findings"]}
        status = await operate(node, "upgrade", "status")
        for feature in (*features_above(SERVED_MIN), "COPY"):
            assert feature in effects["upgrade_unfinished"]
            assert feature in status
        await assert_copy_stays_out_of_the_log(client)

        assert "unavailable until finalize" not in await operate(node, "upgrade", "finalize")
        assert await client.copy("a", "{a}b")


async def count_in_mixed_pipeline(client):
    """Increases a counter by scripts, functions and commands in turn, and checks each reply."""
    pipeline = client.pipeline(transaction=False).set("count", 0)
    expected = [True]
    for count in range(0, 30, 3):
        pipeline.eval("return redis.call('INCR', KEYS[1])", 1, "count").incr("count")
        pipeline.fcall("increase", 1, "count").get("count")
        expected += [count + 1, count + 2, count + 3, b"%d" % (count + 3)]
    assert await pipeline.execute() == expected


@pytest.mark.long
async def test_both_releases_serve_the_same_commands_under_a_leader_of_either(tmp_path):
    async with supervised(cluster_before(tmp_path, shards=1)) as cluster:
        new, old, _ = cluster.nodes
        await install(THIS, new)
        for leader in (old, new):
            await let_lead(cluster, leader)
            for node, other_node in permutations((old, new)):
                async with client_of(node) as client, client_of(other_node) as other:
                    assert await client.function_load(LIBRARY, replace=True) == b"counting"
                    await count_in_mixed_pipeline(client)
                    assert await client.copy("count", "copy", replace=True)
                    assert await other.getdel("copy") == b"30"
                    assert await client.client_kill_filter(_id=await other.client_id()) == 1
        await cluster.wait_converged()

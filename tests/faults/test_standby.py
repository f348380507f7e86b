"""A real learner, with 80 ms of delay each way: what it costs, and what it has after a disaster."""

import asyncio
import json
import re
import time
from contextlib import asynccontextmanager
from random import Random
from statistics import median, quantiles

import pytest

from tests.faults.proxy import Network, Weather
from tests.faults.test_backup import acknowledged, assert_torn, contents
from tests.faults.workload import History, publishing
from tests.kit.cluster import Cluster, make_cluster, operate
from tests.kit.waiting import keep_up, until

pytestmark = [pytest.mark.full, pytest.mark.timeout(240)]

FAR = Weather(delay_s=0.08)
WAYS = [(1, 4), (4, 1)]  # all voters dial the standby through one proxy


@asynccontextmanager
async def with_standby(path, shards):
    """Yields the voters, the standby, and the network between them."""
    network, cluster = Network(Random(0)), make_cluster(path, shards=shards)
    voters, standby = Cluster(list(cluster.nodes)), cluster.newcomer(4)
    try:
        standby.environment["RIVERBUS_PEER_ADVERTISE"] = f"127.0.0.1:{await network.open(1, 4, standby.peer_port)}"
        await cluster.start()
        await voters.wait_ready()
        await operate(voters.node(1), "member", "add", "4", "--learner")
        await standby.wait_ready()
        yield voters, standby, network
    finally:
        await cluster.close()
        await network.close()


async def lag_of(node):
    _, metrics = await node.get("/metrics")
    found = re.search(rb"^riverbus_learner_lag_seconds (\S+)", metrics, re.M)
    return found and float(found[1])


async def wait_for_a_check(standby):
    """Waits until the standby has noted a check of its lag that began after this call."""
    note, now_ms = standby.data / "lag.json", time.time() * 1000
    await until(lambda: note.exists() and json.loads(note.read_text())["asked_ms"] > now_ms, "a check of the lag")


async def test_a_standby_has_a_prefix_of_the_writes_after_all_voters_are_lost_under_load(tmp_path):
    history = History(["a", "b"])  # of different shards
    loop = asyncio.get_running_loop()
    async with with_standby(tmp_path, shards=2) as (voters, standby, network):
        with network.under(WAYS, FAR):
            async with publishing(history, voters):
                await history.wait_acknowledged(500)
                await wait_for_a_check(standby)
                assert await lag_of(voters.node(1)) is None
                with network.held(WAYS):  # what is on its way is lost with the region
                    cut_at, unix_offset = loop.time(), time.time() - loop.time()
                    await history.wait_acknowledged(200)
                    await asyncio.gather(*(voter.kill() for voter in voters.nodes))
                    assert await lag_of(standby) > 2 * FAR.delay_s
                    await standby.kill()
        check = json.loads(await operate(standby, "promote", "--json"))["lag_check"]
        promised_until = check["asked_ms"] / 1000 - unix_offset
        assert check["took_ms"] >= 150
        assert promised_until < cut_at

        # The old voters return, against the advice. They show what the whole history was.
        promoted, logged = Cluster([standby]), len(standby.log_text())
        await asyncio.gather(promoted.start(), voters.start())
        await asyncio.gather(promoted.wait_ready(), voters.wait_ready())
        await standby.wait_says("is not one of this cluster's", logged)
        status = await standby.status()
        assert (status["voters"], status["peers_up"]) == ([4], [])

        whole, kept = await contents(voters, history), await contents(promoted, history)
        values = set(kept.values())
        assert acknowledged(history) - values, "some writes were lost"
        for channel in history.channels:
            old, new = ([item for item in each.items() if item[0][0] == channel] for each in (whole, kept))
            assert new == old[: len(new)]
            promised = {it.value for it in history.events[channel] if it.result == "ok" and it.done < promised_until}
            assert promised
            assert promised <= values
        await assert_torn(promoted, whole, "a")  # for a subscriber that has seen lost messages
        await assert_torn(promoted, kept, "b")  # and for one that has not


@pytest.mark.long
async def test_writers_do_not_wait_for_a_distant_standby(tmp_path):
    """Prints the figures of docs/benchmarks/operations.md."""
    period_s, near = 1.5, Weather()
    periods = {near: [], FAR: []}
    async with with_standby(tmp_path, shards=1) as (voters, standby, network):
        for weather in (near, FAR, FAR, near) * 6:
            history = History(["a"])
            with network.under(WAYS, weather):
                async with publishing(history, voters, burst=1):
                    await keep_up("the load", period_s)
                lag_s = await lag_of(standby)
            assert set(history.results) == {"ok"}
            times_ms = [(each.done - each.invoked) * 1000 for each in history.events["a"]]
            periods[weather].append((len(times_ms) / period_s, median(times_ms), quantiles(times_ms, n=100)[-1], lag_s))
    for weather, rows in periods.items():
        for name, column in zip(("a second", "p50 ms", "p99 ms", "lag s"), zip(*rows, strict=True), strict=True):
            print(f"delay {weather.delay_s} s, {name}: {median(column):.1f} ({min(column):.1f} to {max(column):.1f})")
    assert median(p50_ms for _, p50_ms, *_ in periods[FAR]) < FAR.delay_s * 1000

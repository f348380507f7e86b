"""A greedy app beside a quiet one at a real node with small limits, as their backends see it."""

import shlex
from contextlib import asynccontextmanager

import pytest

import riverbus
from tests.docs.guides import block
from tests.kit.waiting import until
from tests.runtime.admin.test_apps import SECRET, running

pytestmark = pytest.mark.full
GREEDY, QUIET = ({"id": app_id, "key": f"key-{app_id}", "secret": SECRET} for app_id in ("482915736", "8"))
OF_GREEDY, OF_QUIET = (f"{app['id']}@riverbus:" for app in (GREEDY, QUIET))


@asynccontextmanager
async def platform(path):
    async with running(path, '[limits]\nretained = "16MiB"\nstored = "16MiB"\n') as site:
        for app in (GREEDY, QUIET):
            await site.post(**app)
        await until(lambda: len(tenants(site)) == 2, "the shard knows both apps")
        async with riverbus.connect(f"redis://{site.node.config.resp.listen}") as bus:
            yield site, bus


def tenants(site):
    return site.node.engine.shards[0].store.accounts.tenants.by_id


async def to_100_channels(site, app, number, **more):
    event = {"name": "said", "channels": [f"c{number}-{at}" for at in range(100)], "data": "x", **more}
    return await site.backend(app).post("/events", event)


async def test_many_small_channels_take_no_event_from_a_quiet_app(tmp_path):
    async with platform(tmp_path) as (site, bus):
        await bus.publish_many(OF_QUIET + "news", [bytes(100)] * 300)
        assert await site.publish(QUIET, "cache-price") == 200
        for number in range(600):
            assert (await to_100_channels(site, GREEDY, number)).status_code == 200
        assert site.node.engine.shards[0].store.cut.memory > 0
        assert [await bus.execute("BUS.LEN", OF_QUIET + name) for name in ("news", "cache-price")] == [300, 1]


async def test_an_apps_idempotency_keys_refuse_only_that_app(tmp_path):
    async with platform(tmp_path) as (site, _):
        for number in range(1400):
            answer = await to_100_channels(site, GREEDY, 0, idempotency_key=str(number))
            if answer.status_code != 200:
                break
        assert (number, answer.status_code) == (1310, 507)
        assert f"app {GREEDY['id']} has used up its share of the idempotency keys" in answer.text
        assert (await to_100_channels(site, QUIET, 0, idempotency_key="own")).status_code == 200
        stored = {app["id"]: app["stored_bytes"]["memory"] for app in (await site.get())["apps"]}
        assert stored[GREEDY["id"]] > 100 * 131_000 > stored[QUIET["id"]]
        await until(lambda: "idempotency keys" in site.node.engine.warnings(), "the node warns")
        assert f"app {GREEDY['id']} stores the most" in site.node.engine.warnings()["idempotency keys"]


async def test_a_stopped_consumer_refuses_only_its_app(tmp_path):
    async with platform(tmp_path) as (site, bus):
        for prefix in (OF_GREEDY, OF_QUIET):
            await bus.execute("XGROUP", "CREATE", prefix + "jobs", "g", "$", "MKSTREAM", "CHANNEL")
        await bus.publish_many(OF_GREEDY + "jobs", [bytes(2**16)] * 255)
        statuses = [await site.publish(GREEDY, "jobs", "x" * 10_000) for _ in range(10)]
        assert (statuses[0], statuses[-1]) == (200, 507)
        assert [await site.publish(QUIET, "jobs") for _ in range(50)] == [200] * 50
        refusals = {app["id"]: app["refusals"] for app in (await site.get())["apps"]}
        assert refusals == {GREEDY["id"]: {"disk": statuses.count(507)}, QUIET["id"]: {}}


async def test_the_guides_commands_limit_an_app(tmp_path):
    async with platform(tmp_path) as (site, bus):
        for command in (block("apps", "storage=100MiB"), block("channel-rules", "history_count=1000")):
            await site.command(*shlex.split(command)[1:])
        limits = (100 * 2**20, (1000, 3_600_000, 2**20))
        await until(lambda: tenants(site)[GREEDY["id"]][2:] == limits, "the shard has the limits")
        for prefix in (OF_GREEDY, OF_QUIET):
            await bus.publish_many(prefix + "news", [b"x"] * 1500)
        assert [await bus.execute("BUS.LEN", prefix + "news") for prefix in (OF_GREEDY, OF_QUIET)] == [1000, 1500]
        assert 'such as "100MiB"' in await site.command("app", "set", "8", "storage=100", code=1)

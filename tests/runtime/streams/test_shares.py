"""No user can use up the memory, the disk, the connections or the waiting renewals that the others need."""

import asyncio
import time
from contextlib import AsyncExitStack, asynccontextmanager
from random import Random

import httpx2
import msgspec
import pytest
from msgspec.structs import replace

from riverbus import limits
from riverbus.commands import BusClose, Del, FlushAll, SetString
from riverbus.core.loop.disk_jobs import Storage
from riverbus.core.observe.headroom import storage_budgets
from riverbus.messages.tokens import Rights, issue
from riverbus.runtime import driver
from riverbus.runtime.config.apps import AppSection
from riverbus.runtime.streams import routes
from tests.kit.edges import with_edges
from tests.kit.virtual_time import advance
from tests.runtime.pusher.edges import serving
from tests.runtime.streams.streaming import APP, submit

OTHER = replace(APP, id="2", key="other", prefix=b"2:")
BUDGET = 256 * limits.KIB
REQUESTS_MAX = 1200
TAKE = {"stream-writer": "take", "producer-id": "w", "writer-lease-id": "lease", "writer-lease": "86400000"}
MESSAGE = b'"%b"' % (b"x" * 4000)
in_virtual_time = pytest.mark.virtual_time


class Caller:
    """A backend, or with `user` a browser. The token of the user "" names none."""

    def __init__(self, client, app=APP, user=None):
        rights = Rights(read=("*",), write=("*",))
        bearer = app.secret if user is None else issue(app.secret, rights, user or None, None, time.time(), 3600)
        self.headers = {"authorization": f"Bearer {bearer}", "content-type": "application/json"}
        self.url = f"/streams/{app.key}/{user}-"
        self.client = client

    async def post(self, name, headers, body=b""):
        return await self.client.post(f"{self.url}{name}", headers=self.headers | headers, content=body)

    async def take(self, number):
        return await self.post(number, TAKE)

    async def create(self, number):
        return await self.client.put(f"{self.url}{number}", headers=self.headers)

    async def create_with_long_name(self, number):
        return await self.create(f"{number:0500}")

    async def append(self, number):
        return await (self.post(0, {}, MESSAGE) if number else self.create(0))

    async def add_producer(self, number):
        producer = {"producer-id": f"{number:0256}", "producer-epoch": "0", "producer-seq": "0"}
        return await (self.post(0, producer, b"1") if number else self.create(0))

    async def follow(self, stack):
        await self.create(0)
        events = self.client.stream("GET", f"{self.url}0?offset=now&live=sse", headers=self.headers)
        return (await stack.enter_async_context(events)).status_code

    async def fill(self, write):
        """Writes until that is refused. Returns the count of writes, and the refusal's text."""
        for number in range(REQUESTS_MAX):
            if (response := await write(self, number)).is_error:
                assert response.status_code == 507, response.text
                return number, response.text
        pytest.fail("no write was refused")


@pytest.fixture(autouse=True)
def _seed_and_disk(monkeypatch):
    monkeypatch.setattr(driver, "Storage", lambda: Storage(stored_bytes=BUDGET))
    monkeypatch.setattr(routes, "random", Random(1).random)


@asynccontextmanager
async def small_node(*apps, storage="disk", **more):
    settings = {"limits": {"retained": BUDGET}, "history": {"storage": storage}}
    async with serving(*apps, settings=settings, **more) as front:
        await advance(2)  # the leader sets the budgets
        yield front


def used(front, budget):
    return storage_budgets(front.node.engine.machines)[budget].share


@in_virtual_time
@pytest.mark.parametrize(
    ("write", "storage", "budget", "user"),
    [
        (Caller.take, "disk", "retained", "ann"),
        (Caller.take, "disk", "retained", ""),
        (Caller.take, "memory", "retained", "ann"),
        (Caller.add_producer, "disk", "retained", "ann"),
        (Caller.create_with_long_name, "disk", "stored", "ann"),
        (Caller.create, "memory", "retained", "ann"),
        (Caller.append, "disk", "stored", "ann"),
        (Caller.append, "memory", "retained", "ann"),
    ],
)
async def test_a_user_fills_a_budget_up_to_the_reserve_for_others(write, storage, budget, user):
    async with small_node(APP, storage=storage) as front:
        count, refusal = await Caller(front.client, user=user).fill(write)
        assert "this user has its share" in refusal
        assert "stream_shares = false" in refusal
        await advance(3)  # the measured fill replaces the estimate
        with_new_token = Caller(front.client, user=user)
        await with_new_token.fill(lambda caller, number: write(caller, count + number))
        assert 0.88 < used(front, budget) < 0.94
        for other in (Caller(front.client, user="bob"), Caller(front.client)):
            assert [(await write(other, number)).is_success for number in range(2)] == [True, True]


@in_virtual_time
@pytest.mark.parametrize("storage", ["disk", "memory"])
async def test_a_user_gets_a_share_of_the_reserve_when_keys_fill_the_memory(storage):
    async with small_node(APP, storage=storage) as front:
        await submit(front, SetString(b"cache", bytes(BUDGET - 1000)))
        assert used(front, "retained") > 0.99
        ann = Caller(front.client, user="ann")
        assert (await ann.take(0)).is_success
        await advance(3)
        append = TAKE | {"stream-writer": "append", "producer-epoch": "1"}
        assert (await ann.post(0, append | {"producer-seq": "1"}, b"1")).json()["outcome"] == "ok"
        assert (await ann.take(1)).is_success
        assert (await ann.post(0, append | {"producer-seq": "2", "writer-end": "complete"})).json()["outcome"] == "ok"
        _, refusal = await ann.fill(lambda caller, number: caller.take(2 + number))
        assert "this user has its share" in refusal
        assert (await Caller(front.client, user="bob").take(0)).is_success


@in_virtual_time
async def test_each_further_user_gets_only_a_part_of_the_reserve():
    async with small_node(APP) as front:
        for user in ("ann", "bob", "eve"):
            count, refusal = await Caller(front.client, user=user).fill(Caller.take)
            assert count > 0
            assert "this user has its share" in refusal
        assert used(front, "retained") < 0.96


@in_virtual_time
async def test_writes_that_are_smaller_than_a_sample_count_too(monkeypatch):
    monkeypatch.setattr(limits, "SHARE_SAMPLES", 100)
    async with small_node(APP) as front:
        await Caller(front.client, user="ann").fill(Caller.create_with_long_name)
        assert 0.7 < used(front, "stored") < 0.95


@in_virtual_time
@pytest.mark.parametrize("release", [BusClose, lambda key: Del((key,)), lambda _: FlushAll()])
async def test_a_user_gets_its_share_back_when_its_streams_end(release):
    async with small_node(APP) as front:
        ann = Caller(front.client, user="ann")
        count, _ = await ann.fill(Caller.take)
        last_write = {"stream-writer": "append", "producer-epoch": "1", "producer-seq": "1", "writer-end": "complete"}
        assert (await ann.post(0, TAKE | last_write, b"1")).json()["outcome"] == "ok"
        for number in range(count):
            await submit(front, release(b"1:stream:ann-%d" % number))
        await Caller(front.client, user="bob").fill(Caller.take)  # so the fill alone does not show who holds it
        await advance(3)
        again, _ = await ann.fill(lambda caller, number: caller.take(count + number))
        assert again >= 2  # a fifth of the reserve


@in_virtual_time
async def test_neither_refused_writes_nor_those_of_a_replaced_stream_count():
    async with small_node(APP) as front:
        ann, bob = Caller(front.client, user="ann"), Caller(front.client, user="bob")
        await bob.fill(Caller.append)
        assert {(await ann.post(0, {}, b'"%b"' % (b"x" * 30_000))).status_code for _ in range(10)} == {404}
        count, _ = await ann.fill(Caller.append)
        assert count > 2
        await front.client.delete(f"{ann.url}0", headers=ann.headers)
        await front.client.put(f"{ann.url}0", headers=Caller(front.client).headers)
        await advance(3)
        assert (await ann.fill(Caller.append))[0] == count


@in_virtual_time
@pytest.mark.parametrize(("user", "share"), [("ann", 18), ("", 20), (None, 20)])
async def test_live_readers_leave_connections_to_the_others(monkeypatch, user, share):
    monkeypatch.setattr(limits, "SHARE_SLOTS_MIN", 2)
    async with small_node(APP, OTHER, web_clients_max=20) as front:
        greedy = Caller(front.client, user=user)
        for _ in range(2):  # readers that have left don't count
            async with AsyncExitStack() as stack:
                assert [await greedy.follow(stack) for _ in range(share + 1)] == [200] * share + [429]
                assert await Caller(front.client, OTHER, "ann").follow(stack) == 200
                assert front.server.pusher.connections_of(APP.id) == min(share, 19)
            await advance(1)


@in_virtual_time
async def test_the_renewals_of_one_user_leave_room_for_others_to_wait(monkeypatch):
    async def count_waiting(caller, count):
        renew = TAKE | {"stream-writer": "renew"}
        renew |= {"writer-after": str((await caller.post(0, renew)).json()["index"]), "writer-wait": "4000"}
        calls = [tasks.create_task(caller.post(0, renew)) for _ in range(count)]
        answered, waiting = await asyncio.wait(calls, timeout=1)
        assert all(call.result().is_success for call in answered)
        return len(waiting)

    monkeypatch.setattr(limits, "SHARE_SLOTS_MIN", 2)
    monkeypatch.setattr(limits, "LEASE_WAITS_MAX", 20)
    async with small_node(APP) as front:
        await Caller(front.client).take(0)
        for _ in range(2):
            async with asyncio.TaskGroup() as tasks:
                assert await count_waiting(Caller(front.client, user="ann"), 20) == 18
                assert await count_waiting(Caller(front.client, user="bob"), 1) == 1


@in_virtual_time
async def test_a_setting_exempts_an_app_and_its_users(monkeypatch):
    monkeypatch.setattr(limits, "SHARE_SLOTS_MIN", 2)
    names = {"id": APP.id, "key": APP.key, "secret": APP.secret}
    assert "stream_shares" not in msgspec.to_builtins(AppSection(**names).app())
    exempt = AppSection(**names, stream_shares=False).app()
    async with small_node(exempt, OTHER, web_clients_max=20) as front:
        ann = Caller(front.client, user="ann")
        async with AsyncExitStack() as stack:
            assert {await ann.follow(stack) for _ in range(19)} == {200}
        await ann.fill(Caller.append)
        assert used(front, "stored") >= 1


@pytest.mark.full
async def test_an_edge_grants_shares_too(tmp_path):
    config = f'[limits]\nretained = "2MiB"\n[[app]]\nid = "1"\nkey = "k"\nsecret = "{APP.secret}"\n'
    async with (
        with_edges(tmp_path, nodes=1, shards=2, config=config) as (cluster, [edge]),
        httpx2.AsyncClient(base_url=f"http://127.0.0.1:{edge.http_port}", timeout=30) as client,
        cluster.connect() as bus,
    ):
        _, refusal = await Caller(client, user="ann").fill(Caller.take)
        assert "this user has its share of the cluster's memory" in refusal
        assert (await Caller(client, user="bob").take(0)).is_success
        assert await bus.execute("LPUSH", "jobs", "job") == 1

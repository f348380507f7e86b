"""Each app's counters equal what its clients sent and received, in a cluster with a worker and an edge."""

from __future__ import annotations

import json
from collections import Counter, defaultdict
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack
from pathlib import Path
from typing import Any

import pytest
from prometheus_client.parser import text_string_to_metric_families
from websockets.asyncio.client import connect

import riverbus
from riverbus.conformance.pusher.site import Backend, WebClient
from riverbus.contrib.pusher import App
from tests.kit.cluster import Cluster, Node, make_cluster, operate, supervised
from tests.kit.deadlines import within
from tests.kit.edges import home_of, new_edge, take_edges
from tests.kit.waiting import until
from tests.runtime.workers.servers import Clients, app, clients_of, hear, join

pytestmark = pytest.mark.full

BUSY, QUIET, CAPPED, OUTSIDE = "1", "2", "3", "(outside)"
SECRET = "s" * 20
CONFIG = app(1, "client_events = true") + app(2) + app(3, 'storage = "1MiB"')
ROOM, CHANNEL = "private-test-room", "1:private-test-room"
METRICS = {
    "riverbus_app_published_events_total": "published",
    "riverbus_app_deliveries_total": "deliveries",
    "riverbus_app_connected": "connections",
    "riverbus_app_refusals_total": "",  # each reason is a figure
}
Figures = defaultdict[str, Counter[str]]  # by app


async def samples(server: Node) -> list[Any]:
    families = text_string_to_metric_families((await server.get("/metrics"))[1].decode())
    return [sample for family in families for sample in family.samples if sample.name.startswith("riverbus_app_")]


async def scraped(servers: list[Node]) -> Figures:
    found = Figures(Counter)
    for server in servers:
        for name, labels, value, *_ in await samples(server):
            if name in METRICS and value:
                found[labels["app_id"]][METRICS[name] or labels["reason"]] += int(value)
    return found


async def next_event(lines: AsyncIterator[str]) -> None:
    while "counted" not in await anext(lines):
        pass


class Visitors:
    """The clients of one server. They add what they send and receive to `seen`."""

    pages: tuple[WebClient, WebClient]
    backend: Backend
    events: AsyncIterator[str]

    def __init__(self, clients: Clients, stack: AsyncExitStack, seen: Figures) -> None:
        self.clients, self.stack, self.seen = clients, stack, seen
        self.redis, self.subscriber, self.matcher = clients.served(3)
        self.name = clients.node.id
        self._open: list[AsyncIterator[str]] = []  # the garbage collector would close their connections

    async def subscribe(self) -> None:
        self.backend = await self.clients.backend()
        self.pages = await self.clients.page(), await self.clients.page()
        for page in self.pages:
            await join(page, "private-room")
        self.subscriber("SUBSCRIBE", CHANNEL)
        self.matcher("PSUBSCRIBE", "1:private-*")
        self.events = await self.listen("/sse/key1/news")
        self.seen[BUSY]["connections"] += 2

    async def listen(self, path: str, **headers: str) -> AsyncIterator[str]:
        response = await self.stack.enter_async_context(self.backend.client.stream("GET", path, headers=headers))
        assert response.status_code == 200
        self.seen[BUSY]["connections"] += 1
        self._open.append(response.aiter_lines())
        return self._open[-1]

    async def publish(self) -> int:
        """Publishes in every way. Returns the number of messages in the room, whose first page has sent two of them."""
        event = {"name": "said", "data": "counted"}
        keyed = event | {"channels": [ROOM, "news"], "idempotency_key": f"http {self.name}"}
        for body in (keyed, keyed, event | {"channel": ROOM, "socket_id": self.pages[0].socket_id}):
            assert (await self.backend.post("/events", body)).status_code == 200
        async with riverbus.connect(f"redis://127.0.0.1:{self.clients.node.resp_port}") as bus:
            for _ in range(2):
                await App("key1", SECRET, prefix="1:").trigger(bus, ROOM, "said", "a", key=f"trigger {self.name}")
        said = json.dumps({"event": "said", "data": "a"})
        self.redis.send(*[("PUBLISH", CHANNEL, said)] * 3, ("PUBLISH", "2:news", "a"), ("PUBLISH", "other", "a"))
        self.redis.some(5)
        self.redis.send(["MULTI"], ("PUBLISH", CHANNEL, said), ("XADD", "2:jobs", "*", "a", "b"), ["EXEC"])
        self.redis.some(4)
        self.redis("EVAL", "return redis.call('PUBLISH', ARGV[1], ARGV[2])", 0, CHANNEL, said)
        await self.pages[0].say({"event": "client-a:said", "channel": ROOM, "data": "a"})
        self.seen[BUSY]["published"] += 9 + 1
        self.seen[QUIET]["published"] += 2
        self.seen[OUTSIDE]["published"] += 1
        return 9

    async def receive(self, count: int, is_sender: bool) -> None:
        for page, due in zip(self.pages, (count - 2 * is_sender, count), strict=True):
            for _ in range(due):
                await hear(page, "said")
            self.seen[BUSY]["deliveries"] += due
        await next_event(self.events)
        self.seen[BUSY]["deliveries"] += 1 + len(self.subscriber.some(count)) + len(self.matcher.some(count))

    async def catch_up(self, count: int) -> None:
        lines = await self.listen(f"/sse/key1/news?since=-{count}")
        for _ in range(count):
            await next_event(lines)
        self.seen[BUSY]["deliveries"] += count

    async def use_streams(self) -> None:
        path, key = f"/streams/key1/{self.name}", f"1:stream:{self.name}"
        headers = {"authorization": f"Bearer {SECRET}", "content-type": "application/json"}
        http = self.backend.client
        assert (await http.put(path, headers=headers)).status_code == 201
        live = await self.listen(f"{path}?offset=-1&live=sse", **headers)
        readers = self.clients.served(2)
        for reader in readers:
            reader.send(("XREAD", "BLOCK", 0, "STREAMS", key, 0))
        assert (await http.post(path, headers=headers, json=["counted", "b", "c"])).status_code == 204
        self.seen[BUSY]["published"] += 3
        await next_event(live)
        received = [["counted", "b", "c"], (await http.get(f"{path}?offset=-1", headers=headers)).json()]
        received += [reader.next()[0][1] for reader in readers]
        received += [self.redis("XREAD", "STREAMS", key, 0)[0][1], self.redis("XRANGE", key, "-", "+", "COUNT", 2)]
        self.redis("XGROUP", "CREATE", key, "group", 0)
        for words in (("COUNT", 1, "STREAMS", key, ">"), ("BLOCK", 0, "STREAMS", key, ">"), ("STREAMS", key, 0)):
            received.append(self.redis("XREADGROUP", "GROUP", "group", "ann", *words)[0][1])
        self.seen[BUSY]["deliveries"] += sum(map(len, received))

    async def be_refused(self) -> None:
        large = await self.backend.post("/events", {"name": "a", "channel": "a", "data": "a" * 11_000})
        unsigned = await self.backend.client.post("/apps/2/events", json={})
        await self.pages[1].say({"event": "client-a", "channel": "public", "data": "a"})
        self.seen[BUSY].update(
            [large.headers["riverbus-error"], (await hear(self.pages[1], "error"))["data"]["error_code"]]
        )
        self.seen[QUIET][unsigned.headers["riverbus-error"]] += 1
        async with connect(f"ws://127.0.0.1:{self.clients.node.http_port}/app/unknown-{self.name}") as page:
            self.seen[OUTSIDE][json.loads(await page.recv())["data"]["error_code"]] += 1
        value = "a" * 600_000
        for words in (
            ("SET", "3:more", value),
            ("EVAL", "return redis.call('SET', KEYS[1], ARGV[1])", 1, "3:more", value),
        ):
            assert self.redis.error(*words).startswith("OOM app 3 ")
        self.seen[CAPPED]["storage"] += 2


async def test_every_counter_equals_what_the_clients_sent_and_received(tmp_path: Path) -> None:
    cluster = make_cluster(tmp_path, config=CONFIG, workers=0)
    plain, with_worker, home = cluster.nodes
    with_worker.arguments[-1] = "1"
    take_edges(home)
    edge = new_edge(tmp_path, 101, [home_of(home)])
    servers, seen = [*cluster.nodes, edge], Figures(Counter)

    async def assert_counted() -> None:
        async def is_counted() -> bool:  # a worker's report may be late
            scrapes.append(await scraped(servers))
            return scrapes[-1] == seen

        scrapes: list[Figures] = []
        await until(is_counted, lambda: f"the metrics {dict(scrapes[-1])} equal {dict(seen)}", 3)

    async def stored(node: Node) -> dict[tuple[str, str], float]:
        found = [it for it in await samples(node) if it.name == "riverbus_app_stored_bytes"]
        return {(it.labels["app_id"], it.labels["medium"]): it.value for it in found}

    async def is_charged() -> bool:
        return (CAPPED, "memory") in await stored(plain)

    async def is_warned() -> bool:
        return "because app 3 reached the limit" in " ".join((await plain.status())["warnings"])

    async with within(120), supervised(Cluster(servers)), AsyncExitStack() as stack:
        everywhere = [
            Visitors(await stack.enter_async_context(clients_of(server)), stack, seen)
            for server in (plain, with_worker, edge)
        ]
        for visitors in everywhere:
            await visitors.subscribe()
        for senders in everywhere:
            count = await senders.publish()
            for visitors in everywhere:
                await visitors.receive(count, visitors is senders)
            await assert_counted()
        everywhere[0].redis("SET", "3:first", "a" * 600_000)
        await until(is_charged, "the apps are tenants")
        for visitors in everywhere:
            await visitors.catch_up(len(everywhere))
            await visitors.use_streams()
            await assert_counted()
            await visitors.be_refused()
            await assert_counted()
        await until(is_warned, "the node warns of the app's limit")

        await cluster.wait_converged()
        sizes = await stored(plain)
        assert [await stored(server) for server in servers] == [sizes, sizes, sizes, {}]
        assert 600_000 < sizes[CAPPED, "memory"] < 601_000
        listed = [json.loads(line) for line in (await operate(plain, "app", "list", "--json")).splitlines()]
        assert [each["id"] for each in listed] == [BUSY, QUIET, CAPPED]
        for each in listed:
            figures = {name: each[name] for name in ("published", "deliveries", "connections")} | each["refusals"]
            assert Counter(figures) == seen[each["id"]]
            assert each["stored_bytes"] == {it: sizes.get((each["id"], it), 0) for it in ("memory", "disk")}

        # A node that replays its log counts nothing again, also for the edge that is still running.
        await home.kill()
        await home.start()
        await Cluster(servers).wait_ready()
        assert await scraped([home]) == {}

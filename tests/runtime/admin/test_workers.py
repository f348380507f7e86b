"""The admin port and the operator's commands of a real node with workers.

/status and /metrics wait only briefly for a worker, and then show its last report. So the tests wait for new figures.
"""

from __future__ import annotations

import json
import os
import signal
from collections.abc import AsyncIterator

import msgspec
import pytest
import pytest_asyncio

from riverbus.console.doctor import examine
from riverbus.console.facts import Facts, Machine
from tests.kit.cluster import Node, operate, running
from tests.kit.waiting import until
from tests.runtime.workers.servers import app, clients_of, hear, join

pytestmark = [pytest.mark.full, pytest.mark.asyncio(loop_scope="module")]


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def node(tmp_path_factory: pytest.TempPathFactory) -> AsyncIterator[Node]:
    async with running(tmp_path_factory.mktemp("workers"), 1, config=app(1), workers=2) as cluster:
        yield cluster.node(1)


async def _metrics(node: Node) -> dict[str, float]:
    lines = (await node.get("/metrics"))[1].decode().splitlines()
    return {line.rpartition(" ")[0]: float(line.rpartition(" ")[2]) for line in lines if not line.startswith("#")}


async def test_an_operator_sees_the_pages_of_all_workers(node: Node) -> None:
    async with clients_of(node) as clients:
        pages, backend = await clients.pages_of_two_workers(), await clients.backend()
        for page in pages:
            await join(page, "news")
        await backend.post("/events", {"name": "said", "channel": "test-news", "data": "hello"})
        for page in pages:
            await hear(page, "said")
        counted = await backend.get("/connections")

        async def status_agrees() -> bool:
            return counted == {"connections": (await node.status())["sessions"]["browsers"]}

        await until(status_agrees, "both workers have reported their pages")
        [id_] = (await operate(node, "explain", "1:test-news")).split()
        said = await operate(node, "explain", "1:test-news", id_)
        assert "delivered to 2 subscribers\n" in said
        assert "a request over HTTP, or a browser, at worker-" in said
        found = await _metrics(node)
        assert (found["riverbus_messages_delivered_total"], found['riverbus_api_answers_total{status="200"}']) == (2, 2)
        assert found['riverbus_app_published_events_total{app_id="1"}'] == 1


async def test_totals_survive_workers_and_the_doctor_notices_that_they_keep_ending(node: Node) -> None:
    before = await _metrics(node)
    async with clients_of(node) as clients:
        for client in clients.served(2):
            client("PUBLISH", "news", "hello")

        async def are_reported() -> bool:
            found = await _metrics(node)
            published = found["riverbus_messages_published_total"] - before["riverbus_messages_published_total"]
            return (published, found["riverbus_clients_connected"]) == (2, 2)

        await until(are_reported, "both workers have reported their client and its message")
        first = await _metrics(node)
    assert first["riverbus_messages_published_total"] == before["riverbus_messages_published_total"] + 2
    assert first["riverbus_clients_connected"] == 2
    assert all(each["usage"]["memory_bytes"] for each in (await node.status())["gateways"]["linked"])
    for victims in ((1, 2), (1,)):
        restarts = (await _metrics(node))["riverbus_workers_restarts_total"] + len(victims)
        for number in victims:
            os.kill(node.workers()[number], signal.SIGKILL)

        async def are_back(restarts: float = restarts) -> bool:
            found = await _metrics(node)
            return (found["riverbus_workers_restarts_total"], found["riverbus_workers_linked"]) == (restarts, 2)

        await until(are_back, "the workers run again")
    after = await _metrics(node)
    assert [name for name, value in first.items() if "_total" in name and after[name] < value] == []
    machines = msgspec.convert(json.loads((await node.get("/api/machine"))[1])["nodes"], dict[str, Machine])
    assert "workers_ending" in [each.trouble for each in examine(Facts(machines=machines))]

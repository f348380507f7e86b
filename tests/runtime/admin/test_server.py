"""The admin server over a real socket, and what /metrics says."""

from __future__ import annotations

import asyncio
import re
from collections.abc import AsyncGenerator, Mapping
from contextlib import asynccontextmanager
from pathlib import Path

import httpx2
import msgspec
import pytest
from prometheus_client.parser import text_string_to_metric_families

from riverbus import limits
from riverbus._native import Log
from riverbus.core.cluster.changes import Edit
from riverbus.core.model.membership import Refusal
from riverbus.core.model.status import BasicStatus, Status
from riverbus.messages import MessageId, NotAccepted
from riverbus.runtime import asgi
from riverbus.runtime.admin import metrics
from riverbus.runtime.admin.guards import Guard
from riverbus.runtime.admin.metrics import FAMILIES_PER_STEP, Metrics
from riverbus.runtime.admin.server import AdminServer, application
from riverbus.runtime.config.units import Address
from riverbus.runtime.config.users import Tls
from riverbus.runtime.reload import Reloaded
from riverbus.runtime.security.tls import Certificates
from riverbus.runtime.turn import Histogram
from tests.core.churn import Node
from tests.kit.deadlines import deadline, within
from tests.kit.virtual_time import advance
from tests.runtime.certificates import Authority

pytestmark = pytest.mark.uvloop

FIELDS = {
    "node": 1,
    "version": "0.1.0",
    "voters": [1, 2, 3],
    "peers_up": [3],
    "ready": True,
    "disk_full": False,
    "shards": [
        {"shard": 0, "role": "leader", "leader": 1, "term": 7, "commit": 9, "applied": 8, "snapshots_taken": 2},
        {"shard": 1, "role": "follower", "leader": 2, "term": 3, "commit": 5, "applied": 5, "snapshots_taken": 0},
    ],
    "sessions": {"connected": 4, "published_messages": 12, "dropped": {"window_passed": 3, "replies_unread": 0}},
    "log": {"syncs": 5, "sync_ns_total": 2_500_000_000, "unheard_of": 1},
}
STATUS = msgspec.convert(FIELDS, Status)


class Source:
    def __init__(self) -> None:
        self.reasons: list[str] = []
        self.warned: dict[str, str] = {}

    def status(self) -> Status:
        return STATUS

    def unready(self) -> list[str]:
        return self.reasons

    async def backup(self) -> AsyncGenerator[bytes, None]:
        raise NotAccepted("this node is starting")

    def reload(self) -> Reloaded:
        return Reloaded([], [])

    def warnings(self) -> dict[str, str]:
        return self.warned

    def members(self) -> dict[str, object]:
        return {}

    def upgrade(self) -> dict[str, object]:
        return {}

    def finalized(self, membership, without):
        return membership.finalize({}, without)

    async def claim(self, given: Mapping[str, str]) -> bool:
        return False

    async def publish(self, channel: bytes, payload: bytes, key: bytes) -> MessageId:
        return MessageId(len(channel), len(payload))

    async def about(self, topic: str, given: Mapping[str, str], is_alone: bool = False) -> dict[str, object]:
        return {}

    async def change_members(self, edit: Edit) -> None:
        raise Refusal("the members stay")


@asynccontextmanager
async def admin_server(token=None):
    source = Source()
    server = AdminServer(application(source, Metrics(source.status, {}).parts, Guard(token)))
    address = await server.start(Address("127.0.0.1", 0))
    try:
        async with within(30), httpx2.AsyncClient(base_url=f"http://{address}", timeout=deadline(10)) as client:
            yield source, client, address
    finally:
        await server.close()
    with pytest.raises(OSError):
        await asyncio.open_connection(*address)


async def test_readyz_says_no_with_its_reasons_and_yes_without() -> None:
    async with admin_server() as (source, client, _):
        answer = await client.get("/readyz")
        assert (answer.status_code, answer.json()) == (200, {"ready": True, "reasons": [], "warnings": []})
        source.reasons = ["no leader in contact"]
        source.warned = {"hashes of replicas": "node 3 differs"}
        answer = await client.get("/readyz")
        assert answer.status_code == 503
        assert answer.json() == {"ready": False, "reasons": ["no leader in contact"], "warnings": ["node 3 differs"]}
        assert (await client.get("/livez")).json() == {"live": True}


async def test_status_is_the_nodes_own_as_json() -> None:
    async with admin_server() as (_, client, _):
        assert (await client.get("/status")).json() == msgspec.to_builtins(STATUS)


async def test_unknown_paths_and_methods_are_errors_that_say_what_there_is() -> None:
    async with admin_server() as (_, client, _):
        answer = await client.get("/statuz")
        assert answer.status_code == 404
        assert answer.text.startswith("no such path; there are /livez, /readyz, /status, /metrics, /reload")
        answer = await client.post("/status", content=b"x" * 1_000_000)
        assert answer.status_code == 405
        answer = await client.put("/upgrade")
        assert (answer.headers["allow"], answer.text) == ("GET, HEAD, POST", "this path allows only GET, HEAD, POST\n")
        assert (await client.get("/livez")).status_code == 200


async def test_with_a_token_status_and_metrics_ask_for_it_and_health_does_not() -> None:
    async with admin_server(token="let-me-in") as (_, client, _):
        for path in ("/status", "/metrics"):
            assert (await client.get(path)).status_code == 401
            assert (await client.get(path, headers={"Authorization": "Bearer wrong"})).status_code == 401
            assert (await client.get(path, headers={"Authorization": "Bearer let-me-in"})).status_code == 200
        assert (await client.get("/livez")).status_code == 200
        assert (await client.get("/readyz")).status_code == 200


async def test_a_connection_that_never_finishes_its_request_is_closed(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(asgi, "SETTINGS", asgi.SETTINGS._replace(request_s=0.1))
    async with admin_server() as (_, _, address):
        reader, writer = await asyncio.open_connection(*address)
        writer.write(b"GET /livez HTTP/1.1\r\nHost:")
        assert (await reader.read()).startswith(b"HTTP/1.1 408 ")
        writer.close()


@pytest.mark.virtual_time
async def test_a_connection_that_is_used_lives_on_after_the_deadline_for_a_request(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """It was closed at its tenth second, even between two requests of a backend: some lost what they had just sent."""
    monkeypatch.setattr(asgi, "SETTINGS", asgi.SETTINGS._replace(request_s=0.1))
    async with admin_server() as (_, _, address):
        loop = asyncio.get_running_loop()
        reader, writer = await asyncio.open_connection(*address)
        until = loop.time() + 0.5
        while loop.time() < until:
            writer.write(b"GET /livez HTTP/1.1\r\nHost: x\r\n\r\n")
            assert (await reader.readuntil(b'{"live":true}')).startswith(b"HTTP/1.1 200 OK\r\n")
            await advance(0.007)  # virtual time passes only while somebody waits
        writer.write(b"GET /livez HTTP/1.1\r\nHost:")  # and this one never ends
        begun_at = loop.time()
        assert (await reader.read()).startswith(b"HTTP/1.1 408 ")
        assert loop.time() - begun_at == pytest.approx(0.1)
        writer.close()


async def test_a_probe_gets_through_while_strangers_hold_more_connections_than_there_are_places() -> None:
    async with admin_server() as (_, client, address):
        held = [await asyncio.open_connection(*address) for _ in range(2 * asgi.CONNECTIONS_MAX)]
        for _, writer in held:
            writer.write(b"GET /livez HTTP/1.1\r\nHost:")
        for path in ("/livez", "/readyz"):
            assert (await client.get(path)).status_code == 200
        for _, writer in held:
            writer.transport.abort()


async def test_a_probe_goes_before_many_connections_that_ask_for_metrics_without_end() -> None:
    rendered = 0

    def render() -> list[bytes]:
        nonlocal rendered
        rendered += 1
        return [b""]

    server = AdminServer(application(Source(), render, Guard()))
    address = await server.start(Address("127.0.0.1", 0))
    held = [await asyncio.open_connection(*address) for _ in range(asgi.CONNECTIONS_MAX - 1)]
    try:
        for _, writer in held:
            writer.write(b"GET /metrics HTTP/1.1\r\nHost: x\r\n\r\n" * 8)
        async with httpx2.AsyncClient(base_url=f"http://{address}", timeout=deadline(10)) as client:
            assert await held[0][0].readline() == b"HTTP/1.1 200 OK\r\n"
            assert (await client.get("/livez")).status_code == 200
        assert rendered < asgi.CONNECTIONS_MAX / 2, "the node had turns without them"
    finally:
        for _, writer in held:
            writer.transport.abort()
        await server.close()


async def test_over_https_a_probe_gets_through_beside_unfinished_handshakes(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(limits, "TLS_HANDSHAKES_MAX", 3)
    authority = Authority(tmp_path)
    certificate, key = authority.issue("server")
    certificates = Certificates("admin.tls", Tls(cert=certificate, key=key))

    server = AdminServer(application(Source(), lambda: b"", Guard()))
    address = await server.start(Address("127.0.0.1", 0), certificates)
    held = [await asyncio.open_connection(*address) for _ in range(5)]
    assert await held[0][0].read() == b"", "the oldest has made room"
    async with httpx2.AsyncClient(verify=authority.client(), timeout=deadline(10)) as client:
        assert (await client.get(f"https://localhost:{address.port}/livez")).json() == {"live": True}
    for _, writer in held:
        writer.transport.abort()
    await server.close()


CHUNKED = b"POST /livez HTTP/1.1\r\nHost: x\r\nTransfer-Encoding: chunked\r\n\r\n"


@pytest.mark.parametrize("begun", [b"GET /livez HTTP/1.1\r\n", CHUNKED + b"0\r\n"])
async def test_headers_without_end_are_refused(begun: bytes) -> None:
    async with admin_server() as (_, _, address):
        reader, writer = await asyncio.open_connection(*address)
        writer.write(begun + b"X-Header: " + b"x" * 100_000)
        assert (await reader.read()).startswith(b"HTTP/1.1 431")
        writer.close()


async def test_a_body_in_very_many_chunks_is_refused() -> None:
    """Each costs as much as a long one: a stranger's 4 MB stopped the node for nine seconds."""
    async with admin_server() as (_, _, address):
        for chunks, status in ((limits.HTTP_CHUNKS_MAX - 1, b"405"), (limits.HTTP_CHUNKS_MAX + 1, b"400")):
            reader, writer = await asyncio.open_connection(*address)
            writer.write(CHUNKED + b"1\r\nx\r\n" * chunks + b"0\r\n\r\n")
            assert (await reader.readline()).split()[1] == status
            writer.close()


async def test_requests_before_one_that_is_none_leave_no_traceback(caplog: pytest.LogCaptureFixture) -> None:
    async with admin_server() as (_, client, address):
        reader, writer = await asyncio.open_connection(*address)
        writer.write(b"GET /status HTTP/1.1\r\nHost: x\r\n\r\n" * 3 + b"nonsense\r\n\r\n")
        assert re.findall(rb"HTTP/1.1 (\d+)", await reader.read()) == [b"200", b"200", b"200", b"400"]
        assert (await client.get("/status")).status_code == 200
        writer.close()
    assert [record.message for record in caplog.records if record.levelname == "ERROR"] == []


async def test_a_port_that_is_taken_is_an_error_and_not_the_end_of_the_process() -> None:
    async with admin_server() as (source, _, address):
        with pytest.raises(OSError, match="in use"):
            await AdminServer(application(source, lambda: b"", Guard())).start(address)


def test_metrics_are_the_status_in_base_units_with_bounded_labels() -> None:
    lag = Histogram((0.001, 0.01))
    for seconds in (0.0005, 0.005, 0.006, 5.0):
        lag.observe(seconds)
    text = Metrics(lambda: STATUS, {"lag": lag}).render().decode()
    samples = {
        (sample.name, tuple(sorted(sample.labels.items()))): sample.value
        for family in text_string_to_metric_families(text)
        for sample in family.samples
    }
    assert samples["riverbus_node_ready", ()] == 1
    assert samples["riverbus_shard_leader", (("shard", "0"),)] == 1
    assert samples["riverbus_shard_leader", (("shard", "1"),)] == 0
    assert samples["riverbus_shard_snapshots_taken_total", (("shard", "0"),)] == 2
    assert samples["riverbus_messages_published_total", ()] == 12
    assert samples["riverbus_dropped_total", (("reason", "window_passed"),)] == 3
    assert samples["riverbus_peer_up", (("peer", "2"),)] == 0
    assert samples["riverbus_peer_up", (("peer", "3"),)] == 1
    assert samples["riverbus_log_sync_seconds_total", ()] == 2.5
    assert samples["riverbus_loop_lag_seconds_bucket", (("le", "0.01"),)] == 3
    assert samples["riverbus_loop_lag_seconds_count", ()] == 4
    assert samples["riverbus_loop_lag_seconds_sum", ()] == pytest.approx(5.0115)
    assert any(name == "process_open_fds" for name, _ in samples)
    names = {name for name, _ in samples if not name.startswith("process_")}
    assert all(name.startswith("riverbus_") for name in names)


def test_a_node_that_has_not_started_has_metrics_too() -> None:
    text = Metrics(BasicStatus, {}).render()
    assert b"process_open_fds" in text
    assert b"riverbus_node_ready 0" in text
    assert b"riverbus_clients" not in text


def test_a_node_fills_every_metric(tmp_path: Path) -> None:
    node = Node(age_ms=60_000, snapshot_log_s=1000.0)
    node.engine.registry.counters.commands["ping"] = 1
    log = Log.open(str(tmp_path))
    counters = node.engine.registry.counters
    text = (
        Metrics(lambda: msgspec.structs.replace(node.engine.status(), log=log.statistics()), {}, lambda: counters)
        .render()
        .decode()
    )
    log.close()
    named = [row.name for row in (*metrics.NODE, *metrics.SHARDS, *metrics.SESSIONS, *metrics.LOG, *metrics.LATENCIES)]
    assert [name for name in (*named, "riverbus_commands_total") if f"\n{name}" not in text] == []


async def test_the_loop_goes_round_between_the_parts_of_the_metrics() -> None:
    parts = list(Metrics(lambda: STATUS, {}).parts())
    assert max(part.count(b"# TYPE") for part in parts) == FAMILIES_PER_STEP
    steps = []

    def render():
        for part in parts:
            steps.append("part")
            asyncio.get_running_loop().call_soon(steps.append, "other work")
            yield part

    transport = httpx2.ASGITransport(application(Source(), render, Guard(is_private=True)))
    async with httpx2.AsyncClient(transport=transport, base_url="http://localhost") as client:
        assert (await client.get("/metrics")).content == b"".join(parts)
    assert steps == ["part", "other work"] * len(parts)

"""Requests that change something: who may make them, what they may ask, and what is answered."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator, Mapping
from contextlib import asynccontextmanager, suppress
from pathlib import Path
from unittest.mock import AsyncMock

import httpx2
import msgspec
import pytest
from structlog.testing import capture_logs

from riverbus.cli.admin_client import ask
from riverbus.core.cluster.changes import Edit
from riverbus.core.model.levels import LEVEL
from riverbus.core.model.membership import NodeFacts, founded, name_of, node_of
from riverbus.messages import MessageId, NotAccepted, OutcomeUnknown
from riverbus.runtime.admin import operating
from riverbus.runtime.admin.guards import Guard
from riverbus.runtime.admin.local_socket import SOCKET_NAME
from riverbus.runtime.admin.operating import Given, Operation, Refusal
from riverbus.runtime.admin.server import AdminServer, application
from riverbus.runtime.admin_node import AdminNode
from riverbus.runtime.asgi import CONNECTIONS_MAX
from riverbus.runtime.config.config import ConfigError
from riverbus.runtime.config.units import Address
from riverbus.runtime.reload import Reloaded
from tests.kit.deadlines import deadline, within

BOTH = Guard("to read", "to operate")


class Node:
    def __init__(self) -> None:
        self.problems: list[str] = []
        self.linked = {1, 2}
        self.membership = founded({1: "1" * 32, 2: "2" * 32, 3: "3" * 32}, {})

    def reload(self) -> Reloaded:
        if self.problems:
            raise ConfigError(self.problems)
        return Reloaded(["history.count"], [])

    async def confirm_reloads(self) -> None:
        pass

    async def backup(self) -> AsyncGenerator[bytes, None]:
        async def parts() -> AsyncGenerator[bytes, None]:
            yield b"every "
            yield b"message"

        if len(self.linked) < 2:
            raise NotAccepted("no leader in reach")
        return parts()

    def warnings(self) -> dict[str, str]:
        return {}

    def members(self) -> dict[str, object]:
        rows = [
            {
                "node": node_of(row.peer),
                "name": name_of(row.peer),
                "wants": row.role,
                "is_linked": row.peer in self.linked,
                "is_drained": row.is_drained,
            }
            for row in self.membership.listed
        ]
        lacks = [row["name"] for row in rows if not row["is_linked"]] if len(self.linked) < 2 else []
        roles = {name_of(row.peer): row.role for row in self.membership.listed}
        return {"wishes": roles, "members": rows, "shards": 8, "lacks": lacks}

    def upgrade(self) -> dict[str, object]:
        return {"level": self.membership.level}

    def finalized(self, membership, without):
        return membership.finalize({1: NodeFacts(), 2: NodeFacts()}, without)

    async def claim(self, given: Mapping[str, str]) -> bool:
        return False

    async def publish(self, channel: bytes, payload: bytes, key: bytes) -> MessageId:
        return MessageId(len(channel), len(payload))

    async def about(self, topic: str, given: Mapping[str, str], is_alone: bool = False) -> dict[str, object]:
        if "wrong" in given:
            raise ValueError("there is no such thing")
        return {"nodes": {"1": [topic, dict(given)]}, "silent": {}}

    async def change_members(self, edit: Edit) -> None:
        if len(self.linked) < 2:
            raise NotAccepted("no leader in reach")
        self.membership = edit(self.membership)

    def unready(self) -> list[str]:
        return []

    def status(self) -> dict[str, object]:
        return {"node": 1}


@asynccontextmanager
async def admin_server(guard):
    node = Node()
    server = AdminServer(application(node, lambda: b"", guard))
    address = await server.start(Address("127.0.0.1", 0))
    try:
        async with within(30), httpx2.AsyncClient(base_url=f"http://{address}", timeout=deadline(10)) as client:
            yield node, client
    finally:
        await server.close()


def bearer(token: str) -> dict[str, str]:
    return {"Authorization": f"Bearer {token}"}


async def test_the_port_carries_out_a_change_for_the_operators_token_only() -> None:
    async with admin_server(BOTH) as (_, client):
        for headers in ({}, bearer("to read"), bearer("to operate!"), bearer("Bearer")):
            answer = await client.post("/reload", headers=headers)
            assert (answer.status_code, answer.text) == (401, "give admin.operator_token as a bearer token\n")
        answer = await client.post("/reload", headers=bearer("to operate"))
        assert answer.json() == {"taken": ["history.count"], "needs_restart": [], "warnings": []}
        assert (await client.get("/status", headers=bearer("to operate"))).status_code == 200


async def test_all_nodes_tell_about_a_topic() -> None:
    async with admin_server(BOTH) as (_, client):
        assert (await client.get("/api/status")).status_code == 401
        answer = await client.get("/api/status?for=3", headers=bearer("to read"))
        assert answer.json() == {"nodes": {"1": ["status", {"for": "3"}]}, "silent": {}}
        answer = await client.get("/api/status?wrong=", headers=bearer("to read"))
        assert (answer.status_code, answer.json()) == (400, {"reasons": ["there is no such thing"]})


async def test_only_an_operator_is_told_who_reads_what() -> None:
    async with admin_server(BOTH) as (_, client):
        assert (await client.get("/api/explain?channel=chat", headers=bearer("to read"))).status_code == 401
        answer = await client.get("/api/explain?channel=chat", headers=bearer("to operate"))
        assert answer.json() == {"nodes": {"1": ["explain", {"channel": "chat"}]}, "silent": {}}


async def test_only_an_operator_gets_a_backup() -> None:
    async with admin_server(BOTH) as (_, client):
        assert (await client.get("/backup", headers=bearer("to read"))).status_code == 401
        assert (await client.get("/backup", headers=bearer("to operate"))).content == b"every message"


async def test_without_an_operators_token_nobody_changes_anything_through_the_port() -> None:
    async with admin_server(Guard()) as (_, client):
        for headers in ({}, bearer("None"), bearer("Bearer")):
            answer = await client.post("/reload", headers=headers)
            assert answer.status_code == 403
            assert "admin.operator_token" in answer.text


async def test_a_refusal_has_its_reasons_and_each_change_is_logged() -> None:
    with capture_logs() as logged:
        async with admin_server(BOTH) as (node, client):
            node.problems = ["history.count: no number", "resp.listen: no address"]
            answer = await client.post("/reload", headers=bearer("to operate"))
            assert (answer.status_code, answer.json()) == (400, {"reasons": node.problems})
    [line] = [line for line in logged if line["event"] == "an operator's request"]
    assert (line["request"], line["client"]) == ("POST /reload", "127.0.0.1")
    assert line["refused"] == "history.count: no number; resp.listen: no address"


@pytest.mark.parametrize(
    ("body", "status"),
    [
        (b"", 200),
        (b'{"shard": 1}', 200),
        (b"[1]", 400),
        (b"{", 400),
        (b"\xff", 400),
        (b"[" * 9000, 400),
        (b" " * 70_000, 413),
    ],
)
async def test_what_is_asked_is_a_json_object_of_bounded_size(
    body: bytes, status: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    asked: list[Given] = []

    async def carry_out(node: AdminNode, given: Given) -> object:
        asked.append(given)
        return {}

    operations = (Operation("POST", "/members/{node}", carry_out, takes=("shard",)),)
    monkeypatch.setattr("riverbus.runtime.admin.server.OPERATIONS", operations)
    async with admin_server(BOTH) as (_, client):
        answer = await client.post("/members/4", content=body, headers=bearer("to operate"))
        assert answer.status_code == status
        assert ("reasons" in answer.json()) == (status != 200)
    assert asked == ([{"node": "4", **({"shard": 1} if body else {})}] if status == 200 else [])


@pytest.mark.parametrize(
    ("path", "asked", "said"),
    [
        (
            "/api/publish",
            {"channel": "news", "tetx": "hello"},
            "no field 'tetx' here; the fields are: channel, text, key",
        ),
        (
            "/api/publish",
            {"channel": "news"},
            "channel, text and the optional key must be strings, and channel not empty, "
            'as in {"channel": "news", "text": "hello"}, got str, NoneType, str',
        ),
        ("/members/add", {"nodes": [4], "lerner": True}, "no field 'lerner'"),
        ("/reload", {"force": True}, "no field 'force' here; the fields are: none"),
    ],
)
async def test_a_field_that_is_misspelt_or_missing_changes_nothing(
    path: str, asked: dict[str, object], said: str
) -> None:
    async with admin_server(BOTH) as (node, client):
        before = node.membership
        answer = await client.post(path, json=asked, headers=bearer("to operate"))
        assert (answer.status_code, node.membership) == (400, before)
        assert said in answer.json()["reasons"][0]


async def test_what_only_reads_needs_no_operator(monkeypatch: pytest.MonkeyPatch) -> None:
    async def carry_out(node: AdminNode, given: Given) -> object:
        raise Refusal("not yet")

    monkeypatch.setattr("riverbus.runtime.admin.server.OPERATIONS", (Operation("GET", "/members", carry_out, False),))
    async with admin_server(BOTH) as (_, client):
        assert (await client.get("/members")).status_code == 401
        answer = await client.get("/members", headers=bearer("to read"))
        assert (answer.status_code, answer.json()) == (409, {"reasons": ["not yet"]})
    assert operating.OPERATIONS


async def test_the_socket_needs_no_token_and_only_its_user_can_open_it(tmp_path: Path) -> None:
    """In a directory whose name is longer than that of a socket may be, where a killed node has left another one."""
    data = tmp_path / ("d" * 120)
    data.mkdir()
    (data / SOCKET_NAME).write_bytes(b"")

    server = AdminServer(application(Node(), lambda: b"", Guard(is_private=True)))
    await server.start_in(data)
    assert (data / SOCKET_NAME).stat().st_mode & 0o777 == 0o600
    code, answer = await asyncio.to_thread(ask, data, "/reload", method="POST")
    assert (code, answer["taken"]) == (200, ["history.count"])
    await server.close()
    assert not (data / SOCKET_NAME).exists()
    with pytest.raises(OSError, match="no node runs with this data directory"):
        ask(data, "/status")


@pytest.mark.sampled
@pytest.mark.parametrize(
    ("path", "asked", "status", "said"),
    [
        (
            "/members/add",
            {"nodes": [4, 5]},
            200,
            {"1": "voter", "2": "voter", "3": "voter", "4": "voter", "5": "voter"},
        ),
        (
            "/members/add",
            {"nodes": [4], "learner": True},
            200,
            {"1": "voter", "2": "voter", "3": "voter", "4": "learner"},
        ),
        ("/members/replace", {"nodes": [3]}, 200, {"1": "voter", "2": "voter", "3": "gone", "3.1": "voter"}),
        ("/members/replace", {"nodes": [3, 2]}, 409, "node 2 is reachable, so its disk is not lost"),
        ("/members/remove", {"nodes": [3, 9]}, 409, "there is no node 9: the cluster has 1, 2"),
        ("/members/remove", {"nodes": [1, 2, 3]}, 409, "node 3 is the last voter: add another node first"),
        (
            "/members/remove",
            {"nodes": [2]},
            409,
            "the remaining voters would have no majority, because node 3 is unreachable",
        ),
        ("/members/demote", {"nodes": [1]}, 409, "start it again or remove it first"),
        ("/members/remove", {"nodes": []}, 400, 'node numbers, as in {"nodes": [4, 5]}, got []'),
        ("/members/remove", {"nodes": ["1"]}, 400, "nodes must be a list of 1 to 64 node numbers"),
        ("/members/add", {"nodes": [0]}, 409, "a node's number must be from 1 to 4294967295, got 0"),
        ("/members/add", {"nodes": [True]}, 400, 'node numbers, as in {"nodes": [4, 5]}, got [True]'),
        ("/members/burn", {"nodes": [1]}, 400, "the change must be one of add, remove"),
        ("/shards/x/leader", {"node": 3}, 400, "got shard 'x' and node 3"),
        ("/shards/1/leader", {"node": 7}, 409, "there is no node 7"),
        ("/shards/8/leader", {"node": 3}, 409, "there is no shard 8: the cluster has 0 to 7"),
        ("/shards/1/leader", {"node": 2}, 200, {"1": "voter", "2": "voter", "3": "voter"}),
    ],
)
async def test_a_change_of_the_members_is_carried_out_or_refused_as_a_whole(
    path: str, asked: dict[str, object], status: int, said: dict[str, str] | str
) -> None:
    async with admin_server(BOTH) as (node, client):
        before = node.membership
        answer = await client.post(path, json=asked, headers=bearer("to operate"))
        assert answer.status_code == status, answer.text
        if isinstance(said, str):
            assert said in answer.json()["reasons"][0]
            assert node.membership == before
        else:
            assert answer.json()["wishes"] == said


@pytest.mark.parametrize(
    ("asked", "status", "said"),
    [
        ({}, 409, f"level {LEVEL} cannot be enabled yet: node 3 is unreachable. Start it, or add `--without 3`"),
        ({"without": [3]}, 200, {"level": LEVEL}),
        ({"without": [7]}, 409, "there is no node 7: the cluster has 1, 2, 3"),
        (
            {"without": 3},
            400,
            'without must list the numbers of the nodes that are down, as in {"without": [3]}, got 3',
        ),
    ],
)
async def test_an_upgrade_is_finished_or_refused_with_the_reason(
    asked: dict[str, object], status: int, said: object
) -> None:
    async with admin_server(BOTH) as (_, client):
        answer = await client.post("/upgrade", json=asked, headers=bearer("to operate"))
        assert (answer.status_code, answer.json()) == (status, said if status == 200 else {"reasons": [said]})
        assert (await client.get("/upgrade", headers=bearer("to read"))).json() == {
            "level": LEVEL if status == 200 else 1
        }


async def test_a_replacement_that_is_asked_for_again_goes_on() -> None:
    async with admin_server(BOTH) as (node, client):

        async def replace() -> httpx2.Response:
            return await client.post("/members/replace", json={"nodes": [3]}, headers=bearer("to operate"))

        await replace()
        node.membership = msgspec.structs.replace(
            node.membership,
            listed=tuple(msgspec.structs.replace(row, incarnation="4" * 32) for row in node.membership.listed),
        )
        node.linked |= {row.peer for row in node.membership.members}
        before = node.membership
        assert ((await replace()).status_code, node.membership) == (200, before)
        node.membership = before = msgspec.structs.replace(
            before, listed=tuple(before.members)
        )  # the old disk has left
        [reason] = (await replace()).json()["reasons"]
        assert "with a new disk, 3.1: nothing is left to replace" in reason
        assert reason.endswith("stop the node first")
        assert node.membership == before


async def test_strangers_at_the_same_address_do_not_end_a_backup() -> None:
    async with admin_server(BOTH) as (node, client):
        strangers: list[tuple[asyncio.StreamReader, asyncio.StreamWriter]] = []

        async def parts() -> AsyncGenerator[bytes, None]:
            yield b"every "
            for _ in range(CONNECTIONS_MAX + 1):
                strangers.append(await asyncio.open_connection(client.base_url.host, client.base_url.port))
            with suppress(ConnectionError):
                await strangers[0][0].read()  # the oldest has had to make room
            yield b"message"

        node.backup = AsyncMock(return_value=parts())
        try:
            assert (await client.get("/backup", headers=bearer("to operate"))).content == b"every message"
        finally:
            for _, writer in strangers:
                writer.close()


async def test_without_a_majority_the_missing_nodes_are_named_and_the_last_resort() -> None:
    async with admin_server(BOTH) as (node, client):
        node.linked = {1}
        for method, path, asked in (
            ("POST", "/members/add", {"nodes": [4]}),
            ("POST", "/upgrade", {}),
            ("GET", "/backup", {}),
        ):
            answer = await client.request(method, path, json=asked, headers=bearer("to operate"))
            [reason] = answer.json()["reasons"]
            assert (answer.status_code, reason[:64]) == (
                503,
                "too many voters are unreachable from this node: node 2, 3. Start",
            )
            assert "riverbus salvage" in reason
            assert reason.endswith("Nothing was changed") == (method == "POST")


async def test_an_operator_is_told_that_a_change_may_still_happen(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(Node, "change_members", AsyncMock(side_effect=OutcomeUnknown("the leader is gone")))
    async with admin_server(BOTH) as (_, client):
        answer = await client.post("/members/add", json={"nodes": [4]}, headers=bearer("to operate"))
        assert (answer.status_code, "the change may still happen" in answer.text) == (503, True)


async def test_the_last_voter_that_may_lead_is_not_drained_though_there_is_a_learner() -> None:
    async with admin_server(BOTH) as (node, client):
        before = node.membership = node.membership.turn(3, "learner").drain(2, is_drained=True)
        answer = await client.post("/members/drain", json={"nodes": [1]}, headers=bearer("to operate"))
        assert (answer.status_code, node.membership) == (409, before)
        assert "`riverbus drain 2 --end`" in answer.text
        answer = await client.post("/members/drain", json={"nodes": [1], "end": True}, headers=bearer("to operate"))
        assert answer.status_code == 200

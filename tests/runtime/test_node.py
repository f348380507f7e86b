"""A node says that it is ready once clients can connect, not before."""

from __future__ import annotations

import asyncio
from contextlib import closing
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import pytest

import riverbus
from riverbus.core.consensus.shard import BOOTSTRAP_INDEX
from riverbus.core.model.membership import Membership
from riverbus.messages import NotAccepted
from riverbus.runtime.clients.server import ClientServer
from riverbus.runtime.config.config import load
from riverbus.runtime.config.units import Address
from riverbus.runtime.disk.identity import open_identity, open_log
from riverbus.runtime.node import Node
from tests.kit.deadlines import within
from tests.kit.ports import free_port_range
from tests.kit.waiting import until

ANY_PORT = {"listen": "127.0.0.1:0"}


async def test_a_node_that_can_commit_and_does_not_listen_yet_is_not_ready(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    flags = {"node": {"data": tmp_path / "data"}, "resp": ANY_PORT, "admin": ANY_PORT, "peer": ANY_PORT}
    config = load(flags=flags, environ={})
    node = Node(config)
    listen = ClientServer.listen
    seen: list[object] = []

    async def late(clients: ClientServer, address: Address, *more: Any) -> Address:
        async with within(10):
            while node.engine is None or node.engine.unready():  # noqa: ASYNC110 - it tells nobody
                await asyncio.sleep(0)
        seen.extend((bool(node.unready()), node.status().state))
        return await listen(clients, address, *more)

    monkeypatch.setattr(ClientServer, "listen", late)
    try:
        await node.start()
        assert seen == [True, "starting"]
        assert (node.unready(), node.status().state) == ([], "running")
        async with within(10):
            told = await node.about("status", {})
        assert list(told["nodes"]) == ["1"]
    finally:
        await node.close()


async def test_the_files_of_a_node_give_the_state_that_it_has_after_snapshots_and_compactions(tmp_path: Path) -> None:
    """A node that has applied entries of durability `memory` which are then lost relies on that (`Replica._rewind`)."""

    address = f"127.0.0.1:{free_port_range(1)}"
    flags = {"node": {"data": tmp_path / "data"}, "resp": {"listen": address}, "admin": ANY_PORT, "peer": ANY_PORT}
    node = Node(load(flags={**flags, "limits": {"snapshot_log": "1MiB"}, "history": {"count": 5}}, environ={}))
    try:
        await node.start()
        assert node.engine is not None
        shard, log = node.engine.shards[0], node.engine.log
        async with within(60), riverbus.connect(f"redis://{address}") as bus:
            while shard.keeper.taken < 3:
                await bus.publish("news", bytes(100_000))
                await bus.execute("INCR", "count")
                replica = shard.replica
                assert replica.state_at(replica.applied_index).running_hash == replica.running_hash
        assert log.first_index(0) > BOOTSTRAP_INDEX + 1
    finally:
        await node.close()


async def test_a_node_below_the_served_level_refuses_everybody_and_logs_its_raise_once(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    data = tmp_path / "data"
    with closing(open_identity(data, 1, 2, (1,))) as identity, closing(open_log(data, identity, 2)):
        identity.bootstrap({1: identity.incarnation}, 5)
    port = free_port_range(1)
    ports = {"resp": {"listen": f"127.0.0.1:{port}"}, "admin": ANY_PORT, "peer": ANY_PORT, "http": ANY_PORT}
    config = load(flags={"node": {"data": data}, **ports}, environ={})
    obstacles = ["node 3 is unreachable"]
    monkeypatch.setattr(Membership, "obstacles", lambda *_, **__: obstacles)
    monkeypatch.setattr("riverbus.runtime.node.OPEN_S", 0.0)
    log = Mock()
    monkeypatch.setattr("riverbus.runtime.node.log", log)
    node = Node(config)
    try:
        async with within(30):
            starting = asyncio.ensure_future(node.start())
            await until(lambda: log.info.called, "the node logs", every_s=0.01)
            with pytest.raises(ConnectionRefusedError):
                await asyncio.open_connection("127.0.0.1", port)
            with pytest.raises(NotAccepted, match=r"the data is at level 5.*node 3 is unreachable"):
                await node.publish(b"news", b"early", b"")
            with pytest.raises(NotAccepted, match="the data is at level 5"):
                await node.backup()
            obstacles.clear()
            await starting
            await node.close()
            node = Node(config)
            await node.start()
    finally:
        await node.close()
    raises = [call.kwargs for call in log.info.call_args_list if "was upgraded" in call.args[0]]
    assert raises == [{"from_level": 5, "to_level": 15}]


async def test_a_promise_runs_on_the_uptime_and_not_on_the_time_of_the_turn(tmp_path: Path, monkeypatch) -> None:
    uptime_s = Mock(return_value=100.0)
    monkeypatch.setattr("riverbus.system.uptime_s", uptime_s)
    flags = {"node": {"data": tmp_path / "data"}, "resp": ANY_PORT, "admin": ANY_PORT, "peer": ANY_PORT}
    node = Node(load(flags=flags, environ={}))
    try:
        await node.start()
        promise, steps = node.engine.shards[0].promise, []
        promise.on_restart()
        promise.when_free(2, lambda: steps.append("during the promise"))
        uptime_s.return_value += 1
        promise.when_free(2, lambda: steps.append("after the promise"))
        assert steps == ["after the promise"]
    finally:
        await node.close()

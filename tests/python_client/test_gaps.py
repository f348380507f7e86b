"""A program that does not handle gaps receives an error: after messages have expired, and after a rollback."""

from __future__ import annotations

import shutil
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

import riverbus
from riverbus import HistoryLost, MessageId, sync
from tests.faults.test_backup import run
from tests.kit.cluster import Cluster, make_cluster, supervised
from tests.kit.deadlines import within

SHORT = {"history": {"count": 2}}
Subscribe = Callable[..., Any]


@pytest.fixture(params=["bus", "hub"])
def subscribe_of(request: pytest.FixtureRequest) -> Callable[[Any], Subscribe]:
    return lambda bus: (bus.hub() if request.param == "hub" else bus).subscribe


async def test_resuming_from_an_id_that_has_left_the_history_raises_and_can_continue(subscribe_of) -> None:
    async with within(20), riverbus.embedded(settings=SHORT) as bus:
        ids = [await bus.publish("c", "m") for _ in range(5)]
        async with subscribe_of(bus)("c", since=ids[0]) as messages:
            with pytest.raises(HistoryLost) as raised:
                await anext(messages)
            assert raised.value.gap == riverbus.Gap("c", ids[0], ids[2])
            assert (await anext(messages)).id == ids[3]


async def test_starting_at_the_oldest_message_is_an_error_only_on_request(subscribe_of) -> None:
    async with within(20), riverbus.embedded(settings=SHORT) as bus:
        ids = [await bus.publish("c", "m") for _ in range(5)]
        subscribe = subscribe_of(bus)
        async with subscribe("c", since="0-0") as messages:
            assert (await anext(messages)).id == ids[3]
        async with subscribe("c", since="0-0", on_gap="raise") as messages:
            with pytest.raises(HistoryLost):
                await anext(messages)


async def test_a_time_at_which_the_node_was_running_is_no_gap(subscribe_of) -> None:
    async with within(20), riverbus.embedded() as bus:
        first = await bus.publish("c", "first")
        since = MessageId(first.ms + 100, 0)
        async with subscribe_of(bus)("c", since=since, on_gap="yield") as messages:
            while (sent := await bus.publish("c", "later")) <= since:
                pass
            assert (await anext(messages)).id == sent


async def test_a_group_that_is_created_after_an_id_that_has_left_the_history_raises_once() -> None:
    async with within(20), riverbus.embedded(settings=SHORT) as bus:
        ids = [await bus.publish("c", "m") for _ in range(5)]
        with pytest.raises(HistoryLost):
            await bus.group("c", "late", since=ids[0]).__aenter__()
        for name, since in (("late", ids[0]), ("in time", ids[2])):
            async with bus.group("c", name, since=since) as messages:
                assert (await anext(messages)).id == ids[3]


def test_the_blocking_client_raises_too(subscribe_of) -> None:
    with sync.embedded(settings=SHORT) as bus:
        ids = [bus.publish("c", "m") for _ in range(5)]
        with subscribe_of(bus)("c", since=ids[0]) as messages, pytest.raises(HistoryLost):
            next(messages)


async def lose_messages(cluster: Cluster, path: Path, how: str) -> dict[str, MessageId]:
    """Publishes after a copy of the data was made, and returns to the copy. Returns each channel's last ID."""
    node = cluster.nodes[0]
    async with riverbus.connect(cluster.url) as bus:
        await bus.publish("old", "kept")
    if how == "backup":
        await run("backup", "save", path, "--data", node.data)
    else:
        await node.kill()
        shutil.copytree(node.data, path, ignore=shutil.ignore_patterns("*.sock"))
        await node.start()
        await node.wait_ready()
    async with riverbus.connect(cluster.url) as bus:
        lost = {name: await bus.publish(name, "lost") for name in ("old", "new")}
    await node.kill()
    node.wipe()
    if how == "backup":
        await run("restore", path, "--data", node.data)
    else:
        shutil.move(path, node.data)
    await node.start()
    await node.wait_ready()
    return lost


@pytest.mark.full
@pytest.mark.parametrize("how", ["backup", "directory"])
async def test_resuming_after_a_rollback_raises_with_and_without_new_messages(tmp_path: Path, how: str) -> None:
    cluster = make_cluster(tmp_path, 1, 1, "")
    async with within(50), supervised(cluster):
        lost = await lose_messages(cluster, tmp_path / "saved", how)
        async with riverbus.connect(cluster.url) as bus:
            for name, since in lost.items():
                for _ in ("without new messages", "with new messages"):
                    readers = [each.subscribe(name, since=str(since)) for each in (bus, bus.hub())]
                    for reader in readers:
                        with pytest.raises(HistoryLost):
                            await anext(reader)
                    await bus.publish(name, "after")
                    for reader in readers:
                        assert (await anext(reader)).payload == b"after"
                        await reader.close()


@pytest.mark.full
async def test_a_subscription_that_is_open_during_a_rollback_raises(tmp_path: Path, subscribe_of) -> None:
    cluster = make_cluster(tmp_path, 1, 1, "")
    node, saved = cluster.nodes[0], tmp_path / "saved"
    async with within(50), supervised(cluster), riverbus.connect(cluster.url) as bus:
        await node.kill()
        shutil.copytree(node.data, saved, ignore=shutil.ignore_patterns("*.sock"))
        await node.start()
        await node.wait_ready()
        async with subscribe_of(bus)("c") as messages:
            await bus.publish("c", "lost")
            assert (await anext(messages)).payload == b"lost"
            await node.kill()
            node.wipe()
            saved.rename(node.data)
            await node.start()
            with pytest.raises(HistoryLost, match="rollback"):
                await anext(messages)
            await bus.publish("c", "after")
            assert (await anext(messages)).payload == b"after"

"""Members change while clients publish: nodes join, leave, and lose their disks, by the commands of an operator."""

from __future__ import annotations

import asyncio
import json
import socket
from pathlib import Path
from typing import Any

import pytest

from riverbus.cli import output
from riverbus.client.connection import encode_command
from tests.faults.workload import History, assert_nothing_lost, publishing
from tests.kit.cluster import Cluster, Node, operate, running
from tests.kit.deadlines import deadline
from tests.kit.polling import wait_readable
from tests.kit.ports import free_ports

pytestmark = pytest.mark.full


async def members(asked: Node) -> dict[str, dict[str, Any]]:
    found = json.loads(await operate(asked, "member", "list", "--json"))
    return {row["name"]: row for row in found["members"]}


def take_out(cluster: Cluster, node: Node) -> None:
    cluster.nodes.remove(node)


async def grow_replace_and_shrink(cluster: Cluster) -> None:
    one, two, three = cluster.nodes
    joining = [cluster.newcomer(4), cluster.newcomer(5)]
    for node in joining:
        await node.start()
    await joining[0].wait_says("riverbus member add 4")
    await operate(one, "member", "add", "4", "5")
    assert [(row["wants"], row["votes_in"]) for row in (await members(one)).values()] == [("voter", 2)] * 5
    await asyncio.gather(*(node.wait_ready() for node in joining))

    await two.kill()
    two.wipe()
    await two.start()
    await two.wait_says("riverbus member replace 2")
    await operate(three, "member", "replace", "2")
    assert list(await members(three)) == ["1", "2.1", "3", "4", "5"]
    await two.wait_ready()

    await operate(two, "member", "remove", "1", "3")
    assert [await one.wait_exit(), await three.wait_exit()] == [output.REMOVED] * 2
    take_out(cluster, one)
    take_out(cluster, three)
    assert list(await members(two)) == ["2.1", "4", "5"]


@pytest.mark.timeout(180)
async def test_a_cluster_grows_loses_a_disk_and_shrinks_under_load(tmp_path: Path) -> None:
    history = History(["c0", "c1", "c2"])
    async with running(tmp_path, shards=2) as cluster:
        async with publishing(history, cluster):
            await grow_replace_and_shrink(cluster)
        await assert_nothing_lost(history, cluster)


def publish_until_the_end(port: int) -> list[bytes]:
    """The answers of a client that knows one node only. The end of its connection must follow an answer."""
    answers: list[bytes] = []
    with socket.create_connection(("127.0.0.1", port), timeout=deadline(10.0)) as client:
        while not wait_readable(client, 0):
            client.sendall(encode_command(b"PUBLISH", b"c%d" % len(answers), b"x"))
            answers.append(client.recv(100))
        assert client.recv(1) == b""
    return answers


@pytest.mark.timeout(90)
async def test_a_node_that_is_removed_sends_its_clients_away_first(tmp_path: Path) -> None:
    async with running(tmp_path, shards=8) as cluster:
        one, _, three = cluster.nodes
        clients = [asyncio.create_task(asyncio.to_thread(publish_until_the_end, three.resp_port)) for _ in range(4)]
        await operate(one, "member", "remove", "3")
        for client in clients:
            answers = await client
            assert set(answers) == {b":0\r\n"}, len(answers)
        assert await three.wait_exit() == output.REMOVED
        take_out(cluster, three)


@pytest.mark.timeout(90)
async def test_an_operator_learns_why_a_node_does_not_get_in(tmp_path: Path) -> None:
    """From `member add` and `member list`: the node itself may be on another machine, with another log."""

    async with running(tmp_path, count=1, shards=2) as cluster:
        (member,) = cluster.nodes
        stranger, small = cluster.newcomer(4), cluster.newcomer(5)
        (tmp_path / "other").write_text("a secret of another cluster\n")
        (tmp_path / "other").chmod(0o600)
        stranger.arguments[stranger.arguments.index("--secret-file") + 1] = str(tmp_path / "other")
        small.arguments[small.arguments.index("--shards") + 1] = "1"
        for node in (stranger, small):
            await node.start()
        for node in (stranger, small):
            await node.wait_says("this node was not admitted to the cluster")
        listed = await operate(member, "member", "list")
        secret = "node 4 tried to join from 127.0.0.1 and was rejected: the peer has a different cluster secret"
        assert secret in listed
        assert "node 5 tried to join from 127.0.0.1 and was rejected: the cluster has 2 shards" in listed
        assert "the peer has a different cluster secret" in await operate(stranger, "member", "add", "4", code=1)
        said = await operate(member, "member", "add", "4", "--wait", "1s", code=output.GOES_ON)
        assert f"waiting for node 4 to start with an empty directory; {secret}" in said


def move(node: Node, join: int | None = None) -> None:
    """It gets a new address. Its configuration names the others' old ones, or only the port to `join`."""
    old = node.peer_port
    (node.peer_port,) = free_ports(1)
    node.arguments = [word.replace(f"127.0.0.1:{old}", f"127.0.0.1:{node.peer_port}") for word in node.arguments]
    if join is not None:
        place = node.arguments.index("--cluster")
        node.arguments[place : place + 2] = "--join", f"127.0.0.1:{join}"


@pytest.mark.timeout(90)
async def test_nodes_with_new_addresses_find_each_other_without_a_majority(tmp_path: Path) -> None:
    """The membership can't tell the addresses: it needs a majority itself. Of two nodes, the lower one dials."""

    async with running(tmp_path, shards=2) as cluster:
        one, two, three = cluster.nodes
        await asyncio.gather(one.kill(), three.kill())
        move(three)
        await three.start()
        await asyncio.gather(two.wait_ready(), three.wait_ready())

        await asyncio.gather(two.kill(), three.kill())
        move(three, join=two.peer_port)  # which is out of date a moment later
        for node in (one, two):
            move(node, join=three.peer_port)
        await cluster.start()
        await cluster.wait_ready()

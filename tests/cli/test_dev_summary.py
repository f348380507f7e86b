"""What `riverbus dev` says when its nodes have started."""

import sys
from pathlib import Path

import pytest

from riverbus.cli import dev
from riverbus.cli.dev_node import Node
from riverbus.runtime.config.units import Address
from tests.kit.ports import free_ports


def test_publish_is_not_said_to_count_one_node(monkeypatch):
    monkeypatch.setattr(dev.shutil, "which", lambda name: "redis-cli" if name == "redis-cli" else None)
    node = Node(1, Address("127.0.0.1", 6380), Address("127.0.0.1", 6400), Path("node-1.log"), [], None, None, {})
    [said] = [said for said, command in dev.suggestions([node], "redis") if command.startswith("redis-cli")]
    assert "subscribers" in said
    assert "node" not in said


async def test_a_node_that_ends_just_after_it_was_ready_is_named_with_its_last_words(tmp_path, monkeypatch, capsys):
    monkeypatch.setattr(Node, "unready", lambda node: "")
    resp, admin, console = (Address("127.0.0.1", port) for port in free_ports(3))
    command = [sys.executable, "-c", "raise SystemExit('the disk is full')"]
    node = Node(1, resp, admin, tmp_path / "node-1.log", command, None, None, {})
    assert await dev._run([node], dev._settings(None), 0, "", console, "token") == 1
    said = capsys.readouterr().err
    assert "node 1 ended with code 1" in said
    assert "the disk is full" in said


@pytest.mark.parametrize(
    ("leaders", "roles"),
    [
        ([2], ["follower", "leader", "follower"]),
        ([1, 2, 1], ["leader of shards 0, 2", "leader of shard 1", "follower"]),
    ],
)
def test_each_node_is_shown_with_its_role(leaders, roles):
    address = Address("127.0.0.1", 6380)
    nodes = [Node(number, address, address, Path("node.log"), [], None, None, {}) for number in (1, 2, 3)]
    shards = [{"shard": shard, "leader": leader} for shard, leader in enumerate(leaders)]
    assert list(dev._roles(nodes, shards).values()) == roles


def test_a_pipe_gets_the_node_lines_that_scripts_parse(monkeypatch, capsys):
    monkeypatch.setattr(Node, "pid", 42)
    resp, admin = Address("127.0.0.1", 6380), Address("127.0.0.1", 6400)
    nodes = [Node(number, resp, admin, Path("node.log"), [], None, None, {}) for number in (1, 2)]
    shards = [{"shard": shard, "leader": 1} for shard in range(2)]
    dev._introduce(nodes, shards, dev._settings(None), 0, "", "http://127.0.0.1:9601/")
    addresses = "redis://127.0.0.1:6380  http://127.0.0.1:6400/metrics  process 42"
    assert capsys.readouterr().out.splitlines()[:2] == [
        f"node 1: {addresses}  leads shards 0 1  log node.log",
        f"node 2: {addresses}  leads shards none  log node.log",
    ]

"""What `riverbus dev` suggests."""

from pathlib import Path

from riverbus.cli import dev
from riverbus.cli.dev_node import Node
from riverbus.runtime.config.units import Address


def test_publish_is_not_said_to_count_one_node(monkeypatch):
    monkeypatch.setattr(dev.shutil, "which", lambda name: "redis-cli" if name == "redis-cli" else None)
    node = Node(1, Address("127.0.0.1", 6380), Address("127.0.0.1", 6400), Path("node-1.log"), [], None, None, {})
    [said] = [said for said, command in dev.suggestions([node], "redis") if command.startswith("redis-cli")]
    assert "subscribers" in said
    assert "node" not in said

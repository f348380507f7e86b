"""What `riverbus dev` suggests."""

from pathlib import Path

from riverbus.cli import dev_summary


def test_publish_is_not_said_to_count_one_node(monkeypatch):
    monkeypatch.setattr(dev_summary.shutil, "which", lambda name: "redis-cli" if name == "redis-cli" else None)
    row = dev_summary.Row(1, "redis://127.0.0.1:6380", "", 1, "0", Path("node-1.log"))
    [said] = [said for said, command in dev_summary.suggestions([row], "admin") if command.startswith("redis-cli")]
    assert "subscribers" in said
    assert "node" not in said

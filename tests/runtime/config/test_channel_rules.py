"""What nodes compare of their configurations."""

from __future__ import annotations

from riverbus.core.rules import rules_to_bytes
from riverbus.runtime.config.channel_rules import rules_of, stated_of
from riverbus.runtime.config.config import Config


def test_without_settings_for_the_disk_a_node_states_what_an_older_release_does():
    config = Config(file={"channel": [{"match": "a"}], "limits": {"cache": "1MiB"}})
    said = f"{stated_of(config, b'secret')} {rules_to_bytes(rules_of(config, 1))}"
    assert not any(word in said for word in ("storage", "stored", "cache"))


def test_settings_for_the_disk_are_stated_and_inherited():
    channels = [{"match": "a"}, {"match": "b", "storage": "Memory"}]
    config = Config(file={"history": {"storage": "disk"}, "channel": channels, "limits": {"stored": "1GiB"}})
    assert [rule.storage for rule in rules_of(config, 1).in_order] == ["disk", "memory", "disk"]
    assert stated_of(config, b"secret").items() >= {("history.storage", '"disk"'), ("limits.stored", "1GiB")}

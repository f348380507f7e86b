"""An omission in a restored node's configuration neither drops messages nor lets strangers in."""

from __future__ import annotations

import shlex

import pytest
import redis

from riverbus.runtime.config.channel_rules import rules_of
from riverbus.runtime.config.config import Config, ConfigError
from riverbus.runtime.config.restored import completed, guards_of
from riverbus.runtime.disk.restore import LEGACY_NAME, Legacy, write_legacy
from tests.kit.processes import node, riverbus

NARROW = {"match": "a.b", "history": {"count": 90_000}, "streams": "shared", "storage": "memory"}
WIDE = {"match": "a.*", "history": {"age": "30d"}}
OLD = {"history": {"count": 20_000, "age": "7d", "streams": "apart", "storage": "disk"}, "channel": [NARROW, WIDE]}
GUARDED = {
    "user": [{"password": "pw"}],
    "tls": {"ca": "ca.pem"},
    "admin": {"token": "t"},
    "app": [{"id": 1, "key": "k", "secret": "s" * 16}],
}


def rules_after(data, old, new):
    before = Config(flags=old)
    rules = rules_of(before, 1)
    write_legacy(data, Legacy(guards_of(before), rules.default, rules.channels))
    return rules_of(completed(Config(flags=new), data), 1)


@pytest.mark.parametrize(
    "new",
    [{}, OLD, {"history": {"age": "7d"}}, {"channel": [NARROW]}, {"channel": [WIDE]}, {"channel": [{"match": "a.b"}]}],
)
def test_omitted_history_keeps_its_old_limits_and_order(tmp_path, new):
    assert rules_after(tmp_path, OLD, new) == rules_of(Config(flags=OLD), 1)


def test_what_is_stated_holds(tmp_path):
    new = {
        "history": {"count": 5},
        "channel": [{"match": "a.b", "history": {"count": 7}}],
        "user": [{"rules": "nopass"}],
    }
    rules = rules_after(tmp_path, OLD | {"user": GUARDED["user"]}, new)
    assert [rule.count for rule in rules.in_order] == [7, 5, 5]


@pytest.mark.parametrize("omitted", GUARDED)
def test_omitted_authentication_is_refused(tmp_path, omitted):
    assert rules_after(tmp_path, GUARDED, GUARDED) == rules_of(Config(flags=GUARDED), 1)
    with pytest.raises(ConfigError, match=rf"had \W*{omitted}.*--config"):
        rules_after(tmp_path, GUARDED, {name: value for name, value in GUARDED.items() if name != omitted})


@pytest.mark.parametrize("old", [{}, {"history": OLD["history"]}, {"channel": [WIDE]}, {"app": GUARDED["app"]}])
def test_a_backup_without_guards_needs_a_configuration_if_it_shows_that_it_had_one(tmp_path, old):
    rules = rules_of(Config(flags=old), 1)
    write_legacy(tmp_path, Legacy(None, rules.default, rules.channels))
    for new in (old, {"user": [{"rules": "nopass ~* &* +@all"}]}):
        assert rules_of(completed(Config(flags=new), tmp_path), 1).default == rules.default
    if old:
        with pytest.raises(ConfigError, match="--config"):
            completed(Config(), tmp_path)


def test_a_damaged_record_is_not_ignored(tmp_path):
    (tmp_path / LEGACY_NAME).write_text("{")
    with pytest.raises(ConfigError, match="can't be read"):
        completed(Config(), tmp_path)


@pytest.mark.full
@pytest.mark.parametrize("source", ["saved", "salvaged"])
def test_a_restored_node_keeps_its_messages_and_its_password(tmp_path, source):
    old, new, backup = tmp_path / "old", tmp_path / "new $(data)", str(tmp_path / source)
    config, users = tmp_path / "riverbus.toml", '[[user]]\npassword = "pw"\n'
    config.write_text(f"[history]\ncount = 20000\n{users}")
    with node(old, "--config", str(config)) as (url, _), redis.Redis.from_url(url, password="pw") as client:
        pipeline = client.pipeline(transaction=False)
        for number in range(15_000):
            pipeline.publish("news", number)
        pipeline.execute()
        if source == "saved":
            riverbus("backup", "save", backup, "--data", str(old))
    if source == "salvaged":
        riverbus("salvage", backup, str(old), "--yes", "0")
    printed = shlex.split(riverbus("restore", backup, "--data", str(new)).stdout.decode().splitlines()[-1])
    assert {str(new), "--config"} <= set(printed)
    ports = [f"--{name}=127.0.0.1:0" for name in ("resp", "http", "admin")]
    assert b"had [[user]]" in riverbus("serve", "--data", str(new), *ports, code=2).stderr
    config.write_text(users)
    with node(new, "--config", str(config)) as (url, _), redis.Redis.from_url(url, password="pw") as client:
        riverbus("config", "reload", "--data", str(new))
        client.publish("news", "more")
        assert client.execute_command("BUS.LEN", "news") == 15_001

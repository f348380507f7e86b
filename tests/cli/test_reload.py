"""A running node takes a changed configuration: by SIGHUP, and by `riverbus config reload`."""

from __future__ import annotations

import asyncio
import signal
from pathlib import Path

import pytest
import redis

from riverbus.cli.serve import _reload_at_signal
from riverbus.runtime.config.config import ConfigError, load
from tests.kit.cluster import operate, running
from tests.kit.processes import free_listeners, read_line, riverbus, serving
from tests.kit.waiting import until

RULES = 'rules = "~* &* +@all"\n'
OLD = '[history]\ncount = 20\n[[user]]\npassword = "one"\n[[user]]\nname = "eve"\npassword = "three"\n' + RULES
NEW = (
    '[history]\ncount = 5\n[node]\nleave = "7s"\n[[user]]\npassword = "one"\n[[user]]\nname = "ann"\npassword = "two"\n'
    + RULES
)


def test_users_rules_and_limits_are_taken_while_the_node_runs(tmp_path: Path) -> None:
    file = tmp_path / "riverbus.toml"
    file.write_text(OLD)
    ports = free_listeners()
    with serving(tmp_path / "data", "--config", str(file), ports=ports) as (_, _, process):
        default = redis.Redis(port=ports["resp"], password="one")
        eve = redis.Redis(port=ports["resp"], username="eve", password="three")
        for number in range(20):
            assert eve.publish("news", number) == 0

        file.write_text(NEW)
        process.send_signal(signal.SIGHUP)
        while b"the configuration was reloaded" not in (line := read_line(process)):
            pass
        assert all(name in line for name in (b"history.count", b"[[user]]", b"node.leave"))
        assert redis.Redis(port=ports["resp"], username="ann", password="two").ping()
        assert default.publish("news", "more") == 0
        assert default.execute_command("BUS.LEN", "news") == 5
        with pytest.raises(redis.AuthenticationError):
            redis.Redis(port=ports["resp"], username="eve", password="three").ping()

        file.write_text(f"deep = {'[' * 1000}{']' * 1000}\n{NEW}")
        process.send_signal(signal.SIGHUP)
        while b"nested too deeply" not in read_line(process):
            pass
        assert default.ping()

        file.write_text(NEW.replace("count", "cuont"))
        refused = riverbus("config", "reload", "--data", str(tmp_path / "data"), code=1)
        assert b"keeps its old settings" in refused.stderr
        assert b"did you mean 'history.count'?" in refused.stderr
        file.write_text(NEW.replace("count = 5", "count = 7"))
        answer = riverbus("config", "reload", "--data", str(tmp_path / "data")).stdout
        assert b"reloaded: history.count\n" in answer
        assert b"needs a restart: node.leave\n" in answer


@pytest.mark.parametrize(
    "text",
    [
        *[f"[history]\ncount = {'[' * depth}{']' * depth}" for depth in (300, 1000)],
        *[f"[history{'.a' * depth}]" for depth in (300, 3000)],
        f"[history]\ncount = {'9' * 5000}",
    ],
    ids=len,
)
def test_extreme_files_are_configuration_errors(text, tmp_path):
    (tmp_path / "riverbus.toml").write_text(text)
    with pytest.raises(ConfigError):
        load(tmp_path / "riverbus.toml", environ={})


async def test_an_internal_error_of_a_reload_does_not_reach_the_event_loop():
    def reload():
        reloads.append(True)
        raise KeyError

    loop, reloads, unhandled = asyncio.get_running_loop(), [], []
    loop.set_exception_handler(lambda _, context: unhandled.append(context))
    _reload_at_signal(reload)
    try:
        signal.raise_signal(signal.SIGHUP)
        await until(lambda: reloads, "the reload")
    finally:
        loop.remove_signal_handler(signal.SIGHUP)
    assert not unhandled


async def test_a_file_that_has_become_empty_is_not_reloaded(tmp_path):
    async with running(tmp_path, 1, config="# no settings yet") as cluster:
        [node] = cluster.nodes
        file = tmp_path / "riverbus.toml"
        await operate(node, "config", "reload")
        file.write_text(f'[[app]]\nid = "5"\nkey = "shop-key"\nsecret = "{"s" * 32}"\n')
        await operate(node, "config", "reload")
        for text in ("", "# a comment\n[history]\n"):
            file.write_text(text)
            assert "has no settings, although it had some before" in await operate(node, "config", "reload", code=1)
        assert "shop-key" in await operate(node, "app", "list")

"""What of a changed configuration a running node takes."""

from __future__ import annotations

import asyncio
from typing import Any

import pytest

from riverbus.runtime.config.config import Config, ConfigError, load
from riverbus.runtime.config.passwords import Passwords, hash_slowly, read_slow
from riverbus.runtime.reload import changed, merged


def configured(sections: dict[str, Any]) -> Config:
    return load(flags=sections, environ={})


def test_what_needs_a_restart_stays_as_it_was() -> None:
    old = configured({"limits": {"sessions": 10}})
    new = configured(
        {"limits": {"sessions": 20, "snapshot_log": "1MiB"}, "node": {"leave": "7s"}, "history": {"count": 5}}
    )
    config = merged(old, new, 8)
    assert (config.limits.sessions, config.history.count, config.node.leave) == (20, 5, old.node.leave)
    assert changed(old, config) == ["history.count", "limits.sessions"]
    assert changed(config, new) == ["node.leave", "limits.snapshot_log"]


@pytest.mark.parametrize(("name", "was"), [("id", 1), ("shards", 8)])
def test_a_file_with_which_the_node_would_not_start_again_is_refused(name: str, was: int) -> None:
    with pytest.raises(ConfigError, match=f"node.{name}: must stay {was}, or the node won't start again"):
        merged(configured({}), configured({"node": {name: 7}}), 8)
    merged(configured({}), configured({"node": {name: 7, "data": "/elsewhere"}}), 8)


def test_a_node_that_listens_to_a_network_does_not_lose_its_users() -> None:
    """The new file says that it listens on loopback only; until a restart it does not."""
    open_ = {"resp": {"listen": "0.0.0.0:6380"}, "user": [{"password": "a long one"}]}
    with pytest.raises(ConfigError, match="can be reached from a network"):
        merged(configured(open_), configured({}), 8)


def test_a_file_that_is_empty_for_a_moment_lets_nobody_in() -> None:
    with pytest.raises(ConfigError, match="without users everybody may connect"):
        merged(configured({"user": [{"password": "a long one"}]}), configured({}), 8)


async def test_a_slow_check_that_ends_after_the_password_was_changed_lets_nobody_in() -> None:
    passwords = Passwords({"ann": read_slow(hash_slowly(b"old"))}, lambda: None)
    first: asyncio.Future[bool | None] = asyncio.get_running_loop().create_future()
    again: asyncio.Future[bool | None] = asyncio.get_running_loop().create_future()
    passwords.check("ann", b"old", (), first.set_result)
    passwords.slow = {"ann": read_slow(hash_slowly(b"new"))}
    assert not await first
    passwords.check("ann", b"old", (), again.set_result)
    assert not await again
    passwords.close()

"""A request that takes a Redis user's access away succeeds only if the access has ended in every process."""

from __future__ import annotations

import asyncio

import pytest
import redis.asyncio as redis
from redis.exceptions import NoPermissionError

from tests.kit.cluster import operate
from tests.kit.deadlines import deadline
from tests.kit.edges import with_edges
from tests.runtime.test_defaults import PLACES, served_at

USERS = '[[user]]\nname = "default"\npassword = "pw"\n[[user]]\nname = "ann"\npassword = "pw"\nrules = "{} +@all"\n'


def client(at, user="default"):
    return redis.Redis(port=at.resp_port, username=user, password="pw", socket_timeout=deadline(30), retry=None)


@pytest.mark.full
@PLACES
async def test_a_reload_is_answered_when_its_users_are_in_force(tmp_path, place):
    async with served_at(place, tmp_path, USERS.format("~*")) as (node, front, _), client(front, "ann") as ann:
        for _ in range(3):
            assert await ann.incr("count")
            (tmp_path / "riverbus.toml").write_text(USERS.format("~other"))
            await operate(node, "config", "reload")
            with pytest.raises(NoPermissionError):
                await ann.incr("count")
            (tmp_path / "riverbus.toml").write_text(USERS.format("~*"))
            await operate(node, "config", "reload")


@pytest.mark.full
async def test_changes_wait_for_a_frozen_edge_until_it_can_serve_nobody(tmp_path):
    async with with_edges(tmp_path, nodes=1, config=USERS.format("~* &*")) as (cluster, [edge]):
        node = cluster.node(1)
        async with client(node) as admin, client(edge, "bob") as bob:
            await admin.execute_command("ACL", "SETUSER", "bob", "on", ">pw", "~count", "&*", "+@all")
            assert await bob.incr("count")
            edge.pause()
            assert await admin.execute_command("ACL", "SETUSER", "bob", "~other")  # a grant waits for nobody
            (tmp_path / "riverbus.toml").write_text(USERS.format("~other"))
            await asyncio.gather(
                admin.execute_command("ACL", "SETUSER", "bob", "resetkeys"), operate(node, "config", "reload")
            )
            edge.resume()
            with pytest.raises((NoPermissionError, redis.ConnectionError)):
                await bob.incr("count")
            assert await admin.get("count") == b"1"

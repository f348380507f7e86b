"""Riverbus and a real redis-server, asked the same commands through redis-py, give the same replies and errors."""

from __future__ import annotations

from pathlib import Path

import pytest

from riverbus.fuzz import assert_equivalent
from tests.fuzz.redis_servers import Commands, Server
from tests.kit.processes import node
from tests.kit.redis_server import redis_server


@pytest.mark.needs("redis-server")
def test_riverbus_replies_as_redis_does(tmp_path: Path) -> None:
    (tmp_path / "redis").mkdir()
    with redis_server(tmp_path / "redis") as port, node(tmp_path / "riverbus") as (url, _):

        def redis() -> Server:
            return Server(port)

        def riverbus() -> Server:
            return Server(int(url.rpartition(":")[2]))

        figures = assert_equivalent(Commands, reference=redis, test=riverbus, errors="message", examples=60)
    assert figures.runs >= 60

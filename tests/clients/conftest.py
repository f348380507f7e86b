"""A cluster of three nodes and a redis-server beside it, for all tests of this folder."""

from __future__ import annotations

import pytest
import pytest_asyncio

from tests.kit.cluster import running
from tests.kit.redis_server import redis_server


@pytest_asyncio.fixture(scope="session", loop_scope="session")
async def cluster(tmp_path_factory):
    async with running(tmp_path_factory.mktemp("clients")) as started:
        yield started


@pytest.fixture(scope="session")
def redis_url(tmp_path_factory):
    with redis_server(tmp_path_factory.mktemp("redis")) as port:
        yield f"redis://127.0.0.1:{port}"

"""A cluster of three nodes and a redis-server beside it, shared by the tests of a file.

They don't outlive the file, because an idle cluster would cost more CPU time during the remaining tests than its start.
"""

from __future__ import annotations

import pytest
import pytest_asyncio

from tests.kit.cluster import running
from tests.kit.redis_server import redis_server


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def cluster(tmp_path_factory):
    async with running(tmp_path_factory.mktemp("clients")) as started:
        yield started


@pytest.fixture(scope="module")
def redis_url(tmp_path_factory):
    with redis_server(tmp_path_factory.mktemp("redis")) as port:
        yield f"redis://127.0.0.1:{port}"

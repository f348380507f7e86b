"""A redis-server and a Riverbus in this process, to copy between."""

from contextlib import AsyncExitStack

import pytest

from riverbus.client.embedded_cluster import EmbeddedCluster
from tests.copying.sides import Side
from tests.kit.redis_server import redis_server


@pytest.fixture(autouse=True)
def undo_directory(monkeypatch, tmp_path):
    """The default location of undo files."""
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / "state"))
    return tmp_path / "state/riverbus"


@pytest.fixture
async def stack():
    async with AsyncExitStack() as stack:
        yield stack


@pytest.fixture
def start_redis(stack, tmp_path_factory):
    async def start(*options):
        port = stack.enter_context(redis_server(tmp_path_factory.mktemp("redis"), *options))
        return await stack.enter_async_context(Side(f"redis://127.0.0.1:{port}"))

    return start


@pytest.fixture
def start_bus(stack):
    async def start(nodes=1, **settings):
        cluster = await stack.enter_async_context(EmbeddedCluster(nodes, settings))
        return await stack.enter_async_context(Side(await cluster.listen(), cluster))

    return start


@pytest.fixture
async def old(start_redis):
    return await start_redis("--databases", "32")


@pytest.fixture
async def new(start_bus):
    return await start_bus()

"""A redis-server and a Riverbus node for a test of the bridge."""

import pytest
import redis.asyncio as redis

from tests.bridge.scene import Scene
from tests.kit.cluster import running
from tests.kit.redis_server import redis_server


@pytest.fixture
def shards():
    """A test overrides this with a parameter of the same name."""
    return 1


@pytest.fixture
async def there(tmp_path, shards):
    with redis_server(tmp_path) as port:
        async with (
            running(tmp_path, count=1, shards=shards) as cluster,
            redis.Redis(port=port) as old,
            redis.Redis(port=cluster.nodes[0].resp_port) as new,
        ):
            scene = Scene(tmp_path, port, cluster, old, new)
            yield scene
            await scene.end_listeners()

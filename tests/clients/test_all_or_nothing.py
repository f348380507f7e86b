"""redis-py and Lua against a real node: no transaction or script is half done."""

from concurrent.futures import ThreadPoolExecutor

import pytest
import redis

from tests.kit.processes import node

pytestmark = pytest.mark.full


@pytest.fixture
def client(tmp_path):
    config = tmp_path / "riverbus.toml"
    config.write_text('[limits]\nretained = "4MiB"\n')
    with node(tmp_path / "data", "--config", str(config)) as (url, _), redis.Redis.from_url(url) as client:
        yield client


def test_a_full_node_keeps_the_only_copy(client):
    client.set("a", "the only copy")
    filling = client.pipeline(transaction=False)
    for number in range(4000):
        filling.set(f"fill:{number}", bytes(1000))
    assert isinstance(filling.execute(raise_on_error=False)[-1], redis.OutOfMemoryError)
    with pytest.raises(redis.exceptions.ExecAbortError, match="OOM"):
        client.pipeline().delete("a").set("b", bytes(2000)).execute()
    with pytest.raises(redis.OutOfMemoryError):
        client.eval("redis.call('DEL', 'a'); redis.call('SET', 'b', ARGV[1])", 0, bytes(100_000))
    with pytest.raises(redis.ResponseError, match="the limit is"):
        client.eval("redis.call('DEL', 'a'); redis.pcall('SET', ARGV[1], 1)", 0, "k" * 20_000)
    assert client.mget("a", "b") == [b"the only copy", None]
    client.eval("redis.call('DEL', 'a'); redis.call('SET', 'b', ARGV[1])", 0, bytes(2000))  # within its overdraft
    assert client.mget("a", "b") == [None, bytes(2000)]


def test_scripts_beside_a_publisher(client):
    script = "redis.call('INCR', 'n'); return redis.call('XADD', KEYS[1], '*', 'f', 1)"
    with ThreadPoolExecutor(1) as pool:
        for channel in map(str, range(150)):
            publishes = [pool.submit(client.publish, channel, "news") for _ in range(4)]
            id_ = client.eval(script, 1, channel)
            assert client.xrange(channel, id_, id_) == [(id_, {b"f": b"1"})]
            assert [each.result() for each in publishes] == [0] * 4
    assert client.get("n") == b"150"

"""A real node's budget follows its memory, and a start needs no more than the data."""

from __future__ import annotations

import re
from pathlib import Path

import pytest
import redis

from riverbus.limits import MIB
from riverbus.runtime.config.machine import memory_bytes
from tests.faults.fresh import running_fresh
from tests.kit.deadlines import deadline
from tests.kit.processes import serving, stop

pytestmark = pytest.mark.full


async def test_a_start_does_not_load_the_whole_log_at_once(tmp_path):
    async with running_fresh(tmp_path, config="") as cluster:
        (node,) = cluster.nodes
        with redis.Redis.from_url(cluster.url, socket_timeout=deadline(30)) as client:
            for _ in range(200):
                client.publish("flood", bytes(MIB))
        await node.kill()
        await node.start()
        await node.wait_ready()
        with redis.Redis.from_url(cluster.url, socket_timeout=deadline(30)) as client:
            assert client.execute_command("BUS.LEN", "flood") == 16
        assert peak_bytes(node.process.pid) < 200 * MIB


def peak_bytes(pid):
    [peak_kib] = re.findall(r"VmHWM:\s+(\d+)", Path(f"/proc/{pid}/status").read_text())
    return int(peak_kib) * 1024


def test_the_budget_is_what_the_other_settings_leave(tmp_path):
    config = tmp_path / "riverbus.toml"
    config.write_text(f"[limits]\nclient_memory = {memory_bytes()}\n")
    with serving(tmp_path / "data", "--config", str(config)) as (url, _, process), redis.Redis.from_url(url) as client:
        expected = {"maxmemory": str(min(memory_bytes() // 16, 4096 * MIB))}
        for _ in range(100):
            if client.config_get("maxmemory") != expected:
                client.xread({"idle": "$"}, block=100)
        assert client.config_get("maxmemory") == expected
        assert stop(process) == 0


def test_a_small_node_refuses_large_requests_and_its_full_queue_drains(tmp_path):
    config = tmp_path / "riverbus.toml"
    config.write_text('[limits]\nmemory = "512MiB"\nretained = "2MiB"\n')
    pop = """
        local job = redis.call('lpop', KEYS[1])
        local reserved = cjson.decode(job)
        reserved.attempts = 1
        reserved = cjson.encode(reserved)
        redis.call('zadd', KEYS[2], 90, reserved)
        return reserved
    """
    with serving(tmp_path / "data", "--config", str(config)) as (url, _, _), redis.Redis.from_url(url) as client:
        with pytest.raises(redis.ResponseError, match=r"14 MiB.*limits\.memory"):
            client.eval("local s=string.rep('x',2^20) for i=1,120 do redis.call('set',KEYS[1],s) end", 1, "k")
        with pytest.raises(redis.ResponseError, match=r"28 MiB.*limits\.memory"):
            client.eval("return #string.rep('x', 2^25)", 0)
        with pytest.raises(redis.ResponseError, match=rf"{14 * MIB}.*limits\.memory"):
            client.set("k", bytes(15 * MIB))
        assert not client.exists("k")

        client.rpush("jobs", *[f'{{"id":{number}}}' for number in range(10)])
        filling = client.pipeline(transaction=False)
        for power in range(21, -1, -1):
            for _ in range(3):
                filling.rpush("filler", bytes(2**power))
        assert isinstance(filling.execute(raise_on_error=False)[-1], redis.OutOfMemoryError)
        reserved = [client.eval(pop, 2, "jobs", "reserved") for _ in range(10)]
        assert client.zrem("reserved", *reserved) == 10
        assert not client.exists("jobs")

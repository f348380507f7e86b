"""INFO has the fields that the dashboards of job queues show."""

from redis.asyncio import Redis

from riverbus.limits import MIB
from riverbus.runtime.config.machine import memory_bytes
from tests.runtime.admin.test_apps import running

READ_BY = {
    "Sidekiq": "redis_version uptime_in_days connected_clients used_memory_human used_memory_peak_human",
    "Bull Board": "redis_mode tcp_port os uptime_in_seconds maxmemory used_memory_peak blocked_clients",
    "Arena": "total_system_memory used_memory mem_fragmentation_ratio",
    "bull-monitor": "used_memory_peak_perc used_memory_overhead used_memory_startup total_system_memory_human "
    "maxmemory_human mem_fragmentation_bytes arch_bits used_cpu_sys",
    "Asynqmon": "connected_slaves rdb_last_save_time rdb_changes_since_last_save",
}  # a field is listed only once


async def test_dashboards_find_their_fields_with_true_values(tmp_path):
    async with running(tmp_path) as site, Redis.from_url(f"redis://{site.node.config.resp.listen}") as redis:
        await redis.set("key", bytes(MIB))
        before = await redis.lastsave()
        info = await redis.info()
        after = await redis.lastsave()
    assert set(" ".join(READ_BY.values()).split()) <= info.keys()
    peak = info["used_memory_peak"]
    assert MIB <= info["used_memory_dataset"] == info["used_memory"] < peak
    assert info["used_memory_peak_human"] in (f"{peak / MIB:.2f}M", f"{peak / MIB / 1024:.2f}G")
    assert info["used_memory_peak_perc"] == f"{info['used_memory'] / peak:.2%}"
    assert info["mem_fragmentation_bytes"] == info["used_memory_rss"] - info["used_memory"]
    assert info["total_system_memory"] == memory_bytes()
    assert before.timestamp() <= info["rdb_last_save_time"] <= after.timestamp()

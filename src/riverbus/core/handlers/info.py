"""Describes a node and its clients in the formats of Redis: INFO, CONFIG GET and the lines of CLIENT LIST.

Fields that tools parse keep their Redis names and report real values. If a field describes a feature that Riverbus
lacks, it has the value that Redis reports when the feature is unused. Fields specific to Riverbus are in two separate
sections, `# Riverbus` and `# History`.

Like CLIENT LIST, INFO includes the clients of the node's workers and edges. The memory and CPU figures cover only the
node's own machine.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from urllib.parse import quote

from msgspec.structs import asdict

from riverbus import limits
from riverbus.commands import split_name
from riverbus.core.local.state import machines_of, read_time_ms
from riverbus.core.model.counters import CLIENTS_MEMORY, Counters
from riverbus.core.model.glob import Glob
from riverbus.core.model.status import Status
from riverbus.core.sessions.registry import Registry
from riverbus.core.sessions.settings import POLICY
from riverbus.messages import Reply

REDIS_VERSION = "7.2.5"  # the bus behaves like this version; clients read it to know what they may send
_TTL_SAMPLE_KEYS = 256
_OF_STATUS = (
    "node nodes log_stalled bad_messages last_bad_message disk_full ready clock_ahead_ms time_ahead_ms erased_on_disk"
)

Fields = Mapping[str, object]


# --- INFO -------------------------------------------------------------------------------------------------------------


def _counters(registry: Registry) -> Counters:
    return registry.counters.since_reset(registry.backend.time(), registry.gateways.at_edges)


def _server(registry: Registry, _: Status) -> Fields:
    """Returns INFO's section Server.

    Only the world knows the version, the process and the port. It gives them as settings of CONFIG GET.
    """
    config = registry.backend.access().config()
    uptime_s = registry.uptime_s
    return {
        "redis_version": REDIS_VERSION,
        "riverbus_version": config.get("riverbus-version", ""),
        "redis_mode": "standalone",
        "os": config.get("process-os", ""),
        "arch_bits": 64,
        "process_id": config.get("process-id", "0"),
        "run_id": config.get("process-run-id", ""),
        "tcp_port": config.get("port", "0"),
        "server_time_usec": registry.backend.wall_ms() * 1000,
        "uptime_in_seconds": uptime_s,
        "uptime_in_days": uptime_s // 86_400,
    }


def _clients(registry: Registry, status: Status) -> Fields:
    """Returns INFO's section Clients."""
    blocked, blocking_keys = registry.gateways.blocking
    return {
        "connected_clients": status.sessions.connected,
        "cluster_connections": 0,
        "maxclients": registry.backend.access().config().get("maxclients", limits.SESSIONS_MAX),
        "blocked_clients": sum(each.blocked_read is not None for each in registry.by_id.values()) + blocked,
        "tracking_clients": sum(each.tracking is not None for each in registry.by_id.values()),
        "pubsub_clients": sum(each.is_subscriber for each in registry.by_id.values()) + registry.gateways.subscribers,
        "total_blocking_keys": registry.blocked.keys() + blocking_keys,
        "total_blocking_keys_on_nokey": registry.blocked.group_keys(),
    }


def _memory(registry: Registry, status: Status) -> Fields:
    """Returns INFO's section Memory: what the shards hold and may hold, and the memory of the processes.

    `used_memory` counts only data, as `maxmemory` does. So none of it is overhead, and an empty node uses none.
    """
    used, maximum = status.data.memory_bytes, status.data.memory_bytes_max
    config, resident = registry.backend.access().config(), _resident(registry, status)
    peak = max(used, resident, int(config.get("process-memory-peak", 0)) + status.gateways.workers_peak_bytes)
    of_system = int(config.get("process-memory-limit", 0))
    return {
        "used_memory": used,
        "used_memory_human": _human(used),
        "used_memory_rss": resident,
        "used_memory_rss_human": _human(resident),
        "used_memory_peak": peak,
        "used_memory_peak_human": _human(peak),
        "used_memory_peak_perc": f"{used / max(peak, 1):.2%}",
        "used_memory_overhead": 0,
        "used_memory_startup": 0,
        "used_memory_dataset": used,
        "total_system_memory": of_system,
        "total_system_memory_human": _human(of_system),
        "stored_bytes": status.history.stored_bytes,
        "stored_bytes_max": status.history.stored_bytes_max,
        "mem_fragmentation_bytes": resident - used,
        "mem_fragmentation_ratio": f"{resident / max(used, 1):.2f}",
        "maxmemory": maximum,
        "maxmemory_human": _human(maximum),
        "maxmemory_policy": status.cache.policy,
        "eviction_policy": registry.settings.eviction.policy,
        "eviction_databases": " ".join(map(str, registry.settings.eviction.databases)),
        "eviction_patterns": " ".join(quote(pattern, safe="*") for pattern in registry.settings.eviction.patterns),
        "mem_clients_normal": status.sessions.memory_bytes,
    }


def _resident(registry: Registry, status: Status) -> int:
    own = int(registry.backend.access().config().get("process-memory", status.data.memory_bytes))
    return own + status.gateways.workers_memory_bytes


def memory_stats(registry: Registry) -> Reply:
    """Returns the reply to MEMORY STATS, with those of Redis' fields that apply here."""
    status = registry.backend.status()
    used = status.data.memory_bytes
    return {
        "total.allocated": used,
        "clients.normal": status.all_sessions.memory_bytes,
        "keys.count": sum(keys for keys, _ in status.data.keys.values()),
        "dataset.bytes": used,
        "allocator.resident": _resident(registry, status),
    }


def _human(size: int) -> str:
    """Formats a size as Redis writes it, such as 1.50M."""
    value = float(size)
    for unit in "BKMG":
        if value < 1024 or unit == "G":
            break
        value /= 1024
    return f"{size}B" if unit == "B" else f"{value:.2f}{unit}"


def _persistence(registry: Registry, _: Status) -> Fields:
    """Returns INFO's section Persistence. Nothing waits for a save, because the log saves each write as it comes."""
    return {
        "loading": 0,
        "async_loading": 0,
        "rdb_changes_since_last_save": 0,
        "rdb_bgsave_in_progress": 0,
        "rdb_last_save_time": registry.backend.wall_ms() // 1000,
        "aof_enabled": 1,
    }


def _stats(registry: Registry, status: Status) -> Fields:
    """Returns INFO's section Stats."""
    counters, sizes = _counters(registry), status.sessions.subscriptions
    return {
        "total_connections_received": counters.connections_opened,
        "total_commands_processed": sum(counters.commands.values()),
        "instantaneous_ops_per_sec": round(counters.commands_per_second),
        "total_net_input_bytes": counters.bytes_read,
        "total_net_output_bytes": counters.bytes_written,
        "rejected_connections": status.sessions.rejected,
        "expired_keys": counters.expired_keys,
        "evicted_keys": counters.evicted_keys,
        "evicted_clients": status.sessions.dropped[CLIENTS_MEMORY],
        "keyspace_hits": counters.keyspace_hits,
        "keyspace_misses": counters.keyspace_misses,
        "pubsub_channels": sizes["channel"],
        "pubsub_patterns": sizes["pattern"],
        "pubsubshard_channels": sizes["shard"],
        "total_error_replies": counters.error_replies,
    }


def _cpu(registry: Registry, status: Status) -> Fields:
    config, gateways = registry.backend.access().config(), status.gateways
    workers = {"sys": gateways.workers_system_s, "user": gateways.workers_user_s}
    return {f"used_cpu_{part}": f"{float(config.get(f'process-cpu-{part}', 0)) + s:.6f}" for part, s in workers.items()}


def _keyspace(registry: Registry, status: Status) -> Fields:
    """Returns INFO's section Keyspace. As in Redis, `avg_ttl` is of a sample."""
    ttls_ms: dict[int, list[int]] = {}
    machines = machines_of(registry)
    for shard, machine in enumerate(machines):
        now_ms = read_time_ms(registry, shard)
        for key in machine.keyspace.sample_expiring(1 + _TTL_SAMPLE_KEYS // len(machines)):
            database, _ = split_name(key.name)
            ttls_ms.setdefault(database, []).append(max(0, key.expire_ms - now_ms))
    means = {database: sum(each) // len(each) for database, each in ttls_ms.items()}
    return {
        f"db{database}": f"keys={keys},expires={expiring},avg_ttl={means.get(database, 0)}"
        for database, (keys, expiring) in status.data.keys.items()
    }


def _riverbus(_: Registry, status: Status) -> Fields:
    """Returns INFO's section with the figures that only Riverbus has."""
    sessions = status.sessions
    plain = {name: value for name in _OF_STATUS.split() if (value := getattr(status, name)) is not None}
    return {
        "published_messages": sessions.published_messages,
        "delivered_messages": sessions.delivered_messages,
        "bus_subscriptions": sessions.subscriptions["bus"],
        "workers": status.gateways.workers,
        "edges": status.gateways.edges,
        **{f"dropped_{reason}": count for reason, count in sessions.dropped.items()},
        **{name: int(value) if isinstance(value, bool) else value for name, value in plain.items()},
    }


def _history(_: Registry, status: Status) -> Fields:
    fields = asdict(status.history) | {"damage": status.history.damage_count}
    return {f"history_{name}": value for name, value in fields.items()}


def _commandstats(registry: Registry, _: Status) -> Fields:
    """Returns INFO's section Commandstats: the calls, time and failures of each command.

    `usec` is the time until a command is answered, which for a write is that of the disks.
    """
    counters = _counters(registry)
    calls = counters.commands
    fields: dict[str, object] = {}
    for name in filter(None, dict.fromkeys((*calls, *counters.rejected))):
        count = calls.get(name, 0)
        usec = counters.latencies[name].usec if name in counters.latencies else 0
        fields[f"cmdstat_{name}"] = (
            f"calls={count},usec={usec:.0f},usec_per_call={usec / max(count, 1):.2f},"
            f"rejected_calls={counters.rejected.get(name, 0)},failed_calls={counters.failed.get(name, 0)}"
        )
    return fields


def _latencystats(registry: Registry, _: Status) -> Fields:
    return {
        f"latency_percentiles_usec_{name}": ",".join(f"p{part:g}={latency.percentile(part)}" for part in (50, 99, 99.9))
        for name, latency in _counters(registry).latencies.items()
        if name
    }


def latency_histogram(registry: Registry, names: tuple[bytes, ...]) -> Reply:
    """Returns the reply of LATENCY HISTOGRAM: for each command, how many calls took at most so many microseconds."""
    latencies = _counters(registry).latencies
    wanted = [name.decode("utf-8", "replace").lower() for name in names] or list(latencies)
    found: dict[Reply, Reply] = {}
    for name in wanted:
        if name and name in latencies:
            counts = latencies[name].counts
            sums = {(1 << bits) - 1: sum(counts[: bits + 1]) for bits, count in enumerate(counts) if count}
            found[name] = {"calls": sum(counts), "histogram_usec": sums}
    return found


def _errorstats(registry: Registry, _: Status) -> Fields:
    return {f"errorstat_{code}": f"count={count}" for code, count in _counters(registry).errors.items()}


def _replication(registry: Registry, _: Status) -> Fields:
    """Describes this node as a master, because every node accepts writes, unless it cannot deliver (see ROLE)."""
    role: Fields = {"role": "master"}
    if registry.listeners.are_unwanted:
        master = registry.backend.topology().advertised[0]
        role = {"role": "slave", "master_host": master.host, "master_port": master.port, "master_link_status": "down"}
    return {**role, "connected_slaves": 0, "master_failover_state": "no-failover", "master_repl_offset": 0}


_SECTIONS: dict[str, Callable[[Registry, Status], Fields] | Fields] = {
    "Server": _server,
    "Clients": _clients,
    "Memory": _memory,
    "Persistence": _persistence,
    "Stats": _stats,
    "Replication": _replication,
    "CPU": _cpu,
    "Errorstats": _errorstats,
    "Cluster": {"cluster_enabled": 0},
    "Keyspace": _keyspace,
    "History": _history,
    "Riverbus": _riverbus,
    "Commandstats": _commandstats,
    "Latencystats": _latencystats,
}
_NOT_DEFAULT = {b"commandstats", b"latencystats"}
_ALL = {b"all", b"everything"}


def is_wanted(title: str, wanted: tuple[bytes, ...]) -> bool:
    name = title.lower().encode()
    is_default = name not in _NOT_DEFAULT and (not wanted or b"default" in wanted)
    return is_default or name in wanted or not _ALL.isdisjoint(wanted)


def info_text(registry: Registry, wanted: tuple[bytes, ...], database: int) -> str:
    """Returns the text of INFO, with the sections in `wanted` (lower case), or else the default ones.

    `maxmemory_policy` is what holds for the client's `database`, because job queues and caches check it.
    """
    status = registry.backend.status()
    status.cache.policy = registry.settings.eviction.policy_in(database)
    status.sessions = status.all_sessions
    parts = []
    for title, section in _SECTIONS.items():
        if is_wanted(title, wanted):
            fields = section(registry, status) if callable(section) else section
            lines = [f"{key}:{value}" for key, value in fields.items()]
            parts.append("\r\n".join([f"# {title}", *lines, ""]))
    return "\r\n".join(parts)


# --- CONFIG GET -------------------------------------------------------------------------------------------------------

_REDIS_CONFIG = {
    "appendfsync": "always",
    "appendonly": "yes",
    "bind": "",
    "cluster-enabled": "no",
    "databases": str(limits.DATABASES),
    "maxclients": str(limits.SESSIONS_MAX),
    "proto-max-bulk-len": str(limits.VALUE_BYTES_MAX),
    "save": "",
    "timeout": "0",
}  # clients and tools ask any Redis for these; the node's own settings are added and override them
_INFO_ONLY = ("process-memory-limit", "process-os", "process-run-id")


def settings_of(registry: Registry, database: int) -> dict[str, str]:
    """Returns all settings that CONFIG GET shows to a client of this database, by name."""
    own = {name: value for name, value in registry.backend.access().config().items() if name not in _INFO_ONLY}
    own["maxmemory"] = str(sum(rules.shard_bytes_max for rules in registry.backend.view.rules))
    return {**_REDIS_CONFIG, **own, **registry.settings.shown, POLICY: registry.settings.eviction.policy_in(database)}


def config_matching(settings: Mapping[str, str], patterns: tuple[bytes, ...]) -> dict[bytes, bytes]:
    """Returns the settings whose name matches one of the globs, letter case ignored."""
    globs = [Glob(pattern.lower()) for pattern in patterns]
    names = [name for name in settings if any(glob.matches(name.lower().encode()) for glob in globs)]
    return {name.encode(): settings[name].encode() for name in names}

"""What a client may ask of the node that it is connected to."""

from __future__ import annotations

from typing import NamedTuple

from riverbus.commands.bounds import Name
from riverbus.commands.facts import EXISTS, Order, command
from riverbus.features import DATABASES_AND_SCRIPTS


@command("time", Order.ALONE)
class Time(NamedTuple): ...


@command("lastsave")
class LastSave(NamedTuple): ...


@command("info", Order.READ, cost_us=500)
class Info(NamedTuple):
    sections: tuple[bytes, ...]  # lower case


@command("config|get", Order.READ, cost_us=500)
class ConfigGet(NamedTuple):
    patterns: tuple[bytes, ...]


@command("config|set", Order.ALONE)
class ConfigSet(NamedTuple):
    settings: tuple[tuple[bytes, bytes], ...]


@command("", log=102, level=DATABASES_AND_SCRIPTS, is_followed=True)
class SettingsChange(NamedTuple):
    """CONFIG SET, for all nodes, on shard 0. A node ignores a setting that it does not know. Reply: Status OK."""

    settings: tuple[tuple[Name, Name], ...]


@command("config|resetstat", Order.ALONE)
class ConfigResetStat(NamedTuple): ...


@command("slowlog|get", Order.READ, cost_us=500)
class SlowlogGet(NamedTuple):
    """SLOWLOG GET: lists the newest slow commands. A `limit` of -1 means all."""

    limit: int = 10


@command("slowlog|len", Order.READ)
class SlowlogLen(NamedTuple): ...


@command("slowlog|reset", Order.READ)
class SlowlogReset(NamedTuple): ...


@command("latency|histogram")
class LatencyHistogram(NamedTuple):
    """Asks for the latencies of the commands with these names, or of all."""

    names: tuple[bytes, ...]


@command("memory|usage", Order.READ, keys=EXISTS)
class MemoryUsage(NamedTuple):
    """MEMORY USAGE: asks how many bytes a key takes. The reply is null for a missing key."""

    key: bytes


@command("memory|stats", Order.READ, cost_us=500)
class MemoryStats(NamedTuple): ...


@command("monitor", Order.ALONE)
class Monitor(NamedTuple): ...


@command("wait", Order.READ)
class Wait(NamedTuple):
    """WAIT: blocks until so many other nodes have the connection's writes. A `timeout_ms` of 0 means for ever."""

    replicas: int
    timeout_ms: int


@command("client|pause")
class ClientPause(NamedTuple):
    ms: int
    writes_only: bool


@command("client|unpause")
class ClientUnpause(NamedTuple): ...


@command("client|unblock", Order.ALONE)
class ClientUnblock(NamedTuple):
    id: int
    with_error: bool

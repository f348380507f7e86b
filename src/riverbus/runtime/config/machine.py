"""Asks the machine for its memory and cores, and works out which budgets and workers fit into these."""

from __future__ import annotations

import os

from riverbus import limits
from riverbus.core.model.rules import Capacity
from riverbus.limits import MIB
from riverbus.runtime.config.sections import WORKERS_MAX, Config
from riverbus.runtime.config.units import format_bytes
from riverbus.system import memory_limit, usable_cores

_PROCESS_BYTES = 128 * MIB  # the interpreter with its modules, and the log's cache
_COPIES = 2  # a snapshot holds on to what is dropped while it is written, and a received one is loaded beside the state
_RETAINED_PART_MIN = 16  # even the smallest machine gives this part of its memory to data
_CACHE_PART = 16  # the default cache takes at most this part of the memory
_REQUEST_PART = 26  # of what the processes leave. A node holds a request seven times, which makes about a quarter
_GATEWAY_REQUEST_PART = 12  # a gateway has no log, and makes fewer copies
_ORDINARY_BYTES = 3584 * MIB  # with so much, requests have their full size. A machine of 4 GiB reports less than 4
_CORES_FOR_WORKERS_MIN = 4  # with fewer, a single worker would only add a hop
_CORES_OF_NODE = 2  # its event loop, and its threads for Raft and the disk
_WORKER_BYTES = 64 * MIB  # its interpreter with its modules
_WORKERS_PART = 8  # "auto" spends at most this part of the memory on them
_WITH_WORKERS_BYTES_MIN = 768 * MIB  # workers copy large replies again


def workers_of(config: Config) -> int:
    """Returns the number of workers, `node.workers`.

    For "auto", it is the number of cores that the node leaves free, if the memory allows so many.
    """
    if config.node.workers != "auto":
        return config.node.workers
    cores = usable_cores()
    if cores < _CORES_FOR_WORKERS_MIN:
        return 0
    fitting = min(cores - _CORES_OF_NODE, memory_of(config) // _WORKERS_PART // _WORKER_BYTES, WORKERS_MAX)
    return fitting if fitting > 1 else 0


def _processes_bytes(config: Config) -> int:
    return _PROCESS_BYTES + workers_of(config) * _WORKER_BYTES


def client_memory_of(config: Config) -> int:
    """Returns `limits.client_memory`, or for 0 a quarter of the memory, up to CLIENT_MEMORY_BYTES_DEFAULT."""
    if config.limits.client_memory:
        return config.limits.client_memory
    return max(limits.CLIENT_MEMORY_BYTES_MIN, min(limits.CLIENT_MEMORY_BYTES_DEFAULT, memory_of(config) // 4))


def cache_of(config: Config) -> int:
    """Returns `limits.cache`, or for 0 a part of the memory, up to CACHE_BYTES_DEFAULT."""
    return config.limits.cache or min(limits.CACHE_BYTES_DEFAULT, memory_of(config) // _CACHE_PART)


def request_bytes_of(config: Config, has_log: bool = True) -> int:
    """The size of the largest request that this process has memory for (core/model/request_budget.py)."""
    memory = memory_of(config)
    if memory >= _ORDINARY_BYTES:
        return limits.REQUEST_BYTES_MAX
    part = _REQUEST_PART if has_log else _GATEWAY_REQUEST_PART
    fitting = (memory - _processes_bytes(config)) // part // MIB * MIB
    return max(limits.REQUEST_BYTES_MIN, min(fitting, limits.REQUEST_BYTES_MAX))


def capacity_of(config: Config) -> Capacity:
    """How much this node can retain beside its other budgets."""
    memory = memory_of(config)
    left = memory - _processes_bytes(config) - config.journal.size - client_memory_of(config) - cache_of(config)
    fitting = max(left // _COPIES // MIB * MIB, memory // _RETAINED_PART_MIN)
    return Capacity(min(fitting, limits.NODE_RETAINED_BYTES_DEFAULT), not config.limits.retained)


def retained_of(config: Config) -> int:
    """Returns `limits.retained`, or for 0 as many bytes as fit this node. Another voter may have less."""
    return config.limits.retained or capacity_of(config).retained


def memory_warnings(config: Config) -> dict[str, str]:
    """A warning, by subject, if the settings need more memory than there is."""
    memory, retained = memory_of(config), retained_of(config)
    is_least = retained <= memory // _RETAINED_PART_MIN  # on the smallest machines, even the defaults need some luck
    needed = _processes_bytes(config) + _COPIES * retained + config.journal.size + cache_of(config)
    needed += config.limits.client_memory if is_least else client_memory_of(config)
    if workers_of(config):
        needed = max(needed, _WITH_WORKERS_BYTES_MIN)
    if needed <= memory:
        return {}
    sizes = {
        "limits.retained": retained,
        "limits.client_memory": config.limits.client_memory,
        "limits.cache": config.limits.cache,
        "journal.size": config.journal.size,
    }
    named = [f"{name} ({format_bytes(size)})" for name, size in sizes.items() if size]
    named += [f"node.workers ({workers})"] if (workers := workers_of(config)) else []
    return {
        "memory settings": f"the settings do not fit the memory: this node may need {needed // MIB} MiB, and is "
        f"killed above {memory // MIB} MiB; give the node more memory, or lower {' or '.join(named)}. "
        "A limits.retained below the stored size deletes history"
    }


def memory_of(config: Config) -> int:
    """Returns the bytes of memory that this process may use: what is available, or `limits.memory` if that is less."""
    available = memory_bytes()
    return min(available, config.limits.memory or available)


def memory_bytes() -> int:
    """The machine's memory, or the limit of this process' control group."""
    size = os.sysconf("SC_PAGE_SIZE") * os.sysconf("SC_PHYS_PAGES")
    return min(size, memory_limit() or size)

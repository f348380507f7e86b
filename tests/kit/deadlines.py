"""Deadlines that last longer on a busy machine.

A deadline only ends the wait for something that must happen. It says nothing about speed: the benchmarks do that.
As a plugin, this also stretches pytest's timeouts. Other plugins may import it first, hence PYTEST_DONT_REWRITE.
"""

import asyncio
import os
from pathlib import Path
from typing import Any

import pytest

from tests.kit import virtual_time

SLOWNESS_MAX = 8.0  # so a test that hangs still ends
LOAD_FILE = Path("/proc/loadavg")


def deadline(seconds: float) -> float:
    """Stretches the seconds that suffice on an idle machine by the factor by which this one is slow now."""
    return seconds * slowness()


def within(seconds: float) -> asyncio.Timeout:
    """Limits a block as asyncio.timeout does, by a stretched deadline. Virtual time is the same on every machine."""
    is_virtual = isinstance(asyncio.get_running_loop(), virtual_time.Loop)
    return asyncio.timeout(seconds if is_virtual else deadline(seconds))


@pytest.hookimpl(tryfirst=True)
def pytest_timeout_set_timer(item: pytest.Item, settings: Any) -> bool:
    stretched = settings._replace(timeout=deadline(settings.timeout))
    timeouts = item.config.pluginmanager.get_plugin("timeout")
    return timeouts.pytest_timeout_set_timer(item, stretched)


@pytest.hookimpl(tryfirst=True)
def pytest_runtest_setup() -> None:
    """Passes the factor on to the programs that a test starts, which have deadlines of their own."""
    os.environ["TEST_SLOWNESS"] = str(slowness())


def slowness() -> float:
    """Estimates how many times longer work takes now than on an idle machine, as the tasks that share a core."""
    last_minute = os.getloadavg()[0]
    tasks = max(last_minute, _runnable_tasks())
    return min(SLOWNESS_MAX, max(1.0, tasks / _cores()))


def _runnable_tasks() -> int:
    """Counts the tasks that want a core at this moment, which the load average shows late. Only Linux tells."""
    try:
        fields = LOAD_FILE.read_text().split()
    except OSError:
        return 0
    runnable, _, _ = fields[3].partition("/")
    return int(runnable)


def _cores() -> int:
    if hasattr(os, "sched_getaffinity"):
        return len(os.sched_getaffinity(0))
    return os.cpu_count() or 1

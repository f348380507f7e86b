"""A node for test_doctor.py: `python -m tests.faults.troubled_node well|ill serve ...`.

Its minute has three seconds. An ill node also has the troubles that a test can't cause from outside: another release, a
slow Python, a kernel that reports steal, a disk that fills up and replicas with other hashes. SIGUSR1 holds its event
loop.
"""

from __future__ import annotations

import signal
import sys
import sysconfig
import time
from types import SimpleNamespace

from xxhash import xxh3_128_digest

import riverbus
from riverbus import limits, system
from riverbus.cli.main import main
from riverbus.core.delivery import traffic
from riverbus.core.state import machine as state
from riverbus.runtime.admin import machine, periodic_checks

MINUTE_S = 3
STARTED = time.monotonic()


def hold_the_loop(*_: object) -> None:
    until = time.thread_time() + 0.3
    while time.thread_time() < until:
        pass


def ticks_with_steal() -> tuple[int, int, int]:
    ticks = int(100 * time.monotonic())
    return ticks, 0, ticks // 3


def filling_disk(_):
    return SimpleNamespace(free=int(2**30 * (20 - time.monotonic() + STARTED)))


if __name__ == "__main__":
    vars(machine).update(_MINUTE_S=MINUTE_S, _TICKS_EVERY=1, _DISK_EVERY_S=0.0, _DISK_SAMPLES_MIN=MINUTE_S)
    vars(traffic).update(PERIOD_S=1.0)
    vars(periodic_checks).update(EVERY_S=0.0)
    vars(limits).update(HASH_EVERY=8)
    if sys.argv.pop(1) == "ill":
        vars(riverbus).update(__version__="99.0")
        vars(sys).update(version=sys.version.replace("| packaged by conda-forge | ", ""))
        sysconfig.get_config_vars()["CONFIG_ARGS"] = "'--prefix=/opt/python'"
        vars(system).update(processor_ticks=ticks_with_steal)
        vars(machine).update(shutil=SimpleNamespace(disk_usage=filling_disk))
        vars(state).update(xxh3_128_digest=lambda data: xxh3_128_digest(data, seed=1))
        signal.signal(signal.SIGUSR1, hold_the_loop)
    main()

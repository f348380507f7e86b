"""Loaded by a node at its start: SIGUSR1 starts cProfile on the main thread, and SIGUSR2 saves the profile.

It costs nothing until then, and imports nothing of Riverbus, so it works in any checkout. See benchmarks/costs.py.
"""

import cProfile
import os
import signal
from pathlib import Path

_profile = cProfile.Profile(builtins=False)


def _file(suffix: str) -> Path:
    return Path(os.environ["BENCHMARK_PROFILES"]) / f"{os.getpid()}.{suffix}"


def _start(*_: object) -> None:
    _file("started").touch()
    _profile.enable(builtins=False)


def _save(*_: object) -> None:
    _profile.dump_stats(_file("started"))
    _file("started").rename(_file("prof"))


signal.signal(signal.SIGUSR1, _start)
signal.signal(signal.SIGUSR2, _save)

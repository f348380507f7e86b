"""What this process uses of its machine. A gateway reports it to its home."""

from __future__ import annotations

import resource

from riverbus import system
from riverbus.core.model.status import Usage


def usage() -> Usage:
    used = resource.getrusage(resource.RUSAGE_SELF)
    files_max = resource.getrlimit(resource.RLIMIT_NOFILE)[0]
    return Usage(system.resident_bytes(), used.ru_utime, used.ru_stime, system.open_files(), files_max)

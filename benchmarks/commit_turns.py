"""Runs `riverbus`, and counts its turns by what they do: python -m benchmarks.commit_turns DIRECTORY ARGUMENT ...

A turn's time is what the loop's thread has computed since the turn before ended. On SIGUSR1 the node writes its counts
to a file that is named after its process id, and begins to count anew.
"""

from __future__ import annotations

import os
import signal
import sys
import time
from pathlib import Path
from typing import NamedTuple
from unittest.mock import patch

import msgspec

from riverbus.cli import run
from riverbus.runtime.driver import Driver

APPLIES = "applies an entry"
LOGS = "gives an entry to the log"
SYNCED = "learns that the disk has it"
OTHER = "takes or forwards writes, and all else"
KINDS = (OTHER, LOGS, SYNCED, APPLIES)


class Counts(msgspec.Struct):
    turns: dict[str, int]
    seconds: dict[str, float]
    entries: int = 0

    @classmethod
    def empty(cls) -> Counts:
        return cls(dict.fromkeys(KINDS, 0), dict.fromkeys(KINDS, 0.0))


class Progress(NamedTuple):
    applied: int = 0
    flushed: int = 0
    completed: int = 0
    seconds: float = 0.0


def kind_of(before: Progress, after: Progress) -> str:
    """Names a turn after the most expensive thing that it has done."""
    if after.applied != before.applied:
        return APPLIES
    if after.flushed != before.flushed:
        return LOGS
    return SYNCED if after.completed != before.completed else OTHER


def main() -> None:
    path = Path(sys.argv.pop(1)) / str(os.getpid())
    end_turn = Driver._end_turn
    counts = Counts.empty()
    before = Progress()

    def counted(driver: Driver) -> None:
        nonlocal before
        end_turn(driver)
        if (engine := driver.engine) is None:
            return
        after = Progress(
            engine.host.applied_entries, engine.batches.flushed, engine.batches.completed, time.thread_time()
        )
        kind = kind_of(before, after)
        counts.turns[kind] += 1
        counts.seconds[kind] += after.seconds - before.seconds
        counts.entries += after.applied - before.applied
        before = after

    def report(*_: object) -> None:
        nonlocal counts
        unfinished = path.with_suffix(".new")
        unfinished.write_bytes(msgspec.json.encode(counts))
        unfinished.rename(path)
        counts = Counts.empty()

    signal.signal(signal.SIGUSR1, report)
    with patch.object(Driver, "_end_turn", counted):
        run()


if __name__ == "__main__":
    main()

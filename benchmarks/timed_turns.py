"""Runs `riverbus`, and records its turns: python -m benchmarks.timed_turns FILE ARGUMENT ...

A turn's time is what the loop's thread has computed since the turn before ended. So it includes the collector and all
work between turns, but no wait for a processor. FILE gets a line for each long turn: the command, and milliseconds.

The loop also goes round without a turn, as when it sends a backup. A timer ends those rounds, or they would add up.
"""

from __future__ import annotations

import asyncio
import sys
import time
from pathlib import Path
from unittest.mock import patch

from riverbus.cli import run
from riverbus.runtime.process import TurnDriver
from riverbus.runtime.stalls import StallWatch

RECORDED_FROM_MS = 2
IDLE_CHECK_S = 0.002


def main() -> None:
    path = Path(sys.argv.pop(1))
    end_turn, begin = TurnDriver._end_turn, StallWatch.begin
    ended = float("inf")
    is_serving = False
    idle_check: asyncio.TimerHandle | None = None

    def on_serving(watch: StallWatch) -> None:
        nonlocal is_serving, ended
        begin(watch)
        is_serving, ended = True, time.thread_time()

    def timed(process: TurnDriver) -> None:
        end_turn(process)
        record(process)

    def record_if_idle(process: TurnDriver) -> None:
        if not process.turn._is_scheduled:
            record(process)

    def record(process: TurnDriver) -> None:
        nonlocal ended, idle_check
        if idle_check is not None:
            idle_check.cancel()
        idle_check = process.loop.call_later(IDLE_CHECK_S, record_if_idle, process)
        began, ended = ended, time.thread_time()
        took_ms = 1000 * (ended - began)
        if is_serving and took_ms >= RECORDED_FROM_MS:
            file.write(f"{sys.argv[1]} {took_ms:.1f}\n")

    with (
        path.open("a", buffering=1) as file,
        patch.object(TurnDriver, "_end_turn", timed),
        patch.object(StallWatch, "begin", on_serving),
    ):
        run()


if __name__ == "__main__":
    main()

"""The watch names what holds the event loop, and is silent when the process merely did not run."""

from __future__ import annotations

import asyncio
import os
import select
import signal
import subprocess
import sys
import threading
import time
from collections.abc import Callable

import pytest
from structlog.testing import capture_logs

from riverbus.runtime.stalls import StallWatch, was_held
from tests.kit.deadlines import deadline, within
from tests.kit.waiting import keep_up, pace

LONG = [f"{number * 7919 % 1_000_003}" for number in range(500_000)]


def compute() -> None:
    until = time.thread_time() + 0.12
    while time.thread_time() < until:
        pass


def sort() -> None:
    """One call into C: no other thread can run Python meanwhile."""
    sorted(LONG)


def block() -> None:
    select.select([], [], [], 0.3)


@pytest.mark.parametrize("hold", [compute, sort, block])
@pytest.mark.uvloop
@pytest.mark.full
async def test_what_holds_the_loop_is_logged_once_with_its_stack(hold: Callable[[], None]) -> None:
    """On a crowded machine the thread may come too late to see the stack. Then it sees the next one."""
    with capture_logs() as logged:
        watch = StallWatch(asyncio.get_running_loop())
        try:
            hold()  # before the beginning nobody waits
            watch.begin()
            async with within(60):
                while sum(bool(stall.stack) for stall in watch.recent) < 2:
                    await pace(0.05)
                    hold()
            await keep_up("an idle loop", 0.05)
        finally:
            watch.stop()
    seen = [stall for stall in watch.recent if stall.stack]
    assert watch.count >= len(seen) >= 2
    assert all(any(frame.endswith(f" {hold.__name__}") for frame in stall.stack) for stall in seen), seen
    lines = [line for line in logged if line["event"] == "the event loop was blocked: all clients had to wait"]
    assert sum(bool(line["calls"]) for line in lines) == 1
    assert all(line["ms"] >= 50 for line in lines)


PROGRAM = """
import asyncio, sys, uvloop
from riverbus.runtime.stalls import StallWatch

async def main():
    loop = asyncio.get_running_loop()
    watch = StallWatch(loop)
    watch.begin()
    print("ready", flush=True)
    await loop.run_in_executor(None, sys.stdin.readline)
    await asyncio.sleep(0.1)
    print(watch.count, watch.take_worst_s(), flush=True)
    watch.stop()

uvloop.run(main())
"""


def watched(disturb: Callable[[int], None]) -> tuple[int, float]:
    """How often a process that has nothing to do was held, and by how much it was late at worst."""
    with subprocess.Popen([sys.executable, "-c", PROGRAM], stdin=subprocess.PIPE, stdout=subprocess.PIPE) as process:
        assert process.stdin is not None
        assert process.stdout is not None
        assert process.stdout.readline() == b"ready\n"
        disturb(process.pid)
        process.stdin.write(b"\n")
        process.stdin.flush()
        count, worst = process.stdout.readline().split()
    return int(count), float(worst)


def wait(seconds: float) -> None:
    """Time itself is what these tests are about."""
    threading.Event().wait(seconds)


@pytest.mark.full
def test_a_stopped_process_was_not_held() -> None:
    def stop(pid: int) -> None:
        for _ in range(3):
            os.kill(pid, signal.SIGSTOP)
            wait(0.2)
            os.kill(pid, signal.SIGCONT)
            wait(0.1)

    count, worst = watched(stop)
    assert worst > 0.1
    assert count == 0


@pytest.mark.full
def test_a_process_without_a_processor_was_not_held() -> None:
    """It shares a processor with others that go first."""

    def starve(pid: int) -> None:
        processor = {min(os.sched_getaffinity(0))}
        for thread in map(int, os.listdir(f"/proc/{pid}/task")):
            os.sched_setaffinity(thread, processor)
            os.sched_setscheduler(thread, os.SCHED_IDLE, os.sched_param(0))
        busy = [sys.executable, "-c", "import time\nwhile time.thread_time() < 0.8: pass"]
        rivals = [subprocess.Popen(busy, preexec_fn=lambda: os.sched_setaffinity(0, processor)) for _ in range(2)]
        for rival in rivals:
            rival.wait(deadline(60))

    count, worst = watched(starve)
    assert worst > 0.05
    assert count == 0


@pytest.mark.parametrize(
    ("late", "ran", "waited", "asleep", "is_held"),
    [
        (0.1, 0.12, 0, 0, True),  # it computes
        (0.5, 0.12, 0.4, 0, True),  # ... on a machine that has other work, too
        (0.1, 0.0, 0, 0.075, True),  # it blocks
        (0.04, 0.06, 0, 0, False),  # not long enough
        (5.0, 0.01, 0, 0.025, False),  # stopped: the thread that looks was stopped, too
        (0.1, 0.03, 0.08, 0.075, False),  # it waits for a processor
        (0.1, 0.03, 0, 0, False),  # the machine had no processor (steal)
    ],
)
def test_only_work_and_blocking_calls_hold_a_loop(
    late: float, ran: float, waited: float, asleep: float, is_held: bool
) -> None:
    assert was_held(late, ran, waited, asleep) is is_held

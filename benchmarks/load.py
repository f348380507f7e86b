"""The load generators' face: native/load.c, groups.c, pages.c, traffic.c and callers.c, compiled at first use.

They are C because they share two cores with the servers: load.c takes a fifth to two thirds of one where redis-server
takes all of another. It leaves servers to peers.py and the meaning of its figures to the benchmarks.
"""

from __future__ import annotations

import json
import os
import subprocess
import time
from collections.abc import Iterator
from contextlib import AbstractContextManager, contextmanager, suppress
from dataclasses import dataclass
from functools import partial
from typing import Any

from benchmarks.harness import STOP_SECONDS_MAX, BenchmarkError, Budget, busy_seconds, compiled

MARGIN_SECONDS = 60.0  # connecting, draining and sorting the samples, on a busy machine

Option = str | int | float | list[int]


@dataclass(frozen=True, slots=True)
class Times:
    """Percentiles and the mean, in milliseconds."""

    count: int
    p50: float
    p99: float
    p999: float
    max: float
    mean: float


@dataclass(frozen=True, slots=True)
class Outcome:
    """Counts between warm-up and end, except those of what never came."""

    seconds: float
    acked: int
    delivered: int
    unacked: int
    undelivered: int
    cores: float  # that the whole machine used during the whole run, without the load generator
    process_seconds: list[float]  # the CPU time of each of the option `processes`
    ack_times: Times | None
    deliver_times: Times | None
    ping_times: Times | None

    @property
    def acked_rate(self) -> float:
        return self.acked / self.seconds

    @property
    def delivered_rate(self) -> float:
        return self.delivered / self.seconds

    def must_be_complete(self) -> Outcome:
        if self.unacked or self.undelivered:
            raise BenchmarkError(f"{self.unacked} publishes never answered, {self.undelivered} deliveries never made")
        return self


def generate(budget: Budget, **options: Option) -> Outcome:
    """Run native/load.c; `options` are its own. Raises BenchmarkError if the run is void."""
    compiled("load")
    began, busy = time.monotonic(), busy_seconds()
    result = _run("load", budget, options)
    return Outcome(
        seconds=result["seconds"],
        acked=result["acked"],
        delivered=result["delivered"],
        unacked=result["unacked"],
        undelivered=result["undelivered"],
        cores=(busy_seconds() - busy - result["cpu_seconds"]) / (time.monotonic() - began),
        process_seconds=result["process_seconds"],
        ack_times=times_of(result, "ack_us"),
        deliver_times=times_of(result, "deliver_us"),
        ping_times=times_of(result, "ping_us"),
    )


def consume(budget: Budget, **options: Option) -> float:
    """Run native/groups.c: how many entries a second a group took and acknowledged. Raises BenchmarkError if void."""
    result = _run("groups", budget, options)
    return float(result["acked"] / result["seconds"])


class Interactive:
    """A generator that takes commands, which its source describes. A command is done between `begin` and `end`."""

    def __init__(self, process: subprocess.Popen[str]) -> None:
        self._process = process
        self.pid = process.pid

    def begin(self, *command: Option) -> None:
        assert self._process.stdin is not None
        with suppress(BrokenPipeError):  # it has failed, and `end` says why
            os.write(self._process.stdin.fileno(), " ".join(map(_text, command)).encode() + b"\n")

    def end(self) -> dict[str, Any]:
        """The command's result; times by `times_of`. Raises BenchmarkError if the run is void."""
        assert self._process.stdout is not None
        answer = self._process.stdout.readline()
        if not answer.endswith("}\n"):
            assert self._process.stderr is not None
            raise BenchmarkError(f"load generator: {self._process.stderr.read().strip()[:300]}")
        result: dict[str, Any] = json.loads(answer)
        return result

    def do(self, *command: Option) -> dict[str, Any]:
        self.begin(*command)
        return self.end()


def interactive(program: str, **options: Option) -> AbstractContextManager[Interactive]:
    """native/PROGRAM.c with these options, for the length of a `with`."""
    return talking_to(command_of(program, **options))


@contextmanager
def talking_to(command: list[str]) -> Iterator[Interactive]:
    with subprocess.Popen(
        command, text=True, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=subprocess.PIPE
    ) as process:
        try:
            yield Interactive(process)
        finally:
            process.kill()
            process.wait(STOP_SECONDS_MAX)


pages = partial(interactive, "pages")  # WebSocket clients, a backend and a Redis client


def command_of(program: str, **options: Option) -> list[str]:
    """Returns the command that runs native/PROGRAM.c with these options."""
    return [str(compiled(program))] + [f"{key}={_text(value)}" for key, value in options.items()]


def _run(program: str, budget: Budget, options: dict[str, Option]) -> dict[str, Any]:
    options = {"warmup": budget.warmup_seconds, "seconds": budget.seconds} | options
    arguments = command_of(program, **options)
    patience = float(str(options["warmup"])) + float(str(options["seconds"])) + MARGIN_SECONDS
    try:
        done = subprocess.run(arguments, capture_output=True, text=True, timeout=patience, check=False)
    except subprocess.TimeoutExpired:
        raise BenchmarkError(f"the load generator did not end within {patience:.0f} s") from None
    if done.returncode != 0:
        raise BenchmarkError(f"load generator: {done.stderr.strip()[:300] or f'code {done.returncode}'}")
    result: dict[str, Any] = json.loads(done.stdout)
    return result


def _text(value: Option) -> str:
    return ",".join(map(str, value)) if isinstance(value, list) else str(value)


def times_of(result: dict[str, Any], key: str) -> Times | None:
    """None if there are none."""
    if key not in result:
        return None
    values = result[key]
    return Times(values["count"], *(values[name] / 1000 for name in ("p50", "p99", "p999", "max", "mean")))

"""`python -m benchmarks.run [--quick] [--merge] [--out DIR] [NAME ...]`, which is what `make bench` calls.

Runs the named benchmarks, or all, and prints one table. A run of all replaces the results in docs/benchmarks/, the
README's table, and the model in connections.md. One of some amends them, at their commit and machine only.
With `--merge` it does so at any, and the results say where each benchmark was measured.
A quick run only shows that all works: its figures are noise, it writes only where told, and it fails on errors only.
Exit code 1: a row has an error or, in a full run, is below its floor.
"""

from __future__ import annotations

import argparse
import importlib
import signal
import sys
import time
from pathlib import Path

from rich.console import Console

from benchmarks import guards, model, report
from benchmarks.harness import FULL, QUICK, BenchmarkError, Budget, Row, described
from benchmarks.report import RESULTS

MODULES = {"memory": "retained"}  # benchmarks/memory.py is a program of its own


def measure(name: str, budget: Budget) -> list[Row]:
    """A sample that fails spoils only its own rows. If anything else does, one row has the error."""
    try:
        rows: list[Row] = importlib.import_module(f"benchmarks.{MODULES.get(name, name)}").measure(budget)
    except Exception as error:  # noqa: BLE001 - the other benchmarks go on
        return [Row(name, report.TITLES[name], "", error=described(error))]
    return [guards.guarded(row) for row in rows]


def record(rows: list[Row], directory: Path, on: dict[str, str], is_whole: bool, merges: bool) -> str:
    """Returns what was written."""
    update = report.merge if merges else report.amend
    write = report.save if is_whole else update
    try:
        write(rows, directory, on)
    except BenchmarkError as error:
        return f"nothing is written, because {error}"
    return f"written to {directory}" + (f"; {model.update()}" if directory == RESULTS else "")


def main(arguments: list[str] | None = None) -> int:
    parser = argparse.ArgumentParser(prog="benchmarks.run", description=__doc__)
    parser.add_argument("names", nargs="*", metavar="NAME", help=", ".join(report.NAMES))
    parser.add_argument("--quick", action="store_true", help="a few seconds each; the figures mean nothing")
    parser.add_argument("--merge", action="store_true", help="keep other results of another commit or machine")
    parser.add_argument("--out", type=Path, help=f"where to write the results (full runs: {RESULTS})")
    options = parser.parse_args(arguments)
    unknown = [name for name in options.names if name not in report.NAMES]
    if unknown:
        parser.error(f"no benchmark is called {', '.join(unknown)}; there are {', '.join(report.NAMES)}")
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))  # leave every `with`: the servers stop
    budget = QUICK if options.quick else FULL
    console = Console(width=None if sys.stdout.isatty() else 180)
    directory = options.out or (None if options.quick else RESULTS)
    rows: list[Row] = []
    on = report.machine()
    try:
        for name in options.names or report.NAMES:
            started = time.monotonic()
            rows += measure(name, budget)
            console.print(f"{name}: {time.monotonic() - started:.0f} s")
    finally:  # a run that is ended early keeps the benchmarks that it has finished
        report.show(rows, console)
        if rows and directory is not None:
            print(record(rows, directory, on, is_whole=not options.names, merges=options.merge))
    return 1 if any(row.fails(budget) for row in rows) else 0


if __name__ == "__main__":
    sys.exit(main())

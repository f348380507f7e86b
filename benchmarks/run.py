"""`python -m benchmarks.run [--quick] [--out DIR] [NAME ...]`, which is what `make bench` calls.

Runs the named benchmarks, or all of them, and prints one table. Only a complete run replaces the published results in
docs/benchmarks/ and in the README, so that they always come from one machine. Any other run writes only to `--out`.
`--repeat-errors` completes the published run, by repeating only the benchmarks that ended in an error.
A quick run is a smoke test: its figures are noise, and only errors fail it.
Exit code 1: a row has an error or, unless the run is quick, is below its floor.
"""

from __future__ import annotations

import argparse
import importlib
import signal
import sys
import time
from pathlib import Path

from benchmarks import guards, report, terminal
from benchmarks.harness import FULL, QUICK, Budget, Row, described
from benchmarks.results import FILE_NAME, PUBLISHED, TREE, Results, this_machine

UNFINISHED = TREE / "build" / "benchmarks"  # where a complete run keeps its rows until it ends
MODULES = {"memory": "retained"}  # benchmarks/memory.py is a program of its own


def measure(name: str, budget: Budget) -> list[Row]:
    """A sample that fails spoils only its own rows. If anything else does, one row has the error."""
    try:
        rows: list[Row] = importlib.import_module(f"benchmarks.{MODULES.get(name, name)}").measure(budget)
    except Exception as error:  # noqa: BLE001 - the other benchmarks go on
        return [Row(name, report.TITLES[name], "", error=described(error))]
    return [guards.guarded(row) for row in rows]


def repeat_errors() -> int:
    """Replaces the published rows of the benchmarks with an error. A merely bad figure is never measured again."""
    results = Results.load(PUBLISHED / FILE_NAME)
    if changed := results.differences_from_now():
        sys.exit(f"--repeat-errors needs the day, machine and source of the published run, but these differ: {changed}")
    names = list(dict.fromkeys(row.benchmark for row in results.rows if row.error))
    repeated = [row for name in names for row in measure(name, FULL)]
    kept = [row for row in results.rows if row.benchmark not in names]
    rows = sorted(kept + repeated, key=lambda row: report.NAMES.index(row.benchmark))
    separate = {name: machine for name, machine in results.separate.items() if name not in names}
    all_repeated = list(dict.fromkeys([*results.repeated, *names]))
    Results(results.machine, rows, all_repeated, separate).save(PUBLISHED / FILE_NAME)
    terminal.show(repeated, terminal.new_console())
    report.publish()
    return 1 if any(row.fails(FULL) for row in rows) else 0


def main(arguments: list[str] | None = None) -> int:
    parser = argparse.ArgumentParser(prog="benchmarks.run", description=__doc__)
    parser.add_argument("names", nargs="*", metavar="NAME", help=", ".join(report.NAMES))
    parser.add_argument("--quick", action="store_true", help="a few seconds each; the figures mean nothing")
    parser.add_argument("--out", type=Path, help="write the results to this directory, and publish nothing")
    parser.add_argument("--repeat-errors", action="store_true", help="repeat the published benchmarks with an error")
    options = parser.parse_args(arguments)
    if options.repeat_errors and (options.names or options.quick or options.out):
        parser.error("--repeat-errors takes no other arguments")
    unknown = [name for name in options.names if name not in report.NAMES]
    if unknown:
        parser.error(f"no benchmark is called {', '.join(unknown)}; there are {', '.join(report.NAMES)}")
    if options.out and options.out.resolve() == PUBLISHED.resolve():
        parser.error(f"only a complete run without --out writes to {PUBLISHED}")
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))  # leave every `with`: the servers stop
    if options.repeat_errors:
        return repeat_errors()
    budget = QUICK if options.quick else FULL
    console = terminal.new_console()
    publishes = not (options.names or options.quick or options.out)
    directory = UNFINISHED if publishes else options.out
    rows: list[Row] = []
    results = Results(this_machine(), rows)
    try:
        for name in dict.fromkeys(options.names) or report.NAMES:
            started = time.monotonic()
            rows += measure(name, budget)
            if directory:  # a run that ends early keeps the benchmarks that it has finished
                results.save(directory / FILE_NAME)
            console.print(f"{name}: {time.monotonic() - started:.0f} s")
        if publishes:
            directory = PUBLISHED
            results.save(directory / FILE_NAME)
    finally:
        terminal.show(rows, console)
        if directory and rows:
            print(f"The rows are stored in {directory / FILE_NAME}")
    if publishes:
        report.publish()
    elif directory:
        report.render(results, directory)
    return 1 if any(row.fails(budget) for row in rows) else 0


if __name__ == "__main__":
    sys.exit(main())

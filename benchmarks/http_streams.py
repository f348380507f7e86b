"""`python -m benchmarks.http_streams`: the rows of applications.py with streams over HTTP, without a whole run.

It replaces docs/benchmarks/http-streams.md, unless a row has an error.
Exit code 1: a row has an error or is below its floor.
"""

from __future__ import annotations

import argparse
import signal
import sys
from dataclasses import replace

from rich.console import Console

from benchmarks import applications, report
from benchmarks.harness import FULL

ROWS = ("appends-http", "tokens-http")
BUDGET = replace(FULL, pairs=5)


def main(arguments: list[str] | None = None) -> int:
    argparse.ArgumentParser(prog="benchmarks.http_streams", description=__doc__).parse_args(arguments)
    rows = [applications.compare(applications.CASES[name], BUDGET) for name in ROWS]
    report.show(rows, Console(width=None if sys.stdout.isatty() else 180))
    if not any(row.error for row in rows):
        entries = report.entries_of(rows, report.machine())
        report.save_apart("http_streams", "Streams over HTTP", entries, has_details=True)
    return 1 if any(row.fails(BUDGET) for row in rows) else 0


if __name__ == "__main__":
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))  # leave every `with`: the servers stop
    sys.exit(main())

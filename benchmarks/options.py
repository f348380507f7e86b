"""The options of a command that measures chosen rows."""

from __future__ import annotations

from argparse import ArgumentParser, Namespace
from collections.abc import Collection
from dataclasses import replace
from pathlib import Path

from benchmarks.harness import FULL, QUICK, Budget
from benchmarks.peers import THIS, Checkout


def parse(
    parser: ArgumentParser, rows: Collection[str], arguments: list[str] | None
) -> tuple[Namespace, Budget, Checkout]:
    """Adds the common options to the parser, and returns what was given. Exits with code 2 at a bad one."""
    parser.add_argument("rows", nargs="*", metavar="ROW", help=", ".join(rows))
    parser.add_argument("--seconds", type=float, default=FULL.seconds, help="of a usual sample (%(default)s)")
    parser.add_argument("--pairs", type=int, default=FULL.pairs, help="samples of each system (%(default)s)")
    parser.add_argument("--checkout", type=Path, default=THIS.tree, help="run the nodes of this built checkout")
    parser.add_argument("--no-peer", action="store_true", help="measure only Riverbus")
    parser.add_argument("--quick", action="store_true", help="a smoke test, which fails on errors only")
    given = parser.parse_intermixed_args(arguments)
    if unknown := [name for name in given.rows if name not in rows]:
        parser.error(f"no row is called {', '.join(unknown)}; there are {', '.join(rows)}")
    if given.pairs < 1 or not 0 < given.seconds <= 60:
        parser.error("--pairs must be at least 1, and --seconds above 0 and at most 60")
    checkout = Checkout(given.checkout.resolve())
    if not checkout.is_built:
        parser.error(f"{given.checkout} is not a built checkout: run `make optimised` there (0.3: `make setup`)")
    budget = QUICK if given.quick else replace(FULL, pairs=given.pairs, seconds=given.seconds)
    return given, budget, checkout

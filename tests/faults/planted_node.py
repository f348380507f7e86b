"""A node with a seeded bug: `python -m tests.faults.planted_node MUTANT serve ...`."""

from __future__ import annotations

import sys

from riverbus.cli.main import main
from tests.sim.mutant_search import ALL

if __name__ == "__main__":
    with ALL[sys.argv.pop(1)].plant():
        main()

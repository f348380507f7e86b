"""How long is a channel without an acknowledgement while three nodes are upgraded, rolled back and upgraded again?

`python -m benchmarks.rolling_upgrade` upgrades to a stand-in for the next release. `--from-before` upgrades from the
release before, which `make upgrade` builds. It fails at a gap of 0.25 s, so it needs a quiet machine.
"""

import argparse
import asyncio
import gc
import os
import sys
from pathlib import Path

from benchmarks.harness import processor_time, scratch_directory, steal_since
from tests.upgrade.test_rolling_upgrade import BEFORE, NEXT, THIS, go_up_back_and_up

GAP_S_MAX = 0.25


def main() -> None:
    parser = argparse.ArgumentParser(prog="benchmarks.rolling_upgrade", description=__doc__)
    parser.add_argument("--from-before", action="store_true", help="upgrade from the release before to this one")
    options = parser.parse_args()
    old, new = (BEFORE, THIS) if options.from_before else (THIS, NEXT)
    if not Path(old.python).exists():
        parser.error("the release before is not built: run `make upgrade`")
    gc.freeze()  # a collection of all that is imported would look like a gap
    before = processor_time()
    with scratch_directory() as directory:
        load = asyncio.run(go_up_back_and_up(old, new, directory))
    print(
        f"{load.acknowledged / load.seconds:,.0f} messages a second for {load.seconds:.0f} s;"
        f" longest gap {load.longest_gap_s * 1000:.0f} ms;"
        f" steal {steal_since(before):.1f} %, load {os.getloadavg()[0]:.1f}"
    )
    if load.longest_gap_s >= GAP_S_MAX:
        sys.exit(f"the longest gap must be below {GAP_S_MAX * 1000:.0f} ms")


if __name__ == "__main__":
    main()

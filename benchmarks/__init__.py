"""Benchmarks: one question a file, each answered as a ratio to a peer that ran beside Riverbus in the same run."""

import sys
from pathlib import Path

_is_built_by_make = Path(sys.prefix, ".built").exists()
_is_optimised = Path(sys.prefix, ".optimised").exists()
if _is_built_by_make and not _is_optimised:
    print("This is the quick build of the crate, whose figures are too low. Run `make optimised`.", file=sys.stderr)

"""Programs that tests need and `make test` does not install."""

import shutil
from pathlib import Path

import pytest

from riverbus import system

MISSING = "not installed: "  # with --require-programs, a skip for this reason is a failure


def need_linux():
    """Skips the test on other systems, and on the portable forms."""
    if system.sync_data is system.portable.sync_data:
        pytest.skip("only with the system calls of Linux")


def need(*programs, optional=False):
    """Skips the test unless each is there: a name in the PATH, or a `Path`. CI installs all but optional ones."""
    for program in programs:
        if not (program.exists() if isinstance(program, Path) else shutil.which(program)):
            pytest.skip(f"{program} is optional, and missing" if optional else f"{MISSING}{program} (see .ci/install)")

"""How many files a process may open decides how many clients a node takes."""

from __future__ import annotations

import subprocess
import sys

import pytest

from riverbus.runtime.config.config import load
from riverbus.runtime.reload import merged

WARNING_SCRIPT = """
import resource, sys
from riverbus.runtime.descriptors import shortage
files, wanted, is_stated = map(int, sys.argv[1:])
resource.setrlimit(resource.RLIMIT_NOFILE, (files, files))
print(*shortage(wanted, bool(is_stated)).values())
"""
SCRIPT = """
import resource, sys
from riverbus.runtime.descriptors import descriptor_budget
soft, hard, wanted = map(int, sys.argv[1:])
resource.setrlimit(resource.RLIMIT_NOFILE, (soft, hard))
print(descriptor_budget(wanted), resource.getrlimit(resource.RLIMIT_NOFILE)[0])
"""


@pytest.mark.parametrize(
    ("soft", "hard", "wanted", "sessions", "soft_after"),
    [
        (300, 400, 50_000, 200 - 40, 400),  # the node itself has 40 open
        (256, 256, 50_000, 128 - 40, 256),
        (64, 64, 50_000, 0, 64),
        (1024, 1024, 100, 100, 1024),
        (1000, 2000, 1800, 2000 - 256 - 40, 2000),
    ],
)
def test_sessions_fit_the_limit_of_open_files_which_is_raised(
    soft: int, hard: int, wanted: int, sessions: int, soft_after: int
) -> None:
    arguments = map(str, (soft, hard, wanted))
    done = subprocess.run([sys.executable, "-c", SCRIPT, *arguments], capture_output=True, text=True, check=True)
    assert done.stdout == f"{sessions} {soft_after}\n"


@pytest.mark.parametrize(
    ("files", "wanted", "is_stated", "warning"),
    [
        (
            256,
            50_000,
            False,
            "only 88 clients can connect, and not 50000 (limits.sessions): this process may open 256 ",
        ),
        (2000, 50_000, False, ""),
        (2000, 1800, True, "only 1704 clients can connect, and not 1800 "),
        (2000, 1700, True, ""),
    ],
)
def test_a_limit_that_lets_in_fewer_clients_than_somebody_wants_is_a_warning(
    files: int, wanted: int, is_stated: bool, warning: str
) -> None:
    arguments = map(str, (files, wanted, int(is_stated)))
    done = subprocess.run(
        [sys.executable, "-c", WARNING_SCRIPT, *arguments], capture_output=True, text=True, check=True
    )
    assert done.stdout.startswith(warning)
    assert bool(warning) == bool(done.stdout.strip())


@pytest.mark.parametrize("was_stated", [False, True])
@pytest.mark.parametrize("is_stated", [False, True])
def test_after_a_reload_only_a_stated_limit_counts_as_stated(was_stated, is_stated):
    old, new = (load(environ={"RIVERBUS_LIMITS_SESSIONS": "900"} if each else {}) for each in (was_stated, is_stated))
    limits = merged(old, new, 1).limits
    assert (limits.sessions, "sessions" in limits.model_fields_set) == (new.limits.sessions, is_stated)

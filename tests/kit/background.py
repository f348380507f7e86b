"""`--background-worker` lowers the priority of pytest's last worker, and sends it only tests that ignore real time.

Tests with real processes often wait, so the cores are partly idle. Another ordinary worker would use that time, but
would also delay the nodes of those tests when the cores are busy. The background worker yields to them instead.

A file can run in the background if it is in one of `DIRECTORIES`, and started no process according to the records of
`--slowest-first`. The other workers run these files last, if the background worker has not reached them by then.
"""

import os

import pytest

from tests.kit import deadlines
from tests.kit.durations import recorded_costs

DIRECTORIES = ("tests/core/", "tests/scenarios/", "tests/sim/", "tests/wire/")
NICENESS = 15  # also yields to `riverbus backup`, which has 10


def pytest_addoption(parser):
    parser.addoption("--background-worker", action="store_true", help="run the last worker at a low priority")


@pytest.hookimpl(optionalhook=True)
def pytest_xdist_make_scheduler(config, log):
    if not config.option.background_worker:
        return None
    from tests.kit.background_scheduling import BackgroundScheduling  # some environments lack pytest-xdist

    files = {
        name for name, cost in recorded_costs(config).items() if name.startswith(DIRECTORIES) and not cost["processes"]
    }
    return BackgroundScheduling(config, log, _last_worker(config.option.numprocesses), files)


def pytest_collection_finish(session):
    """Lowers the priority only now, because no test starts until all workers have collected."""
    worker = getattr(session.config, "workerinput", None)
    if worker and session.config.option.background_worker and worker["workerid"] == _last_worker(worker["workercount"]):
        os.nice(NICENESS)
        deadlines.slowness_min = deadlines.SLOWNESS_MAX


def _last_worker(count):
    """Returns its id. A single worker keeps its priority, because it must run every file."""
    return f"gw{count - 1}" if count > 1 else None

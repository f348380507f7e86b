"""`--extra-workers` reserves pytest's last two workers for files that can use the cores' idle time.

Tests with real processes often wait, so the cores are partly idle. More ordinary workers would use that time, but would
also delay the nodes of those tests when the cores are busy. The two extra workers choose their files by the records of
`--slowest-first`:

- The background worker has a low priority. It runs the files in `DIRECTORIES` that started no process, because those
  ignore real time.
- The waiting worker runs the files that spent less than `WAITING_CPU_SHARE` of their time on a core.

The ordinary workers run these files last, if the extra workers have not reached them by then.
"""

import os

import pytest

from tests.kit import deadlines
from tests.kit.durations import recorded_costs

DIRECTORIES = ("tests/core/", "tests/scenarios/", "tests/sim/", "tests/wire/")
NICENESS = 15  # also yields to `riverbus backup`, which has 10
WAITING_CPU_SHARE = 0.25


def pytest_addoption(parser):
    parser.addoption("--extra-workers", action="store_true", help="reserve the last two workers for idle time")


@pytest.hookimpl(optionalhook=True)
def pytest_xdist_make_scheduler(config, log):
    if not config.option.extra_workers:
        return None
    from tests.kit.extra_worker_scheduling import ExtraWorkerScheduling  # some environments lack pytest-xdist

    costs = recorded_costs(config)
    background = {name for name, cost in costs.items() if name.startswith(DIRECTORIES) and not cost["processes"]}
    waiting = {name for name, cost in costs.items() if cost["cpu_seconds"] < WAITING_CPU_SHARE * cost["seconds"]}
    waiting_worker, background_worker = _extra_workers(config.option.numprocesses)
    return ExtraWorkerScheduling(config, log, {waiting_worker: waiting - background, background_worker: background})


def pytest_collection_finish(session):
    """Lowers the priority only now, because no test starts until all workers have collected."""
    worker = getattr(session.config, "workerinput", None)
    if worker and session.config.option.extra_workers:
        _, background_worker = _extra_workers(worker["workercount"])
        if worker["workerid"] == background_worker:
            os.nice(NICENESS)
            deadlines.slowness_min = deadlines.SLOWNESS_MAX


def _extra_workers(count):
    """Returns the ids of the waiting worker and the background worker."""
    if count < 3:
        raise pytest.UsageError(f"--extra-workers requires at least 3 workers, got {count}")
    return f"gw{count - 2}", f"gw{count - 1}"

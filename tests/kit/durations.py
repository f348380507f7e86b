"""Writes what each test file costs (`--file-durations`), and runs the slowest files first (`--slowest-first`).

CPU time counts the test's process, and the children that it has waited for.
"""

import csv
import math
import os
from collections import Counter, defaultdict
from itertools import chain

import pytest

SPENT_BEFORE = pytest.StashKey[Counter]()
SHOWN = 10


def pytest_addoption(parser):
    parser.addoption("--file-durations", metavar="PATH", help="write the cost of each test file there, as CSV")
    parser.addoption("--slowest-first", metavar="PATH", help="order the test files by the seconds in this CSV")


def pytest_collection_modifyitems(config, items):
    """Puts slow files first, or one worker would run the last of them alone. A new file may be slow."""
    if config.option.slowest_first is not None:
        with (config.rootpath / config.option.slowest_first).open() as file:
            seconds = {row["file"]: float(row["seconds"]) for row in csv.DictReader(file)}
        items.sort(key=lambda item: -seconds.get(_file_of(item), math.inf))


@pytest.hookimpl(tryfirst=True)
def pytest_runtest_setup(item):
    item.stash[SPENT_BEFORE] = _spent()


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport(item, call):
    report = yield
    if call.when == "teardown" and SPENT_BEFORE in item.stash:
        report.spent = dict(_spent() - item.stash[SPENT_BEFORE])
    return report


def pytest_terminal_summary(terminalreporter, config):
    if config.option.file_durations is None:
        return
    costs = defaultdict(Counter)
    for report in chain.from_iterable(terminalreporter.stats.values()):
        if isinstance(report, pytest.TestReport):
            costs[_file_of(report)].update(getattr(report, "spent", {}), seconds=report.duration)
    rows = ["file,seconds,cpu_seconds"]
    for name, cost in sorted(costs.items(), key=lambda each: -each[1]["seconds"]):
        rows.append(f"{name},{cost['seconds']:.1f},{cost['cpu_seconds']:.1f}")
    path = config.rootpath / config.option.file_durations
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text("\n".join([*rows, ""]))
    terminalreporter.section("slowest files")
    terminalreporter.write_line("\n".join(rows[: SHOWN + 1]))


def _spent():
    times = os.times()
    return Counter(cpu_seconds=times.user + times.system + times.children_user + times.children_system)


def _file_of(test):
    return test.nodeid.partition("::")[0]

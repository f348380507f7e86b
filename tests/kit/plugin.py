"""The tiers of the tests, and the event loops of async tests. docs/develop/testing.md describes the markers."""

import asyncio
import gc
import signal
from collections import Counter
from unittest.mock import patch

import pytest
import uvloop

from tests.kit import virtual_time
from tests.kit.programs import MISSING, need, need_linux

pytest_plugins = [f"tests.kit.{name}" for name in ("deadlines", "durations", "launcher", "leaks")]

MARKERS = (
    "full: runs in `make test-full`, not in the quick tier",
    "sampled: the quick tier runs every tenth case of this test, and `make test-full` the others",
    "variation: repeats another test with other parameters, or tests a tool; only `make test-variations` runs it",
    "seeded_bug: searches for a seed that shows a planted bug; only `make seeded-bugs` runs it",
    "long: a long form, which only `pytest -m long` runs",
    "needs(*programs, optional=False): skipped without these programs; implies `full`",
    "linux: skipped on other systems, and on the portable forms of riverbus.system",
    "uvloop: an async test that runs on uvloop, as a node does",
    "virtual_time: an async test whose clock jumps to the next timer",
)
IMPLY_FULL = ("needs", "variation", "seeded_bug")
LOOPS = {"virtual_time": virtual_time.Loop, "uvloop": uvloop.new_event_loop}
SAMPLED_EVERY = 10
GC_THRESHOLDS = 20_000, 3, 3  # a node in a test has thousands of containers, and Python would search after each 700
CASES_SEEN = pytest.StashKey[Counter]()


def variation(*values):
    """A parameter that only `make test-variations` runs."""
    return pytest.param(*values, marks=pytest.mark.variation)


def first_of(values, count=1):
    """Returns these values as parameters, of which all but the first `count` are variations."""
    return [variation(value) if at >= count else value for at, value in enumerate(values)]


def pytest_addoption(parser):
    parser.addoption("--require-programs", action="store_true", help="fail where a missing program would skip a test")


def pytest_configure(config):
    for marker in MARKERS:
        config.addinivalue_line("markers", marker)
    # A false alarm of Hypothesis: after the `gc.freeze` below, it can't see who refers to its own generator.
    config.addinivalue_line("filterwarnings", "ignore:It looks like `register_random` was passed an object")
    config.stash[CASES_SEEN] = Counter()
    # A shell's background job ignores SIGINT. All children would inherit that, and no test could interrupt one.
    if signal.getsignal(signal.SIGINT) is signal.SIG_IGN:
        signal.signal(signal.SIGINT, signal.default_int_handler)


@pytest.hookimpl(wrapper=True)
def pytest_collection():
    """Keeps the garbage collector from the modules and the tests, which would be most of its work."""
    gc.disable()
    try:
        return (yield)
    finally:
        gc.freeze()
        gc.set_threshold(*GC_THRESHOLDS)
        gc.enable()


def pytest_itemcollected(item):
    if any(item.get_closest_marker(name) for name in IMPLY_FULL):
        item.add_marker("full")
    elif item.get_closest_marker("sampled"):
        seen = item.config.stash[CASES_SEEN]
        if seen[item.function] % SAMPLED_EVERY:
            item.add_marker("full")
        seen[item.function] += 1


def pytest_runtest_setup(item):
    if item.get_closest_marker("linux"):
        need_linux()
    for marker in item.iter_markers("needs"):
        need(*marker.args, **marker.kwargs)


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport(item, call):
    report = yield
    if report.skipped and item.config.option.require_programs and str(call.excinfo.value).startswith(MISSING):
        report.outcome, report.longrepr = "failed", str(call.excinfo.value)
    return report


def pytest_asyncio_loop_factories(item):
    for marker in item.iter_markers():
        if marker.name in LOOPS:
            return {marker.name: LOOPS[marker.name]}
    return {"asyncio": asyncio.new_event_loop}


@pytest.fixture(params=[False, pytest.param(True, marks=pytest.mark.long)], ids=["short", "long"])
def is_long(request):
    """A test that takes this has a short form and a long one."""
    return request.param


@pytest.fixture(autouse=True, scope="session")
def _keep_priority():
    """Keeps `riverbus backup` from lowering this process's priority for good. All later nodes would inherit that."""
    with patch("os.nice"):
        yield

"""The tiers of the tests, and the event loops of async tests. docs/develop/testing.md describes the markers."""

import asyncio

import pytest
import uvloop

from tests.kit import virtual_time
from tests.kit.programs import MISSING, need, need_linux

MARKERS = (
    "full: runs in `make test-full`, not in `make test`",
    "variation: repeats another test with other parameters, or tests a tool; only `make test-all` runs it",
    "long: a long form, which only `pytest -m long` runs",
    "needs(*programs, optional=False): skipped without these programs; implies `full`",
    "linux: skipped on other systems, and on the portable forms of riverbus.system",
    "uvloop: an async test that runs on uvloop, as a node does",
    "virtual_time: an async test whose clock jumps to the next timer",
)
LOOPS = {"virtual_time": virtual_time.Loop, "uvloop": uvloop.new_event_loop}


def variation(*values):
    """A parameter that only `make test-all` runs."""
    return pytest.param(*values, marks=pytest.mark.variation)


def pytest_addoption(parser):
    parser.addoption("--require-programs", action="store_true", help="fail where a missing program would skip a test")


def pytest_configure(config):
    for marker in MARKERS:
        config.addinivalue_line("markers", marker)


def pytest_itemcollected(item):
    if item.get_closest_marker("needs") or item.get_closest_marker("variation"):
        item.add_marker("full")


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

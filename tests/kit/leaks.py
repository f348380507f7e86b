"""Fails a test file that leaves descriptors, threads or children behind, or another priority or garbage collection.

The error comes at the teardown of the file's last test. What a session's fixture takes at its setup is no leak, nor is
what the garbage collector frees, or what ends within `leak_patience` seconds.
Other plugins may import this one first, hence PYTEST_DONT_REWRITE.
"""

import asyncio
import gc
import os
import stat
import subprocess
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field
from multiprocessing import resource_tracker
from pathlib import Path

import pytest
import uvloop

from riverbus.client import background
from tests.kit.deadlines import deadline
from tests.kit.ports import free_ports
from tests.kit.waiting import pace

PROC = Path("/proc")
HAS_PROC = (PROC / "self/task").exists()
FIRST_PAUSE_S = 0.01
LISTED_MAX = 20
LOOP_THREADS = "asyncio_"  # a session's loop starts them on demand; a loop that leaks shows by its descriptors
CRATE_THREADS = ("riverbus-log", "riverbus-purge", "riverbus-upkeep")  # its others serve the whole process


@dataclass(frozen=True)
class Held:
    """Something that this process holds, or a setting that it has."""

    kind: str
    identity: object
    description: str = field(compare=False)


_accounted_for: set[Held] = set()


def pytest_addoption(parser):
    parser.addini("leak_patience", "seconds in which what a test file leaves may still end", default="5")


@pytest.fixture(autouse=True, scope="session")
def _account_for_the_process():
    """Opens what a process opens only once, so that the first file that needs it is not blamed."""
    free_ports(1)  # locks a range of ports
    uvloop.new_event_loop().close()  # opens libuv's pipe for signals
    background.run(asyncio.sleep(0))  # starts the thread and the loop of all synchronous clients
    resource_tracker.ensure_running()  # a child for all pools of processes
    _accounted_for.update(holdings())


@pytest.hookimpl(wrapper=True)
def pytest_fixture_setup(fixturedef):
    outlives_the_file = fixturedef.scope in ("session", "package")
    if not outlives_the_file:
        return (yield)
    with kept_for_the_session():
        return (yield)


@pytest.hookimpl(wrapper=True, tryfirst=True)
def pytest_runtest_teardown(item, nextitem):
    try:
        return (yield)
    finally:
        ends_the_file = nextitem is None or nextitem.path != item.path
        has_run_a_test = bool(_accounted_for)  # a skipped one sets no fixture up
        if ends_the_file and has_run_a_test:
            _fail_on_leaks(item)


@contextmanager
def kept_for_the_session() -> Iterator[None]:
    """Accepts that what the block opens or starts outlives the test file."""
    before = holdings()
    try:
        yield
    finally:
        _accounted_for.update(holdings() - before)


def _fail_on_leaks(item: pytest.Item) -> None:
    item.funcargs.clear()  # pytest would hold the values of the fixtures a moment longer
    held = _settled_holdings(float(item.config.getini("leak_patience")))
    leaks = held - _accounted_for
    _accounted_for.clear()
    _accounted_for.update(held)  # the next file is not to blame
    if not leaks:
        return
    lines = sorted(f"{leak.kind} {leak.description}" for leak in leaks)
    if len(lines) > LISTED_MAX:
        lines[LISTED_MAX:] = [f"and {len(lines) - LISTED_MAX} more"]
    name = os.path.relpath(item.path, item.config.rootpath)
    pytest.fail("\n  ".join([f"{name} leaves behind:", *lines]), pytrace=False)


def _settled_holdings(patience_s: float) -> set[Held]:
    """Lists the holdings as soon as all are accounted for, or else at the deadline."""
    ends_at = time.monotonic() + deadline(patience_s)
    pause_s = FIRST_PAUSE_S
    held = holdings()
    while held - _accounted_for and time.monotonic() < ends_at:
        background.run(pace(pause_s))  # nothing reports that a descriptor was closed
        pause_s *= 2
        gc.collect()
        held = holdings()
    return held


def holdings() -> set[Held]:
    children = _children_by_proc() if HAS_PROC else _children_by_ps()
    return {*_descriptors(), *_python_threads(), *_crate_threads(), *children, *_settings()}


def _descriptors() -> Iterator[Held]:
    for number in map(int, os.listdir("/dev/fd")):
        is_standard_stream = number <= 2  # pytest redirects these
        if is_standard_stream:
            continue
        with suppress(OSError):  # closed meanwhile, as that of the listing is
            status = os.fstat(number)
            target = os.readlink(PROC / f"self/fd/{number}") if HAS_PROC else stat.filemode(status.st_mode)
            yield Held("descriptor", (number, status.st_dev, status.st_ino), f"{number}: {target}")


def _python_threads() -> Iterator[Held]:
    for thread in threading.enumerate():
        is_foreign = isinstance(thread, threading._DummyThread)  # Python lists it even after its end
        is_of_the_run = thread.name.startswith((LOOP_THREADS, "pytest_timeout"))
        if not is_foreign and not is_of_the_run:
            yield Held("thread", thread.native_id, thread.name)


def _crate_threads() -> Iterator[Held]:
    if not HAS_PROC:
        return
    for task in (PROC / "self/task").iterdir():
        with suppress(OSError):  # ended meanwhile
            name = (task / "comm").read_text().strip()
            if name.startswith(CRATE_THREADS):
                yield Held("thread", int(task.name), name)


def _children_by_proc() -> Iterator[Held]:
    for pid in filter(str.isdigit, os.listdir(PROC)):
        with suppress(OSError):  # ended meanwhile
            _, _, behind_name = (PROC / pid / "stat").read_bytes().rpartition(b")")
            parent = int(behind_name.split()[1])
            if parent == os.getpid():
                command = (PROC / pid / "cmdline").read_text(errors="replace").replace("\0", " ")
                yield Held("child", int(pid), f"{pid}: {command or 'has ended, but nobody waited for it'}")


def _children_by_ps() -> Iterator[Held]:
    with subprocess.Popen(["ps", "-A", "-o", "pid=", "-o", "ppid=", "-o", "args="], stdout=subprocess.PIPE) as ps:
        listing, _ = ps.communicate()
    for line in listing.decode(errors="replace").splitlines():
        pid, parent, *words = line.split()
        is_ours = int(parent) == os.getpid() and int(pid) != ps.pid
        if is_ours:
            yield Held("child", int(pid), f"{pid}: {' '.join(words)}")


def _settings() -> Iterator[Held]:
    niceness = os.getpriority(os.PRIO_PROCESS, 0)
    yield Held("priority", niceness, f"of niceness {niceness}")
    collection = f"with thresholds {gc.get_threshold()}" if gc.isenabled() else "turned off"
    yield Held("garbage collection", collection, collection)

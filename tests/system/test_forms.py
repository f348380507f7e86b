"""Both forms of riverbus.system keep the same contract. Where macOS answers differently, a fake stands in for it."""

import errno
import fcntl
import importlib
import os
import resource
import socket
import subprocess
import sys
import threading
import time
from pathlib import Path

import pytest

from riverbus.limits import GIB, MIB
from riverbus.system import portable
from tests.kit.deadlines import deadline
from tests.kit.polling import wait_readable
from tests.kit.processes import DEADLINE_S


@pytest.fixture(params=["portable", pytest.param("linux", marks=pytest.mark.linux)])
def form(request):
    return importlib.import_module(f"riverbus.system.{request.param}")


@pytest.fixture
def connected():
    with socket.create_server(("127.0.0.1", 0)) as listener:
        theirs = socket.create_connection(listener.getsockname(), deadline(DEADLINE_S))
        with theirs, listener.accept()[0] as ours:
            ours.setblocking(False)
            yield ours, theirs


def test_every_function_has_a_portable_form(form):
    own = {name for name, value in vars(form).items() if getattr(value, "__module__", "") == form.__name__}
    assert {name for name in own if not name.startswith("_")} <= vars(portable).keys()


def test_hints_lose_nothing_and_a_failed_sync_is_raised(form, tmp_path):
    with (tmp_path / "file").open("wb", buffering=0) as file:
        descriptor = file.fileno()
        file.write(b"entry")
        form.advise_sequential(descriptor)
        form.advise_unneeded(descriptor, 0)
        form.sync_data(descriptor)
    assert (tmp_path / "file").read_bytes() == b"entry"
    with pytest.raises(OSError):
        form.sync_data(descriptor)


@pytest.mark.parametrize("sync", [portable.sync, portable.sync_data])
@pytest.mark.parametrize(("code", "then"), [(0, []), (errno.ENOTSUP, ["fsync"]), (errno.EIO, ["raised"])])
def test_a_full_sync_is_preferred_and_its_failure_is_not_hidden(monkeypatch, sync, code, then):
    calls = []

    def control(_, command):
        calls.append(command)
        if code:
            raise OSError(code, os.strerror(code))

    monkeypatch.setattr(fcntl, "F_FULLFSYNC", "full", raising=False)
    monkeypatch.setattr(fcntl, "fcntl", control)
    monkeypatch.setattr(os, "fsync", lambda _: calls.append("fsync"))
    try:
        sync(0)
    except OSError:
        calls.append("raised")
    assert calls == ["full", *then]


def test_a_private_file_can_be_read_twice_and_is_then_gone(form):
    with form.private_file(b"key") as name:
        assert Path(name).read_bytes() == Path(name).read_bytes() == b"key"
        assert not Path(name).parent.stat().st_mode & 0o077
    assert not Path(name).exists()


def test_open_files_are_counted(form):
    before = form.open_files()
    with socket.socket(), socket.socket():
        assert form.open_files() == before + 2


@pytest.mark.parametrize(("wanted", "allowed"), [(100, 256), (5000, 5000), (200_000, 10_240)])
def test_the_limit_of_files_rises_as_far_as_the_kernel_lets_it(monkeypatch, wanted, allowed):
    limit = [256, resource.RLIM_INFINITY]

    def set_limit(_, new):
        if new[0] > 10_240:
            raise ValueError("current limit exceeds maximum limit")
        limit[:] = new

    monkeypatch.setattr(resource, "getrlimit", lambda _: limit)
    monkeypatch.setattr(resource, "setrlimit", set_limit)
    portable.allow_open_files(wanted)
    assert limit == [allowed, resource.RLIM_INFINITY]


@pytest.mark.parametrize("name", ["a", "a" * 101, "a" * 102, "ß" * 60])
def test_a_private_socket_is_reached_in_a_folder_of_any_length(form, tmp_path, monkeypatch, name):
    monkeypatch.chdir(tmp_path)
    (folder := Path(name)).mkdir()
    with socket.socket(socket.AF_UNIX) as server, socket.socket(socket.AF_UNIX) as client:
        with form.socket_path(folder, "s") as path:
            form.bind_private(server, path)
        server.listen()
        with form.socket_path(folder, "s") as path:
            assert len(os.fsencode(path)) < 104
            client.connect(form.socket_address(path))
    assert (folder / "s").stat().st_mode & 0o777 == 0o600


def test_a_connection_with_keep_alive_and_a_cork_delivers_its_bytes(form, connected):
    ours, theirs = connected
    portable.keep_alive(ours, 60, 20, 3)
    form.cork(ours)
    ours.send(b"last")
    assert ours.getsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE)
    assert theirs.recv(10) == b"last"


@pytest.mark.parametrize("has_session", [False, True])
def test_a_child_ends_with_a_parent_that_is_killed(form, has_session):
    program = (
        f"import subprocess, {form.__name__} as form\n"
        f"subprocess.run('cat', start_new_session={has_session}, preexec_fn=form.parent_death_hook())"
    )
    with subprocess.Popen([sys.executable, "-c", program], 0, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as parent:
        parent.stdin.write(b"alive\n")
        assert parent.stdout.readline() == b"alive\n"
        parent.kill()
        assert wait_readable(parent.stdout, deadline(DEADLINE_S)), "the child still holds the pipe"
        assert parent.stdout.read() == b""


def test_the_figures_of_the_machine_are_plausible(form):
    total, idle, stolen = form.processor_ticks()
    assert total >= idle + stolen >= 0
    assert 8 * MIB < form.resident_bytes() < 8 * GIB
    assert form.memory_limit() is None or form.memory_limit() > 8 * MIB
    assert form.thread_waited_s(threading.get_native_id()) >= 0
    assert not form.is_thread_asleep(threading.get_native_id())
    assert form.suspended_s() > -DEADLINE_S


@pytest.mark.linux
def test_the_uptime_includes_the_time_in_which_the_machine_was_suspended(monkeypatch):
    """A read lease must expire during a suspension."""
    linux = importlib.import_module("riverbus.system.linux")
    with monkeypatch.context() as patch:
        patch.setattr(time, "clock_gettime", {time.CLOCK_MONOTONIC: 10.0, time.CLOCK_BOOTTIME: 70.0}.get)
        assert linux.uptime_s() == 70.0

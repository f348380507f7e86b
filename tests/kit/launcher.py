"""Starts `python -m riverbus.cli ...` as a fork of a process that has done the imports, which are most of a start.

`Popen`, `run` and `launch` take what subprocess.Popen, subprocess.run and asyncio.create_subprocess_exec take. The fork
is a real child of this process, with real signals. It heeds SIGINT, and dies with this process.

A fresh interpreter runs whatever a fork can't stand for: another program or Python, a `preexec_fn` or another option of
the start, and a variable that Python reads as it starts. Ask for one with `is_fresh`, to test memory or imports. Only
Linux lets a process adopt another, so elsewhere all are fresh.
"""

import asyncio
import ctypes
import json
import os
import re
import signal
import socket
import subprocess
import sys
import threading
from contextlib import contextmanager
from pathlib import Path

import pytest

from riverbus import system

PROGRAM = (sys.executable, "-m", "riverbus.cli")
ROOT = Path(__file__).parents[2]
CAN_FORK = sys.platform == "linux"
OPTIONS_OF_A_FORK = {"stdin", "stdout", "stderr", "env", "cwd", "text", "encoding", "errors", "bufsize"}
READ_AT_START = ("PYTHON", "LANG", "LC_", "TZ", "MALLOC_", "_RIVERBUS_")  # prefixes of variables
ARGUMENTS_LENGTH_MAX = 16_000  # a request is one datagram
PR_SET_CHILD_SUBREAPER = 36
SYS_PIDFD_OPEN = 434  # on every architecture

die_with_parent = system.parent_death_hook()
_launchers = {}  # by the content of the library that they preload; each test compiles a copy
_forking = threading.Lock()


class Launcher:
    """A process of launcher_process.py, and the socket to it."""

    def __init__(self, library=None):
        self.variables = _read_at_start(os.environ)
        self._requests, theirs = socket.socketpair(type=socket.SOCK_SEQPACKET)
        with theirs:
            self._process = subprocess.Popen(
                [sys.executable, "-m", "tests.kit.launcher_process", str(theirs.fileno())],
                stdin=subprocess.DEVNULL,
                pass_fds=[theirs.fileno()],
                cwd=ROOT,
                env=os.environ | ({"LD_PRELOAD": library} if library else {}),
            )

    def fork(self, request, streams):
        """Starts a command, and returns its process id."""
        with _adopting_orphans():
            socket.send_fds(self._requests, [json.dumps(request).encode()], streams)
            answer = self._requests.recv(32)
        assert answer, "the launcher has ended"
        return int(answer)

    def close(self):
        self._requests.close()
        self._process.kill()
        self._process.wait()


@pytest.fixture(autouse=True, scope="session")
def _launcher():
    if CAN_FORK:
        _launchers[None] = Launcher()
    yield
    if CAN_FORK:
        _launchers.pop(None).close()


@pytest.fixture(autouse=True, scope="module")
def _close_launchers_with_libraries():
    yield
    for library in list(filter(None, _launchers)):
        _launchers.pop(library).close()


def _launcher_with(library):
    content = library and Path(library).read_bytes()
    if content not in _launchers:
        _launchers[content] = Launcher(library)
    return _launchers[content]


class _Fork(subprocess.Popen):
    """Leaves pipes, waits and signals to Popen, and replaces only its step that makes the process."""

    def _execute_child(self, command, _executable, _preexec, _close_fds, _pass_fds, cwd, env, *others):
        pipes = others[3:9]
        stdin, _, _, stdout, _, stderr = pipes
        streams = [own if given == -1 else given for own, given in enumerate((stdin, stdout, stderr))]
        environment = {name: os.fsdecode(value) for name, value in (os.environ if env is None else env).items()}
        request = {
            "arguments": [os.fsdecode(word) for word in command[len(PROGRAM) :]],
            "environment": environment,
            "directory": os.path.abspath(cwd or "."),
            "umask": _umask(),
        }
        with _forking:
            self.pid = _launcher_with(environment.get("LD_PRELOAD")).fork(request, streams)
        self._child_created = True
        self._close_pipe_fds(*pipes)


def Popen(command, *, is_fresh=False, **options):  # noqa: N802 - it stands for the class
    if is_fresh or not _is_forkable(command, options):
        return subprocess.Popen(command, **{"preexec_fn": _prepare_fresh_process, **options})
    return _Fork(command, **options)


def run(command, *, input=None, capture_output=False, timeout=None, check=False, **options):  # noqa: A002
    if input is not None:
        options["stdin"] = subprocess.PIPE
    if capture_output:
        options["stdout"] = options["stderr"] = subprocess.PIPE
    with Popen(command, **options) as process:
        try:
            stdout, stderr = process.communicate(input, timeout)
        finally:
            process.kill()
    done = subprocess.CompletedProcess(command, process.returncode, stdout, stderr)
    if check:
        done.check_returncode()
    return done


async def launch(*command, is_fresh=False, **options):
    needs_a_writer = options.get("stdin") == subprocess.PIPE
    if is_fresh or needs_a_writer or not _is_forkable(command, options):
        return await asyncio.create_subprocess_exec(*command, **{"preexec_fn": _prepare_fresh_process, **options})
    process = _Fork(command, bufsize=0, **options)
    return _AsyncFork(process, await _reader_of(process.stdout), await _reader_of(process.stderr))


class _AsyncFork:
    """A fork with the methods of asyncio's Process."""

    def __init__(self, process, stdout, stderr):
        self._process = process
        self.stdout = stdout
        self.stderr = stderr

    def __getattr__(self, name):
        return getattr(self._process, name)

    @property
    def returncode(self):
        return self._process.poll()

    async def wait(self):
        if self.returncode is None:
            await _wait_for_end(self.pid)
        return self._process.wait()

    async def communicate(self):
        stdout, stderr = await asyncio.gather(_read_all(self.stdout), _read_all(self.stderr))
        await self.wait()
        return stdout, stderr


def pidfd_open(pid):
    """Does what os.pidfd_open does, which Pythons built for an old glibc lack."""
    descriptor = ctypes.CDLL(None, use_errno=True).syscall(SYS_PIDFD_OPEN, pid, 0)
    if descriptor < 0:
        raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()))
    return descriptor


async def _wait_for_end(pid):
    loop = asyncio.get_running_loop()
    ended = asyncio.Event()
    descriptor = pidfd_open(pid)
    loop.add_reader(descriptor, ended.set)
    try:
        await ended.wait()
    finally:
        loop.remove_reader(descriptor)
        os.close(descriptor)


async def _reader_of(pipe):
    if pipe is None:
        return None
    reader = asyncio.StreamReader()
    await asyncio.get_running_loop().connect_read_pipe(lambda: asyncio.StreamReaderProtocol(reader), pipe)
    return reader


async def _read_all(reader):
    return None if reader is None else await reader.read()


def _is_forkable(command, options):
    is_ours = tuple(command[: len(PROGRAM)]) == PROGRAM
    if not is_ours or None not in _launchers:
        return False
    is_short = sum(len(os.fspath(word)) for word in command) <= ARGUMENTS_LENGTH_MAX
    starts_alike = _read_at_start(options.get("env") or os.environ) == _launchers[None].variables
    return is_short and starts_alike and options.keys() <= OPTIONS_OF_A_FORK


def _read_at_start(environment):
    return {name: value for name, value in environment.items() if name.startswith(READ_AT_START)}


def _umask():
    """Reads the umask without setting it, which other threads would notice."""
    return int(re.search(r"Umask:\s+(\d+)", Path("/proc/self/status").read_text())[1], 8)


@contextmanager
def _adopting_orphans():
    """Makes orphans our children, for the block only: the workers of a killed node must not become our zombies."""
    prctl = ctypes.CDLL(None).prctl
    prctl(PR_SET_CHILD_SUBREAPER, 1)
    try:
        yield
    finally:
        prctl(PR_SET_CHILD_SUBREAPER, 0)


def _prepare_fresh_process():
    signal.signal(signal.SIGINT, signal.SIG_DFL)  # a shell ignores it for all that it runs in its background
    if threading.current_thread().name == "MainThread":  # Linux would kill the child at the end of another thread
        die_with_parent()

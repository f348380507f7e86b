"""The launcher's process: it imports the command line and the node once, and then forks for each request.

It has no thread, so a fork is safe. It forks twice, and the process in the middle ends at once. The test's process then
adopts the other one (launcher.py), which runs `riverbus.cli` as `python -m` would.
"""

import ctypes
import gc
import importlib
import io
import json
import os
import runpy
import signal
import socket
import sys

import typer

from riverbus.cli import output
from riverbus.cli.main import app

REQUEST_BYTES_MAX = 128 * 1024
PR_SET_PDEATHSIG = 1
IMPORTED_ON_DEMAND = (
    "httpcore2",
    "httpx2",
    "importlib.metadata",
    "jwt",
    "riverbus.client.bus",
    "riverbus.runtime.config.warnings",
    "riverbus.runtime.feeds.edge",
    "riverbus.runtime.node",
    "riverbus.runtime.pusher.server",
)


def serve(requests):
    """Forks for each request until the socket closes. Returns only in a new process, which is ready for its command."""
    tests = os.getppid()
    while True:
        request, streams, _, _ = socket.recv_fds(requests, REQUEST_BYTES_MAX, 3)
        if not request:
            os._exit(0)
        if fork_orphan():
            die_with(tests)
            requests.send(b"%d" % os.getpid())
            requests.close()
            take_streams(streams)
            take_settings(**json.loads(request))
            return
        for descriptor in streams:
            os.close(descriptor)


def fork_orphan():
    """Makes a process whose parent has ended. Returns True in that process, and False in this one."""
    waiting, holding = os.pipe()
    middle = os.fork()
    if middle:
        os.waitpid(middle, 0)
    elif os.fork():
        os._exit(0)
    os.close(holding)
    os.read(waiting, 1)  # returns once the launcher, too, has closed its end
    os.close(waiting)
    return not middle


def die_with(parent):
    ctypes.CDLL(None).prctl(PR_SET_PDEATHSIG, signal.SIGKILL)
    if os.getppid() != parent:
        os._exit(1)


def take_streams(descriptors):
    """Makes these the standard streams. Python chooses their buffering by what they are, so they are opened anew."""
    for number, name in enumerate(("stdin", "stdout", "stderr")):
        os.dup2(descriptors[number], number)
        os.close(descriptors[number])
        before = getattr(sys, name)
        is_unbuffered = before.write_through and name != "stdin"
        binary = open(number, before.mode + "b", 0 if is_unbuffered else -1, closefd=False)  # noqa: SIM115
        is_by_line = name == "stderr" or binary.isatty()
        stream = io.TextIOWrapper(binary, before.encoding, before.errors, "\n", is_by_line, before.write_through)
        setattr(sys, name, stream)
        setattr(sys, f"__{name}__", stream)


def take_settings(arguments, environment, directory, umask):
    sys.argv[1:] = arguments
    os.environ.clear()
    os.environ.update(environment)
    os.chdir(directory)
    sys.path[0] = directory
    os.umask(umask)
    importlib.reload(output)  # it looks at the terminal when it is imported
    signal.signal(signal.SIGINT, signal.default_int_handler)
    if "FAULT_CONTROL" in environment:
        ctypes.CDLL(None).open_fault_control()  # of tests/faults/preload.c, which was loaded without this variable


if __name__ == "__main__":
    for module in IMPORTED_ON_DEMAND:
        importlib.import_module(module)
    list(typer.main.get_command(app).commands.values())  # imports every command
    gc.freeze()  # or a collection would copy every page into each new process
    serve(socket.socket(fileno=int(sys.argv[1])))
    runpy.run_module("riverbus.cli", run_name="__main__", alter_sys=True)

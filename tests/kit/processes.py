"""`riverbus` as a process: any command, a single node (`serving`, `node`), and `riverbus dev` (`dev`).

Every node of the tests gets its arguments, environment and readiness check from here. cluster.py builds on them.
"""

from __future__ import annotations

import http.client
import os
import signal
import ssl
import subprocess
import time
from collections.abc import Iterator
from contextlib import closing, contextmanager, suppress
from pathlib import Path
from typing import NamedTuple

from riverbus.runtime.config.variables import DEV_NODE
from tests.kit import launcher
from tests.kit.deadlines import deadline
from tests.kit.polling import wait_readable
from tests.kit.ports import free_port_range, free_ports

DEADLINE_S = 60
ADMIN_ANSWER_S = 2
POLL_S = 0.05
DEV_PORTS = 40  # from --base-port on
PROGRAM = list(launcher.PROGRAM)
AS_DEV_NODE = {DEV_NODE: "1"}  # the nodes of `serving` and of cluster.py have the built-in app, as under `riverbus dev`


def environment() -> dict[str, str]:
    """Ours, without settings of the developer who runs the tests. TEST_WORKERS becomes node.workers."""
    ours = {name: value for name, value in os.environ.items() if not name.startswith("RIVERBUS_")}
    return ours | ({"RIVERBUS_NODE_WORKERS": ours["TEST_WORKERS"]} if "TEST_WORKERS" in ours else {})


def riverbus(*arguments: str, stdin: bytes = b"", code: int = 0) -> subprocess.CompletedProcess[bytes]:
    """Run a command to its end, which must be with `code`."""
    done = launcher.run(
        [*PROGRAM, *arguments], input=stdin, capture_output=True, timeout=deadline(DEADLINE_S), env=environment()
    )
    assert done.returncode == code, (done.returncode, done.stdout[-3000:], done.stderr[-3000:])
    assert b"Traceback" not in done.stderr
    return done


@contextmanager
def started(*arguments: str, stdin: int = subprocess.DEVNULL, variables=None) -> Iterator[subprocess.Popen[bytes]]:
    """A command that runs until the block ends; killed then, if it has not ended by itself."""
    process = launcher.Popen(
        [*PROGRAM, *arguments],
        stdin=stdin,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        env=environment() | (variables or {}),
    )
    with process:
        try:
            yield process
        finally:
            process.kill()  # before the wait that ends the block


def read_line(process: subprocess.Popen[bytes]) -> bytes:
    """The next line of its output. Fails at the deadline, or when the process ends before."""
    assert process.stdout is not None
    # One byte at a time: a buffered reader would hide from select what it holds.
    line = bytearray()
    while not line.endswith(b"\n"):
        ready = wait_readable(process.stdout, deadline(DEADLINE_S))
        assert ready, bytes(line)
        byte = os.read(process.stdout.fileno(), 1)
        assert byte, (bytes(line), process.poll())
        line += byte
    return bytes(line[:-1])


def read_until(process: subprocess.Popen[bytes], end: bytes) -> list[bytes]:
    """Lines of output up to one that is `end`. Fails as `read_line` does."""
    lines: list[bytes] = []
    while not lines or lines[-1] != end:
        try:
            lines.append(read_line(process))
        except AssertionError as error:
            raise AssertionError(f"no line {end!r} behind {lines}: {error}") from error
    return lines


def stop(process: subprocess.Popen[bytes], number: int = signal.SIGTERM) -> int:
    process.send_signal(number)
    return process.wait(deadline(DEADLINE_S))


def free_listeners() -> dict[str, int]:
    """Ports for the listeners that every node has."""
    return dict(zip(("resp", "admin", "peer"), free_ports(3), strict=True))


def serve_arguments(data: Path, ports: dict[str, int]) -> list[str]:
    """The flags of `serve` for this directory and these listeners."""
    return ["--data", str(data), *(word for name, port in ports.items() for word in (f"--{name}", f"127.0.0.1:{port}"))]


def is_ready(admin_port: int, tls: ssl.SSLContext | None = None) -> bool:
    if tls:
        connection = http.client.HTTPSConnection("127.0.0.1", admin_port, timeout=deadline(ADMIN_ANSWER_S), context=tls)
    else:
        connection = http.client.HTTPConnection("127.0.0.1", admin_port, timeout=deadline(ADMIN_ANSWER_S))
    with closing(connection):
        try:
            connection.request("GET", "/readyz")
            with connection.getresponse() as response:
                response.read()
                return response.status == 200
        except OSError, http.client.HTTPException:
            return False


def is_starting(admin_port, exit_code, log, give_up_at, tls=None) -> bool:
    """False once the node takes writes. Fails with `log()` if it has ended, or at the deadline."""
    if is_ready(admin_port, tls):
        return False
    assert exit_code is None, f"the node ended with code {exit_code}\n{log()}"
    assert time.monotonic() < give_up_at, f"the node does not get ready\n{log()}"
    return True


class Served(NamedTuple):
    url: str
    admin: str
    process: subprocess.Popen[bytes]


@contextmanager
def serving(data: Path, *arguments: str, ports=None, tls=None, wait=True) -> Iterator[Served]:
    """A node that is killed when the block ends. `tls` is a client's context, for an admin endpoint with HTTPS."""
    ports = ports or free_listeners()
    with started("serve", *serve_arguments(data, ports), *arguments, variables=AS_DEV_NODE) as process:
        give_up_at = time.monotonic() + deadline(DEADLINE_S)
        while wait and is_starting(ports["admin"], process.poll(), lambda: _final_output(process), give_up_at, tls):
            with suppress(subprocess.TimeoutExpired):
                process.wait(POLL_S)
        yield Served(f"redis://127.0.0.1:{ports['resp']}", f"127.0.0.1:{ports['admin']}", process)


def _final_output(process: subprocess.Popen[bytes]) -> str:
    process.kill()
    return process.stdout.read().decode(errors="replace")


@contextmanager
def node(data: Path, *arguments: str) -> Iterator[tuple[str, str]]:
    """A cluster of one, which must stop cleanly: the URL for clients, and the admin address."""
    with serving(data, *arguments) as (url, admin, process):
        yield url, admin
        assert stop(process) == 0


class Dev(NamedTuple):
    url: str  # of all nodes
    base_port: int
    lines: list[str]  # its output up to "ready"
    process: subprocess.Popen[bytes]


@contextmanager
def dev(data: Path, *arguments: str, nodes: int = 3) -> Iterator[Dev]:
    """`riverbus dev`, ready. It is killed when the block ends."""
    first = free_port_range(DEV_PORTS)
    url = "redis://" + ",".join(f"127.0.0.1:{first + number}" for number in range(nodes))
    with started("dev", f"--nodes={nodes}", f"--base-port={first}", f"--data={data}", *arguments) as process:
        yield Dev(url, first, [line.decode() for line in read_until(process, b"ready")], process)

"""`riverbus doctor` and `riverbus top` on a cluster of three processes that has load, and then loses a node.

RIVERBUS_DOCTOR=long has ten minutes of load, in which nothing may be named but what other programs do to this machine.
"""

from __future__ import annotations

import json
import os
import pty
import re
import select
import signal
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import NamedTuple

import pytest

from riverbus.cli.admin_client import ask
from tests.kit.ports import free_port_range
from tests.kit.processes import DEADLINE_S, PROGRAM, environment, read_until, riverbus, started

LOAD_S = 600 if os.environ.get("RIVERBUS_DOCTOR") == "long" else 3
RATE = 1000
OF_OTHERS = {"stolen", "crowded"}  # a machine that has other work, too


class Cluster(NamedTuple):
    url: str
    data: Path
    pids: list[int]

    def node(self, number: int) -> list[str]:
        return ["--data", str(self.data / f"node-{number}")]


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    data, first = tmp_path_factory.mktemp("cluster"), free_port_range(40)
    with started("dev", "--nodes", "3", "--base-port", str(first), "--data", str(data), "--revive", "3600") as process:
        lines = read_until(process, b"ready")
        pids = [int(number) for line in lines for number in re.findall(rb"process (\d+)", line)]
        yield Cluster("redis://" + ",".join(f"127.0.0.1:{first + at}" for at in range(3)), data, pids)


def findings(cluster: Cluster) -> list[dict[str, str]]:
    """What the doctor says at node 1, but for what other programs do to this machine."""
    found = ask(cluster.data / "node-1", "/api/doctor")[1]["findings"]
    return [finding for finding in found if finding["trouble"] not in OF_OTHERS]


@pytest.mark.timeout(LOAD_S + 300)
def test_a_cluster_under_load_is_healthy_until_a_node_dies(cluster: Cluster) -> None:
    count = str(LOAD_S * RATE)
    with started("bench", "--msgs", count, "--rate", str(RATE), "--subscribers", "3", "--url", cluster.url) as load:
        until = time.monotonic() + LOAD_S - 2
        while time.monotonic() < until:
            assert findings(cluster) == []
            threading.Event().wait(1.0)
        until = time.monotonic() + DEADLINE_S
        shown = ""
        while not re.search(r"^bench +\d", shown, re.MULTILINE):  # a channel is shown after a whole period
            assert time.monotonic() < until, shown
            shown = riverbus("top", "--once", *cluster.node(2)).stdout.decode()
        assert load.wait(DEADLINE_S) == 0
    assert findings(cluster) == []

    os.kill(cluster.pids[2], signal.SIGKILL)
    until = time.monotonic() + DEADLINE_S
    while "3" in ask(cluster.data / "node-1", "/api/status")[1]["nodes"]:
        assert time.monotonic() < until
    told = riverbus("doctor", *cluster.node(1), code=2).stdout.decode().splitlines()
    assert told[0].startswith("broken\tnode 3 does not answer")
    assert told[0].endswith("riverbus member replace 3")
    told_by_any = riverbus("doctor", "--json", "--data", str(cluster.data), code=2)  # the directory of `riverbus dev`
    assert json.loads(told_by_any.stdout)["silent"] == ["3"]


@contextmanager
def on_a_terminal(*arguments: str) -> Iterator[int]:
    """A terminal of 80 columns on which the command runs. It has to end by itself."""
    pid, terminal = pty.fork()
    if pid == 0:
        os.execvpe(
            PROGRAM[0], [*PROGRAM, *arguments], {**environment(), "TERM": "xterm", "COLUMNS": "80", "LINES": "24"}
        )
    try:
        yield terminal
        until = time.monotonic() + DEADLINE_S
        while os.waitpid(pid, os.WNOHANG)[0] == 0:
            _read(terminal)
            assert time.monotonic() < until
        pid = 0
    finally:
        if pid:
            os.kill(pid, signal.SIGKILL)
            os.waitpid(pid, 0)
        os.close(terminal)


def _read(terminal: int) -> bytes:
    """What the command has written since; nothing at its end."""
    if not select.select([terminal], [], [], 0.1)[0]:
        return b""
    try:
        return os.read(terminal, 65_536)
    except OSError:
        return b""


def read_screen(terminal: int, *texts: str) -> None:
    """Until all texts were on the screen."""
    seen, until = "", time.monotonic() + DEADLINE_S
    while not all(text in seen for text in texts):
        seen += re.sub(r"\x1b\[[0-9;?]*[a-zA-Z]", "", _read(terminal).decode(errors="replace"))
        assert time.monotonic() < until, seen[-4000:]


def test_top_goes_on_while_a_node_is_dead_and_heeds_its_keys(cluster: Cluster) -> None:
    with on_a_terminal("top", "--interval", "200ms", *cluster.node(1)) as terminal:
        read_screen(terminal, "2 nodes, 1 silent", "no answer", "q quit   s sort (by bytes)")
        os.write(terminal, b"s")
        read_screen(terminal, "s sort (by messages)")
        os.write(terminal, b"/ben\n")
        read_screen(terminal, "only: ben (Esc: all)")
        os.write(terminal, b"q")


def test_both_say_which_node_does_not_answer(cluster: Cluster, tmp_path: Path) -> None:
    assert b"no node answers at" in riverbus("doctor", "--data", str(tmp_path), code=2).stderr
    assert b"no node answers at" in riverbus("top", "--once", "--data", str(tmp_path), code=1).stderr
    with on_a_terminal("top", "--interval", "200ms", *cluster.node(3)) as terminal:
        read_screen(terminal, "trying again")
        os.write(terminal, b"q")


def test_a_terminal_shows_names_and_messages_as_they_are(cluster: Cluster) -> None:
    name, texts = "room [/a]", ["done [/b]", "json [null, 1]", "deploy :warning: x", r"a title: \x1b]0;x\x07"]
    for text in (*texts[:3], "a title: \x1b]0;x\x07"):
        riverbus("pub", name, text, "--url", cluster.url)
    for command in (["log", name], ["sub", name, "--since", "0-0", "--count", "4"]):
        with on_a_terminal(*command, "--url", cluster.url) as terminal:
            read_screen(terminal, name, *texts)
    with on_a_terminal("explain", name, *cluster.node(1)) as terminal:
        read_screen(terminal, *texts[:3], r"\x1b]0;x\x07")
    with on_a_terminal("channels", "--url", cluster.url) as terminal:
        read_screen(terminal, name)

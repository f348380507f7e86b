"""`riverbus doctor` and `riverbus top` on a cluster of three processes that has load, and then loses a node.

The long form has ten minutes of load, in which nothing may be named but what other programs do to this machine.
"""

from __future__ import annotations

import json
import os
import re
import select
import signal
import subprocess
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import NamedTuple

import pytest

from riverbus.cli.admin_client import ask
from tests.kit.deadlines import deadline
from tests.kit.processes import (
    DEADLINE_S,
    PROGRAM,
    dev,
    environment,
    riverbus,
    started,
)

pytestmark = pytest.mark.full

RATE = 1000
OF_OTHERS = {"stolen", "crowded"}  # a machine that has other work, too
OF_SPEED = {"flush_slow", "flush_stalled", "loop_held", "busy_channel", "behind"}  # the long form rules them out


class Cluster(NamedTuple):
    url: str
    data: Path
    pids: list[int]

    def node(self, number: int) -> list[str]:
        return ["--data", str(self.data / f"node-{number}")]


@contextmanager
def three_nodes(data: Path) -> Iterator[Cluster]:
    with dev(data, "--revive", "3600") as (url, _, lines, _):
        yield Cluster(url, data, [int(number) for line in lines for number in re.findall(r"process (\d+)", line)])


def kill_node_3(cluster: Cluster) -> None:
    os.kill(cluster.pids[2], signal.SIGKILL)
    until = time.monotonic() + deadline(DEADLINE_S)
    while "3" in ask(cluster.data / "node-1", "/api/status")[1]["nodes"]:
        assert time.monotonic() < until


@pytest.fixture
def healthy(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    with three_nodes(tmp_path_factory.mktemp("healthy")) as found:
        yield found


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    """Its node 3 is dead."""
    with three_nodes(tmp_path_factory.mktemp("cluster")) as found:
        kill_node_3(found)
        yield found


def findings(cluster: Cluster, ignored: set[str]) -> list[dict[str, str]]:
    """What the doctor says at node 1."""
    found = ask(cluster.data / "node-1", "/api/doctor")[1]["findings"]
    return [finding for finding in found if finding["trouble"] not in ignored]


@pytest.mark.timeout(900)
def test_a_cluster_under_load_is_healthy_until_a_node_dies(healthy: Cluster, is_long: bool) -> None:
    cluster, load_s = healthy, 600 if is_long else 3
    ignored = OF_OTHERS if is_long else OF_OTHERS | OF_SPEED
    count = str(load_s * RATE)
    with started("bench", "--msgs", count, "--rate", str(RATE), "--subscribers", "3", "--url", cluster.url) as load:
        until = time.monotonic() + load_s - 2
        while time.monotonic() < until:
            assert findings(cluster, ignored) == []
            threading.Event().wait(1.0)
        until = time.monotonic() + deadline(DEADLINE_S)
        shown = ""
        while not re.search(r"^bench +\d", shown, re.MULTILINE):  # a channel is shown after a whole period
            assert time.monotonic() < until, shown
            shown = riverbus("top", "--once", *cluster.node(2)).stdout.decode()
        assert load.wait(deadline(DEADLINE_S)) == 0
    assert findings(cluster, ignored) == []

    kill_node_3(cluster)
    told = riverbus("doctor", *cluster.node(1), code=2).stdout.decode().splitlines()
    assert told[0].startswith("broken\tnode 3 does not respond")
    assert told[0].endswith("riverbus member replace 3")
    told_by_any = riverbus("doctor", "--json", "--data", str(cluster.data), code=2)  # the directory of `riverbus dev`
    assert json.loads(told_by_any.stdout)["silent"] == ["3"]


@contextmanager
def on_a_terminal(*arguments: str) -> Iterator[int]:
    """A terminal of 80 columns on which the command runs. It has to end by itself."""
    terminal, theirs = os.openpty()
    variables = {**environment(), "TERM": "xterm", "COLUMNS": "80", "LINES": "24"}
    process = subprocess.Popen([*PROGRAM, *arguments], env=variables, preexec_fn=lambda: os.login_tty(theirs))
    os.close(theirs)
    try:
        yield terminal
        until = time.monotonic() + deadline(DEADLINE_S)
        while process.poll() is None:
            _read(terminal)
            assert time.monotonic() < until
    finally:
        process.kill()
        process.wait()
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
    seen, until = "", time.monotonic() + deadline(DEADLINE_S)
    while not all(text in seen for text in texts):
        seen += re.sub(r"\x1b\[[0-9;?]*[a-zA-Z]", "", _read(terminal).decode(errors="replace"))
        assert time.monotonic() < until, seen[-4000:]


def test_top_goes_on_while_a_node_is_dead_and_heeds_its_keys(cluster: Cluster) -> None:
    with on_a_terminal("top", "--interval", "200ms", *cluster.node(1)) as terminal:
        read_screen(terminal, "2 nodes, 1 unreachable", "no response", "q quit   s sort (by bytes)")
        os.write(terminal, b"s")
        read_screen(terminal, "s sort (by messages)")
        os.write(terminal, b"/ben\n")
        read_screen(terminal, "only: ben (Esc: all)")
        os.write(terminal, b"q")


def test_both_say_which_node_does_not_answer(cluster: Cluster, tmp_path: Path) -> None:
    assert b"no node answers at" in riverbus("doctor", "--data", str(tmp_path), code=2).stderr
    assert b"no node answers at" in riverbus("top", "--once", "--data", str(tmp_path), code=1).stderr
    with on_a_terminal("top", "--interval", "200ms", *cluster.node(3)) as terminal:
        read_screen(terminal, "retrying")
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

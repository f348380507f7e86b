"""A fork of the launcher behaves as a fresh interpreter does."""

import os
import signal
import subprocess
from pathlib import Path

import pytest

from tests.kit import launcher, processes
from tests.kit.cluster import running

pytestmark = pytest.mark.linux


def from_proc(node, name):
    return Path(f"/proc/{node.process.pid}/{name}").read_text()


@pytest.mark.parametrize("words", [["pub", "--help"], ["no-such-command"], ["config", "check", "--config", "bad.toml"]])
def test_a_fork_prints_and_ends_as_a_fresh_interpreter(tmp_path, words):
    (tmp_path / "bad.toml").write_text("[no_such_section]\n")
    options = {"cwd": tmp_path, "env": processes.environment() | {"COLUMNS": "63"}, "capture_output": True}
    forked = launcher.run([*launcher.PROGRAM, *words], **options)
    fresh = launcher.run([*launcher.PROGRAM, *words], is_fresh=True, **options)
    assert vars(forked) == vars(fresh)


@pytest.mark.skipif(not launcher.CAN_FORK, reason="only Linux lets a process adopt another")
@pytest.mark.parametrize(("number", "code"), [(signal.SIGINT, 0), (signal.SIGKILL, -signal.SIGKILL)])
async def test_a_node_is_a_fork_and_our_child_and_gets_signals(tmp_path, number, code):
    async with running(tmp_path, count=1) as cluster:
        node = cluster.node(1)
        assert "launcher_process" in from_proc(node, "cmdline")
        assert f"PPid:\t{os.getpid()}\n" in from_proc(node, "status")
        assert await node.stop(number) == code


def test_a_variable_that_python_reads_at_its_start_takes_effect():
    environment = os.environ | {"PYTHONPROFILEIMPORTTIME": "1"}
    done = launcher.run([*launcher.PROGRAM, "--version"], env=environment, stderr=subprocess.PIPE, text=True)
    assert "riverbus.cli.main" in done.stderr

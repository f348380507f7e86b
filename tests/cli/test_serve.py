"""`serve`, `dev` and `config` as processes: what they print, how they end, and what they leave behind."""

from __future__ import annotations

import json
import os
import re
import signal
import socket
import subprocess
from pathlib import Path

import pytest
from typer.testing import CliRunner

from riverbus.cli.admin_client import ask
from riverbus.cli.main import app
from riverbus.limits import SHARDS_DEFAULT
from riverbus.runtime.config.units import Address, parse_address
from tests.kit import launcher
from tests.kit.deadlines import deadline
from tests.kit.polling import wait_readable
from tests.kit.ports import free_port_range
from tests.kit.processes import (
    DEADLINE_S,
    DEV_PORTS,
    dev,
    free_listeners,
    node,
    read_line,
    riverbus,
    serve_arguments,
    stop,
)


@pytest.mark.full
def test_config_default_is_accepted_by_config_check(tmp_path: Path) -> None:
    file = tmp_path / "riverbus.toml"
    file.write_bytes(riverbus("config", "default").stdout)
    assert riverbus("config", "check", str(file)).stdout.endswith(b": ok\n")
    file.write_text("[node]\nsherds = 1\n")
    done = riverbus("config", "check", str(file), code=2)
    assert b"did you mean 'node.shards'?" in done.stderr
    found = json.loads(riverbus("config", "check", str(file), "--json", code=2).stdout)
    assert found["ok"] is False
    assert len(found["problems"]) == 1


@pytest.mark.full
def test_serve_refuses_a_wrong_configuration_with_code_2(tmp_path: Path) -> None:
    data = str(tmp_path / "data")
    done = riverbus("serve", "--data", data, "--resp", "0.0.0.0:6380", code=2)
    assert b"can be reached from a network" in done.stderr
    done = riverbus("serve", "--data", data, "--shards", "0", code=2)
    assert b"node.shards" in done.stderr
    done = riverbus("serve", "--data", data, "--secret-file", str(tmp_path / "none"), code=2)
    assert b"No such file" in done.stderr
    assert not (tmp_path / "data" / "log").exists()


def last_line(done: subprocess.CompletedProcess[bytes]) -> tuple[str, str]:
    """Of a log that is no terminal: what happened, and why."""
    line = json.loads(done.stderr.splitlines()[-1])
    assert line["level"] == "critical"
    return line["event"], line["reason"]


@pytest.mark.full
def test_serve_says_which_address_is_taken(tmp_path: Path) -> None:
    ports = free_listeners()
    taken = ports["resp"]
    with socket.create_server(("127.0.0.1", taken)):
        done = riverbus("serve", *serve_arguments(tmp_path, ports), code=1)
    assert last_line(done) == ("the node stops", f"cannot listen on 127.0.0.1:{taken}: Address already in use")


@pytest.mark.full
def test_what_was_published_is_there_after_a_stop_and_a_start(tmp_path: Path) -> None:
    with node(tmp_path / "data") as (url, _):
        (id_,) = riverbus("pub", "chat", "hi", "--url", url).stdout.split()
    with node(tmp_path / "data") as (url, _):
        found = json.loads(riverbus("log", "chat", "--json", "--url", url).stdout)
    assert (found["id"].encode(), found["payload"]) == (id_, "hi")
    data = (tmp_path / "data", *(tmp_path / "data").rglob("*"))
    assert [path for path in data if path.stat().st_mode & 0o077] == [], "others can't read it"


@pytest.mark.full
def test_a_damaged_log_is_named_by_its_directory(tmp_path: Path) -> None:
    with node(tmp_path) as (url, _):
        riverbus("pub", "chat", "hi", "--url", url)
    (log,) = (tmp_path / "log").glob("*.raftlog")
    data = bytearray(log.read_bytes())
    data[len(data.rstrip(b"\0")) // 2] ^= 1
    log.write_bytes(data)
    done = riverbus("serve", *serve_arguments(tmp_path, free_listeners()), code=1)
    event, reason = last_line(done)
    assert event == "the node stops"
    assert reason.startswith(f"the log in {tmp_path}: ")


@pytest.mark.full
def test_dev_runs_a_cluster_suggests_what_works_revives_nodes_and_stops_it_all(tmp_path: Path) -> None:
    with dev(tmp_path / "dev", "--revive", "0.5") as (_, first, lines, process):
        introduced = [re.findall(r"redis://(\S+)  http://(\S+?)/metrics  process (\d+)", line) for line in lines]
        nodes = [match[0] for match in introduced if match]
        assert [parse_address(resp).port for resp, _, _ in nodes] == [first, first + 1, first + 2]
        assert all(ask(parse_address(admin), "/readyz")[0] == 200 for _, admin, _ in nodes)
        riverbus("pub", "chat", "hi", "--url", f"redis://{nodes[0][0]}")
        assert riverbus("log", "chat", "--url", f"redis://{nodes[2][0]}").stdout == b"hi\n"
        assert (tmp_path / "dev" / "secret").stat().st_mode & 0o777 == 0o600

        commands = [line[len("try: ") :] for line in lines if line.startswith("try: ")]
        assert len(commands) >= 4
        for command in commands:
            if " sub " not in command:  # which goes on for ever
                subprocess.run(
                    ["sh", "-c", command], check=True, cwd="/", env={"PATH": os.defpath}, timeout=deadline(DEADLINE_S)
                )

        os.kill(int(nodes[1][2]), signal.SIGKILL)
        assert read_line(process) == b"node 2 was killed by signal 9; restarting it in 0.5 s"
        assert read_line(process).startswith(b"node 2 is restarting")
        assert read_line(process) == b"node 2 is ready again and has caught up"
        assert riverbus("log", "chat", "--url", f"redis://{nodes[1][0]}").stdout.startswith(b"hi\n")
        os.kill(int(nodes[2][2]), signal.SIGKILL)
        assert read_line(process).startswith(b"node 3 was killed")
        assert read_line(process).startswith(b"node 3 is restarting")
        assert stop(process, signal.SIGINT) == 0  # with a node that is not up yet
    for resp, _, _ in nodes:
        with pytest.raises(OSError):
            socket.create_connection(parse_address(resp))


@pytest.mark.full
def test_no_node_outlives_a_dev_that_is_killed(tmp_path: Path) -> None:
    with dev(tmp_path, nodes=2) as (_, _, lines, process):
        pids = [int(number) for line in lines for number in re.findall(r"process (\d+)", line)]
        assert len(pids) == 2
        watched = [launcher.pidfd_open(pid) for pid in pids]
        process.kill()
        for descriptor in watched:
            with os.fdopen(descriptor) as file:
                assert _ends(file.fileno())


def _ends(process_descriptor: int) -> bool:
    return wait_readable(process_descriptor, deadline(DEADLINE_S))


@pytest.mark.full
def test_a_node_of_dev_that_cannot_start_ends_it_with_its_words(tmp_path: Path) -> None:
    first = free_port_range(DEV_PORTS)
    with socket.create_server(("127.0.0.1", first + 1)):
        done = riverbus("dev", "--nodes", "2", "--base-port", str(first), "--data", str(tmp_path), code=1)
    assert b"node 2 ended with code 1" in done.stderr
    assert b"in use" in done.stderr
    (tmp_path / "node-2.log").write_text("what a former life said\n")
    with socket.create_server(("127.0.0.1", first + 1)):
        done = riverbus("dev", "--nodes", "2", "--base-port", str(first), "--data", str(tmp_path), code=1)
    assert b"former life" not in done.stderr
    with pytest.raises(OSError):
        ask(Address("127.0.0.1", first + 20), "/livez")


@pytest.mark.full
def test_dev_is_not_ready_because_another_cluster_is(tmp_path: Path) -> None:
    with dev(tmp_path / "one", nodes=1) as (_, first, _, process):
        done = riverbus("dev", "--nodes", "1", "--base-port", str(first), "--data", str(tmp_path / "two"), code=1)
        assert b"ready" not in done.stdout.splitlines()
        assert b"node 1 ended with code 1\n" in done.stderr
        assert b"cannot listen on" in done.stderr
        assert stop(process) == 0


@pytest.mark.full
def test_dev_asks_its_nodes_with_the_token_that_the_configuration_gives_them(tmp_path: Path) -> None:
    file = tmp_path / "riverbus.toml"
    file.write_text('[admin]\ntoken = "a token for operators"\n')
    with dev(tmp_path / "data", "--config", str(file), nodes=1) as (_, first, lines, process):
        assert lines[0].startswith("node 1: redis://")
        admin = Address("127.0.0.1", first + 20)
        assert ask(admin, "/status")[0] == 401
        assert stop(process) == 0
    file.write_text("[limits]\nsesions = 3\n")
    done = riverbus("dev", "--nodes", "1", f"--base-port={first}", f"--data={tmp_path}", "--config", str(file), code=2)
    assert done.stderr.startswith(f"riverbus: {file}: limits.sesions: unknown key; did you mean".encode())


def test_a_wrong_flag_is_named_as_it_was_written(tmp_path: Path) -> None:
    done = riverbus("serve", "--data", str(tmp_path), "--resp", "nowhere", "--node-id", "0", code=2)
    assert done.stderr.splitlines() == [
        b"riverbus: --node-id (node.id): must be at least 1, got 0",
        b"riverbus: --resp (resp.listen): must be HOST:PORT, got 'nowhere'",
    ]


def test_the_help_names_the_number_of_shards_that_a_new_cluster_gets() -> None:
    _, _, shards = CliRunner().invoke(app, ["serve", "--help"]).output.partition("--shards")
    assert f"[default: ({SHARDS_DEFAULT})]" in shards.partition("--config")[0]

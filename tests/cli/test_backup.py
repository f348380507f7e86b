"""`riverbus backup`, `restore` and `salvage` as an operator runs them, with what can go wrong."""

from __future__ import annotations

import io
import json
import os
import signal
import socket
import subprocess
import sys
import threading
from pathlib import Path

import pytest
import redis

from riverbus.core.state.backup import BackupReader, states
from riverbus.runtime.disk.files import new_file
from riverbus.runtime.disk.restore import member_of
from tests.kit.deadlines import deadline
from tests.kit.processes import DEADLINE_S, PROGRAM, environment, node, riverbus
from tests.runtime.disk.backups import small_backup

pytestmark = pytest.mark.full


def test_a_backup_goes_through_pipes_into_a_new_node(tmp_path: Path) -> None:
    data, new = tmp_path / "data", tmp_path / "new"
    with node(data) as (url, _):
        client = redis.Redis.from_url(url)
        client.xadd("orders", {"item": "tea"}, "5-0")
        client.xgroup_create("orders", "packers", 0)
        client.xreadgroup("packers", "ann", {"orders": ">"})
        client.set("key", "value", ex=1000)
        client.acl_setuser("ann", enabled=True, passwords=["+secret"], commands=["+get"], keys=["key"])
        backup = riverbus("backup", "save", "-", "--data", str(data)).stdout
        saved = json.loads(riverbus("backup", "save", str(tmp_path / "file"), "--data", str(data), "--json").stdout)
        assert saved["bytes"] == (tmp_path / "file").stat().st_size
        assert (tmp_path / "file").stat().st_mode & 0o777 == 0o600
    shown = json.loads(riverbus("backup", "verify", "-", "--json", stdin=backup).stdout)
    assert sum(shard["keys"] for shard in shown["shards"]) == 2
    assert b"riverbus serve --data" in riverbus("restore", "-", "--data", str(new), stdin=backup).stdout
    with node(new) as (url, _):
        client = redis.Redis.from_url(url)
        assert client.get("key") == b"value"
        assert 0 < client.ttl("key") <= 1000
        assert redis.Redis.from_url(url, username="ann", password="secret").get("key") == b"value"
        assert client.xpending("orders", "packers")["pending"] == 1
        assert client.xrange("orders") == [(b"5-0", {b"item": b"tea"})]


def test_signals_cost_a_backup_in_an_unbuffered_pipe_no_bytes(tmp_path: Path) -> None:
    command = [*PROGRAM, "backup", "save", "-", "--data", str(tmp_path)]
    with node(tmp_path) as (url, _), redis.Redis.from_url(url) as client:
        client.set("key", os.urandom(1_000_000))
        with subprocess.Popen(
            command, stdout=subprocess.PIPE, env=environment() | {"PYTHONUNBUFFERED": "1"}
        ) as process:
            content = b""
            for _ in range(20):
                content += process.stdout.read(16_384)
                process.send_signal(signal.SIGALRM)  # as the command's own timer does
            content += process.stdout.read()
    assert sum(machine.key_count for _, machine in states(BackupReader(io.BytesIO(content)))) == 1


@pytest.mark.linux
def test_no_file_is_replaced_and_none_is_left_half_written(tmp_path: Path) -> None:
    data = tmp_path / "data"
    (tmp_path / "link").symlink_to(tmp_path / "nowhere")
    (tmp_path / "kept").write_bytes(b"an older backup")
    with pytest.raises(FileExistsError), new_file(tmp_path / "link"):
        pass
    with node(data) as (_, admin):
        refused = riverbus("backup", "save", str(tmp_path / "kept"), "--data", str(data), code=1)
        assert b"exists already" in refused.stderr
        assert (tmp_path / "kept").read_bytes() == b"an older backup"
        refused = riverbus("backup", "save", str(tmp_path / "nowhere" / "file"), "--data", str(data), code=1)
        assert b"nowhere: there is no such directory" in refused.stderr
        assert b"admin.operator_token" in riverbus("backup", "save", "x", "--admin", admin, code=1).stderr
        with open("/dev/full", "wb") as full:
            done = subprocess.run(
                [*PROGRAM, "backup", "save", "-", "--data", str(data)],
                stdout=full, stderr=subprocess.PIPE, timeout=deadline(DEADLINE_S), env=environment(), check=False,
            )  # fmt: skip
        assert (done.returncode, b"No space left" in done.stderr, b"Traceback" in done.stderr) == (1, True, False)
    gone = riverbus("backup", "save", str(tmp_path / "new"), "--data", str(data), code=1)
    assert b"no node runs with this data directory" in gone.stderr
    assert sorted(path.name for path in tmp_path.iterdir()) == ["data", "kept", "link"]


@pytest.mark.parametrize("command", [("backup", "verify", "FILE"), ("restore", "FILE", "--data", "NEW")])
def test_a_file_that_is_no_whole_backup_is_refused_with_its_fault(command: tuple[str, ...], tmp_path: Path) -> None:
    file = small_backup(tmp_path / "file")
    places = {"FILE": str(file), "NEW": str(tmp_path / "new")}
    os.truncate(file, file.stat().st_size - 1)
    refused = riverbus(*(places.get(word, word) for word in command), code=1)
    assert b"truncated after" in refused.stderr
    assert [path.name for path in tmp_path.iterdir()] == ["file"]


def test_salvage_writes_nothing_until_the_operator_has_typed_how_many_nodes_are_missing(tmp_path: Path) -> None:
    one, data, out = small_backup(tmp_path / "one"), tmp_path / "data", tmp_path / "out"
    riverbus("restore", str(one), "--data", str(data))
    for typed in (b"1\n", b""):
        refused = riverbus("salvage", str(out), str(data), stdin=typed, code=1)
        assert b"missing voters: none (0 of 1)" in refused.stderr
        assert not out.exists()
    riverbus("salvage", str(out), str(data), stdin=b"0\n")
    rows = [[member_of(*shard) for shard in states(BackupReader(io.BytesIO(file.read_bytes())))] for file in (one, out)]
    assert rows[0] == rows[1]


@pytest.mark.parametrize("sent", [b"8\r\nRBBAC", b"8\r\nRBBACKUP\r\n", b""])
def test_a_node_that_dies_while_it_sends_a_backup_leaves_no_file(sent: bytes, tmp_path: Path) -> None:
    with socket.create_server(("127.0.0.1", 0)) as listening:

        def answer() -> None:
            connection, _ = listening.accept()
            with connection:
                connection.recv(65_536)
                connection.sendall(sent and b"HTTP/1.1 200 OK\r\ntransfer-encoding: chunked\r\n\r\n" + sent)

        thread = threading.Thread(target=answer)
        thread.start()
        address = f"127.0.0.1:{listening.getsockname()[1]}"
        refused = riverbus("backup", "save", str(tmp_path / "file"), "--admin", address, code=1)
        thread.join()
    assert address.encode() in refused.stderr
    assert not list(tmp_path.iterdir())


_ENDED_WHILE_IT_WAITS = """
import os, pathlib, signal, sys, threading
from riverbus.cli import run

def end():
    main = pathlib.Path(f"/proc/self/task/{threading.main_thread().native_id}/stat")
    looks = 0
    while looks < 100 or not os.listdir(os.path.dirname(sys.argv[3])):
        looks = looks + 1 if main.read_text().split()[2] == "S" else 0
    KILL

threading.Thread(target=end).start()
run()
"""


@pytest.mark.parametrize(
    "kill",
    [
        "os.kill(os.getpid(), signal.SIGTERM)",
        # Wakes no call of the main thread. Neither does a signal that comes just before the call.
        "signal.pthread_kill(threading.get_ident(), signal.SIGTERM)",
    ],
)
@pytest.mark.linux
def test_a_command_that_is_told_to_end_leaves_no_half_file(kill: str, tmp_path: Path) -> None:
    """SIGTERM is what a timer's time limit sends."""
    program = [sys.executable, "-c", _ENDED_WHILE_IT_WAITS.replace("KILL", kill), "backup", "save"]
    with socket.create_server(("127.0.0.1", 0)) as listening:
        address = f"127.0.0.1:{listening.getsockname()[1]}"
        with subprocess.Popen([*program, str(tmp_path / "file"), "--admin", address], env=environment()) as process:
            connection, _ = listening.accept()
            with connection:
                connection.recv(65_536)
                connection.sendall(b"HTTP/1.1 200 OK\r\ntransfer-encoding: chunked\r\n\r\n8\r\nRBBACKUP\r\n")
                assert process.wait(deadline(DEADLINE_S)) == 128 + signal.SIGTERM
    assert not list(tmp_path.iterdir())


def test_no_node_is_asked_for_a_backup_that_has_no_place(tmp_path: Path) -> None:
    """The node would take snapshots. It may also count the backup as made, and then nobody is told that none is."""
    refused = riverbus("backup", "save", str(tmp_path / "nowhere" / "file"), "--data", str(tmp_path), code=1)
    assert b"nowhere: there is no such directory" in refused.stderr

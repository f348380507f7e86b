"""A real node on the portable forms of both languages, as it would run on macOS."""

import subprocess
import sys

import pytest

from tests.kit.cluster import make_cluster, supervised
from tests.kit.processes import riverbus
from tests.kit.waiting import until


@pytest.mark.full
async def test_a_node_publishes_runs_a_script_snapshots_and_restarts(tmp_path, monkeypatch):
    monkeypatch.setenv("_RIVERBUS_PORTABLE", "1")
    cluster = make_cluster(tmp_path, 1, config='[limits]\nsnapshot_log = "64KiB"')
    [node] = cluster.nodes
    node.put_data_at(tmp_path / ("too long for the address of a socket " * 3).strip())
    async with supervised(cluster):
        await cluster.start()
        async with cluster.connect() as bus:
            for number in range(50):
                await bus.publish("chat", b"%4000d" % number)
            await until(lambda: any(node.data.rglob("*.snap")), "there is a snapshot")
            assert await bus.execute("EVAL", "return redis.call('INCRBY', KEYS[1], 7)", 1, "count") == 7
            history = await bus.execute("XRANGE", "chat", "-", "+", "CHANNEL")
            assert len(history) == 50
        riverbus("backup", "save", str(tmp_path / "backup"), "--data", str(node.data))
        await node.kill()
        await cluster.start()
        async with cluster.connect() as bus:
            assert await bus.execute("XRANGE", "chat", "-", "+", "CHANNEL") == history
            assert await bus.execute("GET", "count") == b"7"
        assert await node.stop() == 0


@pytest.mark.linux
@pytest.mark.parametrize(("switch", "expected"), [("1", "portable socket:"), ("", "linux anon_inode:[eventfd]")])
def test_the_switch_reaches_both_languages(tmp_path, monkeypatch, switch, expected):
    monkeypatch.setenv("_RIVERBUS_PORTABLE", switch)
    program = (
        "import os, sys; from riverbus import _native, system; log = _native.Log.open(sys.argv[1]);"
        "print(system.sync_data.__module__, os.readlink(f'/proc/self/fd/{log.fileno()}'))"
    )
    assert expected in subprocess.check_output([sys.executable, "-c", program, tmp_path], text=True)


@pytest.mark.full
@pytest.mark.variation
def test_the_log_and_the_clients_sockets_pass_their_own_tests(monkeypatch, pytestconfig, tmp_path):
    monkeypatch.setenv("_RIVERBUS_PORTABLE", "1")
    files = [
        "tests/native/log/test_contract.py",
        "tests/native/test_sockets.py",
        "tests/runtime/clients",
        "tests/runtime/disk/test_snapshots.py",
    ]
    command = [sys.executable, "-m", "pytest", "-q", f"--basetemp={tmp_path}", *files]
    assert subprocess.call(command, cwd=pytestconfig.rootpath) == 0

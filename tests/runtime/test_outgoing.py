"""A host whose name or address never answers delays only the connections to that host."""

import asyncio
import os
import shutil
import socket
import subprocess
import sys
import threading
from contextlib import ExitStack

import pytest

from riverbus import system
from riverbus.runtime import outgoing
from riverbus.runtime.blocking import SharedCalls
from riverbus.runtime.pusher import jwks
from riverbus.runtime.turn import Turn
from tests.deploy.containers import MAKE_NETWORK, PATH
from tests.kit.deadlines import deadline, within
from tests.kit.ports import free_ports
from tests.kit.programs import need
from tests.kit.waiting import until


class Closing(asyncio.Protocol):
    def connection_made(self, transport):
        self.peer = transport.get_extra_info("peername")
        transport.close()


async def connect(host, port):
    await outgoing.connect(protocol := Closing(), host, port, None)
    await asyncio.sleep(0)
    return protocol.peer


@pytest.fixture
def port():
    with socket.create_server(("127.0.0.1", 0)) as listening:
        yield listening.getsockname()[1]


@pytest.mark.uvloop
async def test_hanging_lookups_delay_no_other_host_and_no_thread_pool(hanging_names, port):
    hosts = [f"{number}.hangs.test" for number in range(100)]
    hung = [asyncio.create_task(connect(host, port)) for host in hosts * 3]
    await until(lambda: len(hanging_names.asked) >= 100, "all lookups have started")
    async with within(20):
        assert await connect("works.test", port) == ("127.0.0.1", port)
        assert await asyncio.to_thread(abs, -1) == 1
    hung.pop(0).cancel()
    hanging_names.give_up.set()
    errors = await asyncio.gather(*hung, return_exceptions=True)
    assert {(type(error), error.errno) for error in errors} == {(socket.gaierror, socket.EAI_AGAIN)}
    assert sorted(hanging_names.asked) == sorted([*hosts, "works.test"])


async def test_addresses_are_cached_until_connecting_fails(hanging_names, port):
    for _ in range(3):
        await connect("cached.test", port)
    assert len(hanging_names.asked) == 1
    with pytest.raises(ConnectionRefusedError):
        await connect("cached.test", free_ports(1)[0])
    await connect("cached.test", port)
    assert len(hanging_names.asked) == 2


async def test_results_expire_and_errors_are_not_cached():
    outcomes = iter(["x", "1", "2"])
    calls = SharedCalls(lambda _: int(next(outcomes)), "test", cache_s=0)
    with pytest.raises(ValueError, match="invalid literal"):
        await calls.call("a")
    assert [await calls.call("a"), await calls.call("a")] == [1, 2]


@pytest.mark.skipif(sys.platform != "linux", reason="needs 127.0.0.2, and a full backlog that drops connections")
@pytest.mark.uvloop
async def test_silent_addresses_are_skipped_with_two_sockets_at_most(port, monkeypatch):
    addresses = ["127.0.0.2"] * 4 + ["127.0.0.3", "127.0.0.1"]
    found = [(socket.AF_INET, socket.SOCK_STREAM, 0, "", (address, 0)) for address in addresses]
    with ExitStack() as stack:
        stack.enter_context(socket.create_server(("127.0.0.2", port), backlog=0))
        stack.enter_context(socket.create_connection(("127.0.0.2", port)))
        stack.enter_context(socket.socket()).bind(("127.0.0.3", port))  # refuses
        monkeypatch.setattr(socket, "getaddrinfo", lambda *_, **__: found)
        before, connecting = system.open_files(), asyncio.create_task(connect("several.test", port))
        async with within(20):
            while not (await asyncio.wait([connecting], timeout=0.1))[0]:
                assert system.open_files() <= before + 3  # libuv opens a spare descriptor with its first socket
        assert connecting.result() == ("127.0.0.1", port)


async def test_key_files_that_hang_do_not_occupy_the_default_executor(monkeypatch):
    reading, mounted, fetched = [], threading.Event(), []
    monkeypatch.setattr(jwks, "_read_file", lambda path: (reading.append(path), mounted.wait(deadline(60)), b"{}")[2])
    fetcher = jwks.JwksFetcher(Turn(asyncio.get_running_loop(), lambda: None, lambda: None))
    try:
        for number in range(40):
            fetcher.fetch(f"/keys/{number}", None, fetched.append)
        await until(lambda: len(reading) == 40, "all files are being read")
        assert await asyncio.to_thread(abs, -1) == 1
    finally:
        mounted.set()
        await fetcher.close()


@pytest.mark.full
def test_a_cluster_works_while_a_name_server_never_answers(tmp_path):
    need("unshare", shutil.which("ip", path=PATH) or "ip")
    isolated = [*MAKE_NETWORK, "--mount-proc"]
    if subprocess.run([*isolated, "true"], capture_output=True, check=False).returncode:
        pytest.skip("this kernel does not let its users make namespaces")
    (tmp_path / "resolv.conf").write_text("nameserver 127.0.0.1\nsearch works.test\noptions timeout:30 attempts:5\n")
    (tmp_path / "nsswitch.conf").write_text("hosts: files dns\n")
    (tmp_path / "hosts").write_text("127.0.0.1 localhost listed.hangs.test\n")
    script = """
        ip link set lo up
        for file in resolv.conf nsswitch.conf hosts; do mount --bind "$1/$file" "/etc/$file"; done
        if [ -d /var/run/nscd ]; then mount -t tmpfs none /var/run/nscd; fi
        "$0" -m tests.runtime.silent_name_server "$1"
    """
    done = subprocess.run(
        [*isolated, "sh", "-ec", script, sys.executable, tmp_path],
        env=os.environ | {"PATH": PATH, "no_proxy": "*"},
        capture_output=True,
        text=True,
        timeout=deadline(140),  # less than a lookup takes to fail
        check=False,
    )
    assert done.returncode == 0, done.stdout + done.stderr

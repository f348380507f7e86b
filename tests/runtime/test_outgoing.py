"""A host whose name or address never answers delays only the connections to that host."""

import asyncio
import gc
import os
import shutil
import socket
import subprocess
import sys
import threading
import warnings
from contextlib import ExitStack, suppress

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


@pytest.fixture
def host_with(monkeypatch):
    """Gives a new host a silent, slow, refusing or working address for each argument. Returns the host and its port."""
    if sys.platform != "linux":
        pytest.skip("needs 127.0.0.2, and a full backlog that drops connections")
    [port] = free_ports(1)

    def make(*kinds):
        found = []
        for number, kind in enumerate(kinds, start=1):
            address = f"127.0.0.{number}", port
            found.append((socket.AF_INET, socket.SOCK_STREAM, 0, "", address))
            if kind != "refusing":
                server = stack.enter_context(socket.create_server(address, backlog=100 if kind == "working" else 0))
            if kind in ("silent", "slow"):
                stack.enter_context(socket.socket()).connect(address)
            if kind == "slow":  # the kernel repeats the first attempt after a second
                stack.callback(asyncio.get_running_loop().call_later(0.9, server.listen, 100).cancel)
        monkeypatch.setattr(socket, "getaddrinfo", lambda *_, **__: found)
        return f"{port}.several.test", port

    with ExitStack() as stack:
        yield make


@pytest.mark.uvloop
async def test_a_slow_address_wins_between_a_silent_and_a_refusing_one(host_with):
    host, port = host_with("silent", "slow", "refusing")
    async with within(20):
        assert await connect(host, port) == ("127.0.0.2", port)


@pytest.mark.uvloop
async def test_simultaneous_connections_share_one_race(host_with):
    host, port = host_with("silent", "silent", "silent", "refusing", "working")
    before, connecting = system.open_files(), asyncio.gather(*[connect(host, port) for _ in range(30)])
    async with within(20):
        while not (await asyncio.wait([connecting], timeout=0.1))[0]:
            assert system.open_files() <= before + 30 + 5
    assert set(connecting.result()) == {("127.0.0.5", port)}


@pytest.mark.uvloop
async def test_a_connection_that_ends_at_once_does_not_close_another_file(host_with):
    class Aborting(asyncio.Protocol):
        def connection_made(self, transport):
            transport.abort()

        def connection_lost(self, exc):
            asyncio.get_running_loop().call_soon(lambda: others.append(os.open(os.devnull, os.O_RDONLY)))

    others, (host, port) = [], host_with("working", "refusing")
    with warnings.catch_warnings(record=True) as caught:
        warnings.simplefilter("always", ResourceWarning)  # a finalizer warns when it closes a descriptor
        await outgoing.connect(Aborting(), host, port, None)
        await until(lambda: others, "another file is open")
        gc.collect()
    os.close(others[0])
    assert not [each for each in caught if "socket" in str(each.message)]


@pytest.mark.parametrize("kinds", [("silent", "refusing", "working"), ("silent", "silent"), ("refusing", "refusing")])
@pytest.mark.uvloop
async def test_a_race_leaves_no_sockets_and_no_reference_cycles(host_with, kinds):
    host, port = host_with(*kinds)
    gc.collect()
    gc.disable()
    try:
        with suppress(OSError):
            async with asyncio.timeout(0.5):
                await connect(host, port)
        await until(lambda: not any(type(each) is outgoing._Socket for each in gc.get_objects()), "sockets are freed")
    finally:
        gc.enable()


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

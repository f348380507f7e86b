"""What a node tells its service manager, read from the socket as systemd reads it."""

from __future__ import annotations

import asyncio
import contextlib
import socket
from collections.abc import Iterator
from pathlib import Path

import pytest
from structlog.testing import capture_logs

from riverbus.runtime import notify
from riverbus.runtime.notify import ServiceManager
from tests.kit.ports import free_port_range
from tests.kit.processes import DEADLINE_S, started, stop


@contextlib.contextmanager
def listening(address: str) -> Iterator[socket.socket]:
    """The manager's end of the socket."""
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as end:
        end.bind(address)
        end.settimeout(DEADLINE_S)
        yield end


def heard(manager: socket.socket) -> list[str]:
    return manager.recv(4096).decode().splitlines()


def test_a_node_that_waits_for_the_others_is_ready_for_its_manager_and_says_why_it_takes_no_writes(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    first = free_port_range(4)
    places = [f"--{name}=127.0.0.1:{first + at}" for at, name in enumerate(("resp", "admin"))]
    cluster = f"--cluster=1=127.0.0.1:{first + 2},2=127.0.0.1:{first + 3}"
    (tmp_path / "secret").write_text("a secret of the tests")
    (tmp_path / "secret").chmod(0o600)
    secret = f"--secret-file={tmp_path / 'secret'}"
    monkeypatch.setenv("NOTIFY_SOCKET", str(tmp_path / "notify"))
    with (
        listening(str(tmp_path / "notify")) as manager,
        started("serve", "--data", str(tmp_path / "data"), *places, cluster, secret) as process,
    ):
        state, watchdog, status = heard(manager)
        assert (state, watchdog) == ("READY=1", "WATCHDOG=1")
        assert status.startswith("STATUS=the cluster is not founded: waiting for node 2")
        assert stop(process) == 0
        while (state := heard(manager)[0]) == "READY=1":
            pass
        assert state == "STOPPING=1"


def test_each_message_has_the_present_state_and_a_reason_cannot_add_a_line(monkeypatch: pytest.MonkeyPatch) -> None:
    async def story() -> None:
        reasons = ["no leader\nMAINPID=1", "the disk is full"]
        manager = ServiceManager(asyncio.get_running_loop(), lambda: reasons)
        manager.start()
        manager.start()
        assert heard(end) == ["READY=1", "WATCHDOG=1", "STATUS=no leader MAINPID=1; the disk is full"]
        reasons.clear()
        while (lines := await asyncio.to_thread(heard, end))[2] != "STATUS=takes writes":
            pass
        assert lines[:2] == ["READY=1", "WATCHDOG=1"]
        manager.stop()
        manager.stop()
        assert heard(end)[0] in ("READY=1", "STOPPING=1")

    monkeypatch.setattr(notify, "BEAT_S", 0.01)
    abstract = "riverbus-test-" + Path("/proc/sys/kernel/random/uuid").read_text().strip()
    monkeypatch.setenv("NOTIFY_SOCKET", "@" + abstract)
    with listening("\0" + abstract) as end:
        asyncio.run(story())


def test_a_manager_that_is_not_there_is_a_line_in_the_log_and_one_that_does_not_read_is_none(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def story() -> None:
        loop, beats = asyncio.get_running_loop(), asyncio.Semaphore(0)

        def reasons() -> list[str]:
            beats.release()
            return []

        manager = ServiceManager(loop, reasons)
        manager.start()
        for _ in range(3):
            await beats.acquire()
        with listening(address):
            for _ in range(1000):  # more than the socket holds
                await beats.acquire()
        manager.stop()

    monkeypatch.setattr(notify, "BEAT_S", 0.0)
    address = str(tmp_path / "notify")
    monkeypatch.setenv("NOTIFY_SOCKET", address)
    with capture_logs() as lines:
        asyncio.run(story())
    assert [line["reason"] for line in lines] == ["No such file or directory", "Connection refused"]


def test_without_a_manager_nothing_happens(monkeypatch: pytest.MonkeyPatch) -> None:
    async def story() -> None:
        manager = ServiceManager(asyncio.get_running_loop(), lambda: pytest.fail("nobody asks"))
        manager.start()
        manager.stop()

    monkeypatch.delenv("NOTIFY_SOCKET", raising=False)
    asyncio.run(story())

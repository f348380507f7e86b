"""A backup's process that hangs, crashes or gives up is gone afterwards, and the node knows why."""

import asyncio
import signal
import subprocess
from pathlib import Path

import pytest

from riverbus import limits
from riverbus.messages import NotAccepted
from riverbus.runtime.backups import jobs
from riverbus.runtime.backups.record import BackupFailed
from riverbus.runtime.config.backup_section import Backup

SETTINGS = Backup(to="/backups")


@pytest.fixture
def children(monkeypatch):
    started, popen = [], subprocess.Popen

    def start(*arguments, **options):
        started.append(popen(*arguments, **options))
        return started[-1]

    monkeypatch.setattr(subprocess, "Popen", start)
    return started


def running(monkeypatch, script, size=4 * limits.MIB, sent=None):
    async def content():
        yield bytes(size)
        if sent is not None:
            sent.set()

    async def begin():
        return content()

    monkeypatch.setattr(jobs, "PROGRAM", ("sh", "-c", script))
    return jobs.ChildJobs("cluster", Path("unused"), begin)


@pytest.mark.parametrize(("job", "size"), [("times", 0), ("store", 1), ("store", 4 * limits.MIB)])
async def test_a_hung_child_is_ended(monkeypatch, children, job, size):
    monkeypatch.setattr(limits, "BACKUP_LIST_S" if job == "times" else "BACKUP_STALL_S", 0.05)
    with pytest.raises(BackupFailed, match="/backups stalled"):
        await getattr(running(monkeypatch, "exec sleep 60", size), job)(SETTINGS)
    assert children[0].returncode == -signal.SIGTERM


@pytest.mark.uvloop
async def test_a_stopping_node_kills_a_child_that_does_not_end(monkeypatch, children):
    monkeypatch.setattr(jobs, "_EXIT_S", 0.1)
    sent = asyncio.Event()
    deaf = running(monkeypatch, "trap '' TERM; cat >/dev/null; exec sleep 60", sent=sent)
    task = asyncio.create_task(deaf.store(SETTINGS))
    await sent.wait()
    task.cancel()
    await asyncio.wait([task])
    assert children[0].wait() == -signal.SIGKILL


@pytest.mark.uvloop
@pytest.mark.parametrize(
    ("script", "why"),
    [
        ("kill -9 $$", "ended by signal 9"),
        ("echo MemoryError >&2; exit 1", "exit code 1: MemoryError"),
        ("""echo '{"failure": ["storing", "no room"]}'""", "^no room$"),
    ],
)
async def test_a_child_that_ends_early_says_why(monkeypatch, script, why):
    with pytest.raises(BackupFailed, match=why):
        await running(monkeypatch, script).store(SETTINGS)


async def test_a_node_without_a_majority_starts_no_child(children):
    async def refuse():
        raise NotAccepted("no leader")

    with pytest.raises(BackupFailed, match="no leader"):
        await jobs.ChildJobs("cluster", Path("unused"), refuse).store(SETTINGS)
    assert children == []

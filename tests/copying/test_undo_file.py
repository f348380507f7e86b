"""Where the undo file is, when it is durable, and what happens if it cannot be written or read."""

import asyncio
import errno
import json
import os
import signal
import stat
import tempfile
from pathlib import Path

import pytest

from riverbus import system
from riverbus.copying.server import Server
from riverbus.copying.undo_file import BadUndoFile, KeyChange, State, UndoReader, UndoWriter
from tests.copying.sides import copy
from tests.copying.test_command import copy as command
from tests.kit import processes

needs_redis = pytest.mark.needs("redis-server")


def write_batches(path):
    """Writes three batches, and returns the file's size after each."""
    writer, sizes = UndoWriter(path, lambda _: None), []
    for name in (b"a", b"b", b"c"):
        saved = writer.save(b"placeholder", [(b"APPEND", b"placeholder", name)], None, is_small=True)
        writer.record(0, [KeyChange(name, State(b"before"), State(), saved)])
        sizes.append(path.stat().st_size)
    writer.close(has_finished=True)
    return sizes


def names_in(path):
    with path.open("rb") as file:
        return b"".join(change.name for batch in UndoReader(path, file).batches() for change in batch.keys)


def test_a_torn_tail_is_ignored_and_damage_is_an_error(tmp_path):
    path = tmp_path / "undo"
    sizes = write_batches(path)
    whole = path.read_bytes()
    for size in range(sizes[0], len(whole) + 1):
        for rest in (b"", bytes(100)):
            path.write_bytes(whole[:size] + rest)
            complete = sum((whole[:size] + rest).startswith(whole[:end]) for end in sizes)
            assert names_in(path) == b"cba"[-complete:]
    for at in range(sizes[-1]):
        path.write_bytes(whole[:at] + bytes([whole[at] ^ 0x10]) + whole[at + 1 :])
        with pytest.raises(BadUndoFile):
            names_in(path)


@pytest.mark.parametrize("ending", ["nothing", "batch", "end mark"])
def test_a_hole_after_the_last_flush_leaves_the_flushed_batches(tmp_path, ending):
    path = tmp_path / "undo"
    writer = UndoWriter(path, lambda _: None)
    writer.record(0, [KeyChange(b"a", State(), State(b"after"))])
    flushed, saved = path.stat().st_size, None
    for _ in range(3):
        saved = writer.save(b"placeholder", [(b"APPEND", b"placeholder", b"x" * 70_000)], saved, is_small=False)
    if ending == "batch":
        writer.record(0, [KeyChange(b"b", State(b"before"), State(), saved)])
    elif ending == "end mark":
        writer.close(has_finished=False)
    writer._release()
    whole = path.read_bytes()
    for start, length in [(0, 1), (0, 4096), (100, 4096), (100, 100_000), (80_000, 512)]:
        at = flushed + start
        path.write_bytes(whole[:at] + bytes(length) + whole[at + length :])
        assert names_in(path) == (b"ba" if ending == "batch" else b"a")
    path.write_bytes(whole[: flushed - 4] + b"hole" + whole[flushed:])
    with pytest.raises(BadUndoFile):
        names_in(path)


async def test_wrong_files_and_options_are_named(tmp_path):
    (tmp_path / "text").write_text("hello")
    (tmp_path / "empty").touch()
    for words, expected in (
        (["--undo", tmp_path / "text"], "is not an undo file"),
        (["--undo", tmp_path / "empty"], "is not an undo file"),
        (["--undo", tmp_path / "missing"], "No such file"),
        (["--undo", tmp_path], "Is a directory"),
        (["--undo", tmp_path / "text", "--database", "1"], "must not be combined"),
        (["redis://127.0.0.1:1", "redis://127.0.0.1:1", "--undo-file", tmp_path / "text"], "must name a new file"),
        (["redis://127.0.0.1:1"], "Missing argument 'TARGET'"),
    ):
        assert expected in await command(*words, code=2)
    assert (tmp_path / "text").read_text() == "hello"


async def test_the_file_is_private_and_only_a_run_with_changes_leaves_one(start_bus, undo_directory):
    async def run(*options):
        return json.loads((await command(source.url, target.url, "--json", *options)).splitlines()[-1])

    source, target = await start_bus(), await start_bus()
    await source("SET a 1")
    dry, real, again = await run("--dry-run"), await run(), await run("--replace", "--delete")
    await source("SET b 1")
    without = await run("--undo-file", os.devnull)
    [path] = undo_directory.iterdir()
    assert [each["undo_file"] for each in (dry, real, again, without)] == [None, str(path), None, None]
    assert real["undo_counts"] == {"added": 1, "overwritten": 0, "deleted": 0, "libraries": 0}
    assert stat.S_IMODE(path.stat().st_mode) == 0o600
    await command(*real["undo_command"].split()[2:])
    assert await target("KEYS *") == [b"b"]


@pytest.mark.parametrize("unwritable", range(4))
@pytest.mark.parametrize("has_home", [True, False])
async def test_the_first_writable_location_is_used(start_bus, tmp_path, monkeypatch, unwritable, has_home):
    def opening(path, flags, *mode):  # permissions would not stop root
        if flags & os.O_CREAT and Path(path).absolute().parent in places[:unwritable]:
            raise OSError(errno.EROFS, os.strerror(errno.EROFS))
        return open_(path, flags, *mode)

    source, target = await start_bus(), await start_bus()
    await source("SET a 1")
    places, open_ = [tmp_path / ".local/state/riverbus", tmp_path / "work", tmp_path / "temporary"], os.open
    for place in places[1:]:
        place.mkdir()
    monkeypatch.delenv("XDG_STATE_HOME")
    monkeypatch.setenv("HOME", str(tmp_path) if has_home else "")
    monkeypatch.chdir(places[1])
    monkeypatch.setattr(tempfile, "tempdir", str(places[2]))
    monkeypatch.setattr(os, "open", opening)
    said = await command(source.url, target.url, code=int(unwritable == 3))
    if unwritable == 3:
        assert ("--undo-file" in said, await target("DBSIZE")) == (True, 0)
    else:
        assert f"undo file: {places[max(unwritable, not has_home)]}/riverbus-copy-" in said


@needs_redis
async def test_each_batch_is_flushed_once_before_it_is_sent(old, new, tmp_path, monkeypatch):
    async def asking(side, commands):
        if changed := {words[1] for words in commands if words[0] in (b"SET", b"UNLINK")}:
            assert changed <= durable
        return await ask_once(side, commands)

    def syncing(_):
        syncs.append(path.stat().st_size)
        with path.open("rb") as file:
            durable.update(change.name for batch in UndoReader(path, file).batches() for change in batch.keys)

    await asyncio.gather(old("MSET", *range(2000)), new("MSET 0 other extra 1"))
    path, durable, syncs, ask_once = tmp_path / "undo", set(), [], Server.ask_once
    monkeypatch.setattr(Server, "ask_once", asking)
    monkeypatch.setattr(system, "sync_data", syncing)
    assert (await copy(old, new, undo_file=path, replaces=True, deletes=True)).is_ok
    assert len(durable) == 1001
    assert len(syncs) < 10


@needs_redis
async def test_a_full_disk_stops_the_copy_before_the_change(old, start_redis, tmp_path, monkeypatch):
    def syncing(_):
        if path.stat().st_size > 50_000:
            raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))

    target, path = await start_redis(), tmp_path / "undo"
    await asyncio.gather(old("SET a new"), target.run("SETRANGE a 100000 x", "SET extra 1"))
    before = await target.everything()
    monkeypatch.setattr(system, "sync_data", syncing)
    said = await command(old.url, target.url, "--replace", "--delete", "--undo-file", path, "--json", code=1)
    [report] = [json.loads(line) for line in said.splitlines() if line.startswith("{")]
    assert (report["is_ok"], report["undo_file"], report["undo_counts"]["deleted"]) == (False, str(path), 1)
    assert "cannot be written: No space left" in report["error"]
    assert await target.run("STRLEN a", "EXISTS extra") == [100_001, 0]
    await command("--undo", path)
    assert await target.everything() == before


@needs_redis
async def test_ctrl_c_prints_the_undo_command(old, start_redis, tmp_path):
    target, path = await start_redis(), tmp_path / "undo"
    await old("MSET", *range(100_000))
    with processes.started("copy", old.url, target.url, "--undo-file", str(path)) as process:
        processes.read_until(process, f"recording the target's previous state in {path}".encode())
        process.send_signal(signal.SIGINT)
        processes.read_until(process, f"to reverse this run: riverbus copy --undo {path}".encode())
        assert process.wait() == 130
    await command("--undo", path)
    assert await target("DBSIZE") == 0

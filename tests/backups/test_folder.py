"""Storing, verifying and expiring backups in a folder."""

import io
import shutil
from dataclasses import replace
from types import SimpleNamespace

import pytest

from riverbus.backups import folder
from riverbus.backups.catalog import new_backup
from riverbus.backups.folder import Folder
from riverbus.backups.lineage import note_restore
from riverbus.backups.settings import DAY_MS, BackupError, Settings
from riverbus.core.state.backup import BadBackup
from riverbus.limits import KIB
from tests.backups.making import START_MS, A, B, days, get, plain, put

PERCENT = 10 * KIB  # of the small disk


@pytest.fixture
def settings(tmp_path):
    return Settings(str(tmp_path), node_bytes=14 * PERCENT)


@pytest.fixture
def disk(tmp_path, monkeypatch):
    """A small disk, of which a node takes `used`. It records the least that was free after any write."""
    disk = SimpleNamespace(total=100 * PERCENT, used=7 * PERCENT, least=100 * PERCENT)

    def measure(_):
        disk.free = disk.total - disk.used - sum(path.stat().st_size for path in tmp_path.iterdir())
        disk.least = min(disk.least, disk.free)
        return disk

    monkeypatch.setattr(shutil, "disk_usage", measure)
    monkeypatch.setattr(folder.system, "sync_data", measure)
    monkeypatch.setattr(folder, "SNAPSHOT_SYNC_BYTES", PERCENT)
    return disk


@pytest.mark.parametrize(("used", "needed", "kept"), [(7, 14, 3), (55, 14, 2), (0, 0, 12)])
def test_two_weeks_of_backups_leave_the_node_its_room(settings, disk, used, needed, kept):
    disk.used = used * PERCENT
    settings = replace(settings, node_bytes=needed * PERCENT)
    for day in range(15):
        stored = put(settings, day=day, size=7 * PERCENT)
    assert days(settings) == list(range(15 - kept, 15))
    assert disk.least >= settings.node_bytes + disk.total // 8
    assert "1 deleted early" in stored.warnings[0]


def test_without_room_the_new_backup_fails_and_the_newest_good_one_stays(settings, disk, tmp_path):
    put(settings, B)
    put(settings, size=7 * PERCENT)
    before = set(tmp_path.iterdir())
    disk.used = 62 * PERCENT
    with pytest.raises(BackupError, match="too little space"):
        put(settings, day=1, size=7 * PERCENT)
    assert set(tmp_path.iterdir()) == before


def test_a_stated_room_holds(settings):
    settings = replace(settings, room_bytes=25_000)
    for day in range(3):
        put(settings, day=day, size=10_000)
    with pytest.raises(BackupError, match="25,000 bytes"):
        put(settings, day=3, size=30_000)
    assert days(settings) == [1, 2]


def test_a_new_cluster_neither_replaces_nor_expires_other_files(settings, tmp_path):
    lost = [put(settings, A, day).backup for day in (0, 0)]
    (tmp_path / "2024-10-04.backup").write_bytes(plain(B))
    for day in range(3):
        put(replace(settings, keep_ms=1, room_bytes=2000), B, day)
    assert (days(settings, A), days(settings, B)) == ([0, 0], [2])
    assert [get(settings, backup) for backup in lost] == [plain()] * 2
    assert (tmp_path / "2024-10-04.backup").exists()


@pytest.mark.parametrize(
    ("taken", "kept"),
    [
        (range(7), [2, 3, 4, 5, 6]),
        ([0, 7, 14], [14]),
        ([0, 1, 2, 900, 901], [1, 2, 900, 901]),  # the clock jumps ahead
        ([0, 1, -900], [0, 1, -900]),
        ([900, 0, 1, 2, 3, 4, 5], [1, 2, 3, 4, 5]),  # it was ahead once
    ],
)
def test_backups_expire_by_age_whatever_the_clock_does(settings, taken, kept):
    for day in taken:
        put(replace(settings, keep_ms=5 * DAY_MS), day=day)
    assert days(settings) == kept


def test_what_does_not_read_back_is_not_kept_and_expires_nothing(settings, monkeypatch):
    settings = replace(settings, keep_ms=1)
    put(settings)
    with pytest.raises(BadBackup, match="truncated"):
        put(settings, source=io.BytesIO(plain(day=1)[:-1]))
    write = Folder.write
    monkeypatch.setattr(
        Folder, "write", lambda self, backup, chunks, _: write(self, backup, [b"".join(chunks)[:-1]], 0)
    )
    with pytest.raises(BadBackup, match="truncated"):
        put(settings, day=2)
    assert days(settings) == [0]


def test_runs_take_turns_and_clean_up_after_killed_ones(settings, tmp_path, monkeypatch):
    parts = [tmp_path / f"{new_backup(cluster, 1, START_MS, False).name}.x.part" for cluster in (A, B)]
    monkeypatch.setattr(folder, "BACKUP_TURN_WAIT_S", 0)
    with Folder(settings).turn_of(A):
        for part in parts:
            part.touch()
        with pytest.raises(BackupError, match="still being written"):
            put(settings)
        assert parts[0].exists()
    put(settings)
    assert [part.exists() for part in parts] == [False, True]


def nights(settings, cluster, taken):
    """Takes backups of 7 % of the disk, and returns the last."""
    return [put(settings, cluster, day, 7 * PERCENT) for day in taken][-1]


def test_the_old_clusters_backups_take_none_of_the_new_ones_room(settings, disk):
    nights(settings, A, range(5))
    note_restore(Folder(settings), A, B)
    nights(settings, B, range(5, 10))
    assert (days(settings, A), days(settings, B)) == ([2, 3, 4], [7, 8, 9])


@pytest.mark.parametrize(
    ("other", "kept"), [("replaced", (1, 11)), ("unrelated", (10, 2)), ("living", (10, 2)), ("recent", (10, 2))]
)
def test_on_a_full_disk_only_a_replaced_and_silent_cluster_makes_room(settings, disk, other, kept):
    disk.used = 0
    settings = replace(settings, node_bytes=0)
    nights(settings, A, range(9))
    if other == "living":
        note_restore(Folder(settings), A, B)
    nights(settings, A, [9])
    if other in ("replaced", "recent"):
        note_restore(Folder(settings), A, B)
    stored = nights(settings, B, [10] * 3 if other == "recent" else range(10, 23))
    assert (len(days(settings, A)), len(days(settings, B))) == kept
    assert days(settings, A)[-1] == 9
    assert "other clusters' backups take" in stored.warnings[0]


def test_a_doubt_keeps_all_backups_whatever_their_age_and_room(settings, disk):
    settings = replace(settings, keep_ms=1, keeps_all="keep is 3m")
    assert "keep is 3m" in nights(settings, A, range(5)).warnings[0]
    disk.used = 50 * PERCENT
    with pytest.raises(BackupError, match="keep is 3m"):
        nights(settings, A, [5])
    assert days(settings) == list(range(5))


def test_an_unencrypted_backup_after_an_encrypted_one_is_a_warning(settings):
    put(replace(settings, passphrase="sesame"))
    stored = put(settings, day=1)
    assert "not encrypted" in stored.warnings[0]
    assert (stored.good_count, stored.unencrypted_count) == (2, 1)


def test_the_first_backup_with_another_passphrase_is_a_warning_and_expires_nothing(settings):
    put(replace(settings, passphrase="sesame"))
    mistyped = replace(settings, passphrase="sesmae", keep_last=1)
    assert "does not decrypt" in put(mistyped, day=1).warnings[0]
    assert days(settings) == [0, 1]
    assert put(mistyped, day=2).warnings == []

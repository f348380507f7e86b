"""Keeping by count, and the files that the chart of 0.5 wrote."""

import shutil
from types import SimpleNamespace

import pytest

from riverbus.backups import lineage
from riverbus.backups.folder import Folder
from riverbus.backups.settings import Settings
from tests.backups.making import A, B, C, days, plain, put


def dated(folder, cluster, day, size=1000):
    file = folder / f"2020-01-{day:02}T031000Z.backup"
    file.write_bytes(plain(cluster, day, size))
    return file.name


def test_a_count_ignores_age_and_includes_only_the_clusters_own_dated_files(tmp_path):
    foreign, first, second = dated(tmp_path, B, 1), dated(tmp_path, A, 2), dated(tmp_path, A, 3)
    settings = Settings(str(tmp_path), keep_last=3, keep_ms=1)
    assert [put(settings, day=day).expired for day in (30, 60, 90)] == [[], [first], [second]]
    put(settings, day=120)
    assert days(settings) == [60, 90, 120]
    assert (tmp_path / foreign).exists()


def test_keeping_by_age_leaves_dated_files_alone(tmp_path):
    name = dated(tmp_path, A, 1)
    put(Settings(str(tmp_path), keep_ms=1), day=30)
    assert (tmp_path / name).exists()


def test_a_volume_that_dated_files_fill_takes_the_next_backup(tmp_path, monkeypatch):
    names = [dated(tmp_path, A, day, 100_000) for day in range(1, 15)]
    monkeypatch.setattr(shutil, "disk_usage", lambda _: SimpleNamespace(total=1_510_000, free=105_000))
    put(Settings(str(tmp_path), keep_last=14, node_bytes=0), day=15, size=100_000)
    assert sorted(path.name for path in tmp_path.glob("*.backup")) == names[2:]


def test_the_newest_is_the_last_dated_file_until_its_cluster_or_a_successor_has_another(tmp_path):
    settings = Settings(str(tmp_path))
    folder = Folder(settings)
    of_ancestor, _, last = dated(tmp_path, B, 1), dated(tmp_path, A, 2), dated(tmp_path, A, 3)
    assert lineage.newest(folder).name == last
    assert lineage.newest(folder, B[:4]).name == of_ancestor
    of_successor = put(settings, C, day=4).backup
    with pytest.raises(lineage.SeveralClusters):
        lineage.newest(folder)
    lineage.note_restore(folder, A, C)
    assert lineage.newest(folder) == of_successor
    assert put(settings, A, day=5).backup == lineage.newest(folder, A)

"""Restoring, salvaging and saving where there is no room, or nothing may be written: an error, and nothing is left."""

from __future__ import annotations

import io
import subprocess
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path

import pytest

from riverbus._native import LogError
from riverbus.runtime.disk.files import new_file
from riverbus.runtime.disk.restore import restore
from riverbus.runtime.disk.salvage import opened
from tests.kit.disks import fill, small_disk
from tests.runtime.disk.backups import small_backup

pytestmark = pytest.mark.needs("mount")


@pytest.fixture
def disk(tmp_path: Path) -> Iterator[Path]:
    with small_disk(tmp_path / "disk", 192 << 20) as path:
        yield path


def restores(backup: Path, source: Path, target: Path) -> None:
    with backup.open("rb") as file:
        restore(file, target, 1)


def salvages(backup: Path, source: Path, target: Path) -> None:
    with new_file(target) as out, opened([source], target.parent) as found:
        found.write(out)


def saves(backup: Path, source: Path, target: Path) -> None:
    with new_file(target) as out:
        out.write(backup.read_bytes() * 100)


Work = Callable[[Path, Path, Path], None]


@pytest.fixture
def backup(tmp_path: Path) -> Path:
    return small_backup(tmp_path / "backup")


@pytest.fixture
def source(backup: Path, tmp_path: Path) -> Path:
    restore(io.BytesIO(backup.read_bytes()), tmp_path / "source", 1)
    return tmp_path / "source"


@pytest.mark.parametrize(
    ("work", "rooms"), [(restores, (0, 8192, 24_576)), (salvages, (0, 4096, 8192)), (saves, (0, 65_536))]
)
def test_nothing_is_left_where_there_is_no_room(
    work: Work, rooms: Sequence[int], backup: Path, source: Path, disk: Path
) -> None:
    """Each room ends at another file."""
    for room in rooms:
        fill(disk / "ballast", room)
        with pytest.raises((OSError, LogError), match="No space left on device") as error:
            work(backup, source, disk / "target")
        if isinstance(error.value, OSError) and error.value.errno:
            assert error.value.filename == str(disk / "target")
        assert [path.name for path in disk.iterdir()] == ["ballast"]
        (disk / "ballast").unlink()


@pytest.mark.parametrize("work", [restores, salvages, saves])
def test_who_may_not_write_is_told_so(work: Work, backup: Path, source: Path, disk: Path) -> None:
    subprocess.run(["mount", "-o", "remount,ro", str(disk)], check=True)
    with pytest.raises(OSError, match="Read-only file system"):
        work(backup, source, disk / "target")

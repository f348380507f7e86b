"""Nobody but its owner can read a node's data: not of a new node, nor of one that an earlier version made."""

from __future__ import annotations

import os
from collections.abc import Iterator
from pathlib import Path

import pytest

from riverbus.runtime.disk.files import OTHERS
from riverbus.runtime.disk.identity import open_identity, open_log


@pytest.fixture(autouse=True)
def usual_umask() -> Iterator[None]:
    before = os.umask(0o022)
    yield
    os.umask(before)


def start(data: Path) -> None:
    identity = open_identity(data, 1, 2, (1,))
    open_log(data, identity, 2).close()
    identity.close()


def open_to_others(data: Path) -> list[Path]:
    return [path for path in (data, *data.rglob("*")) if path.stat().st_mode & OTHERS]


def test_new_directories_are_private_from_their_first_moment(tmp_path: Path) -> None:
    data = tmp_path / "riverbus" / "node"
    start(data)
    assert not [path for path in open_to_others(data) if path.is_dir() or path.parent == data]
    assert (tmp_path / "riverbus").stat().st_mode & OTHERS, "what is above is not ours"


def test_an_older_directory_is_put_right(tmp_path: Path) -> None:
    start(tmp_path / "data")
    for path in (tmp_path / "data", *(tmp_path / "data").rglob("*")):
        path.chmod(0o755 if path.is_dir() else 0o644)
    open_identity(tmp_path / "data", 1, 2, (1,)).close()
    assert open_to_others(tmp_path / "data") == []


def test_files_that_stay_open_to_others_are_refused_with_the_reason(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    start(tmp_path / "data")
    (tmp_path / "data" / "log").chmod(0o755)
    monkeypatch.setattr(Path, "chmod", lambda path, mode: None)  # as some network file systems do
    with pytest.raises(PermissionError, match=r"log is open to other users .* chmod -R go="):
        open_identity(tmp_path / "data", 1, 2, (1,))

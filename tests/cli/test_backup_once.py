"""`riverbus restore --once`, which an init container runs at each start."""

import shutil

import pytest

from tests.kit.processes import node, riverbus


@pytest.mark.full
def test_only_the_restore_of_the_same_backup_may_be_repeated(tmp_path):
    file = tmp_path / "2020-01-01T031000Z.backup"
    with node(tmp_path / "old"):
        riverbus("backup", "save", str(file), f"--data={tmp_path / 'old'}")
    restore = "restore", "--once", "--newest", str(tmp_path), f"--data={tmp_path / 'new'}"
    assert file.name.encode() in riverbus(*restore).stdout
    assert b"already restored" in riverbus(*restore).stderr
    shutil.copy(file, tmp_path / "2020-01-02T031000Z.backup")
    assert b"is not empty" in riverbus(*restore, code=1).stderr

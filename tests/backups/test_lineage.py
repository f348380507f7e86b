"""Which backup `restore --newest` takes, and when it asks."""

import pytest

from riverbus.backups.folder import Folder
from riverbus.backups.lineage import SeveralClusters, newest, note_restore
from riverbus.backups.settings import BackupError, Settings
from tests.backups.making import A, B, plain, put


def after(story, path):
    """In a story, `a` is a backup of that cluster, and `a>b` a restore. The clock runs backwards."""
    settings = Settings(str(path))
    for day, step in enumerate(story.split()):
        if ">" in step:
            note_restore(Folder(settings), step[0] * 32, step[2] * 32)
        else:
            put(settings, step * 32, -day)
    return Folder(settings)


@pytest.mark.parametrize(
    ("story", "chosen"),
    [("a a", "a2"), ("a a>b", "a1"), ("a a>b a", "a2"), ("c c>a a a>b b b", "b2"), ("a a>b a>c c", "c1")],
)
def test_a_chain_of_restores_is_followed(story, chosen, tmp_path):
    backup = newest(after(story, tmp_path))
    assert f"{backup.cluster[0]}{backup.number}" == chosen


@pytest.mark.parametrize(("story", "offered"), [("a b", "ab"), ("a a>b a b", "ab"), ("a a>b a>c b c", "bc")])
def test_strangers_and_forks_make_the_operator_choose(story, offered, tmp_path):
    folder = after(story, tmp_path)
    with pytest.raises(SeveralClusters, match="--cluster") as asked:
        newest(folder)
    assert "".join(choice[0] for choice in asked.value.choices) == offered
    assert newest(folder, "bbb").cluster == B


def test_a_chain_holds_when_the_backups_in_its_middle_are_deleted(tmp_path):
    folder = after("a a>c c c>b b", tmp_path)
    folder.remove(newest(folder, "c"))
    assert newest(folder).cluster == B


def test_files_without_a_mark_are_neither_chosen_nor_passed_over(tmp_path):
    folder = after("a b", tmp_path)
    lost = newest(folder, A)
    folder.delete(f"{lost.name}.ok")
    with pytest.raises(BackupError, match="no verified backup"):
        newest(folder, A)
    with pytest.raises(SeveralClusters):
        newest(folder)
    folder.remove(lost)
    (tmp_path / "monday.backup").write_bytes(plain(A))
    with pytest.raises(SeveralClusters):
        newest(folder)

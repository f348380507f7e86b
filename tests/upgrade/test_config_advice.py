"""An operator who follows `riverbus config check` before an upgrade can still start the previous release."""

import ast
import json
import re
import subprocess
import sys
from pathlib import Path

import pytest
from typer.testing import CliRunner

from riverbus import _native
from riverbus.cli.main import app
from riverbus.runtime.config import config
from tests.upgrade.released import extract

pytestmark = [pytest.mark.full, pytest.mark.needs("git")]

APP = '[[app]]\nid = "1"\nkey = "key"\nsecret = "a secret that is long enough"\n'
BACKUP = '[backup]\nto = "/var/backups"\n'
RULE = '[[channel]]\nmatch = "orders.*"\nhistory.bytes = "1MiB"\n'
# A configuration, the words of the advice that it gets, and the configuration of an operator who follows that advice.
ADVICE = [
    ("", "add an [[app]]", APP),
    (APP, "`client_events = true`", f"{APP}client_events = true"),
    (APP, "`open_history = []`", f"{APP}open_history = []"),
    (f"{APP}terminate_revokes = false", "delete this setting", APP),
    (f'{APP}stream_ttl = "7d"', "Delete it unless streams", APP),
    ("[node]\nlease_reads = true\n" + APP, "Delete it unless you chose", APP),
    (APP + RULE, 'give it app = ""', f'{APP}{RULE}app = ""'),
    (APP + RULE, 'with app = "1"', f'{APP}{RULE}app = ""\n{RULE}app = "1"'),
    ("[limits]\nretained = 512", '"512MiB"', '[limits]\nretained = "512MiB"'),
    (f'{RULE}storage = "disk"\nhistory.age = "3m"', "write 90d", f'{RULE}storage = "disk"\nhistory.age = "90d"'),
    ('[eviction]\npolicy = "allkeys-lru"\npatterns = ["cache:"]', "cache:*", '[eviction]\npatterns = ["cache:*"]'),
    (f'{BACKUP}keep = "3m"', "3min", f'{BACKUP}keep = "3min"'),
    (f'{BACKUP}keep = "12h"', '"12 hours"', f'{BACKUP}keep = "12 hours"'),
    (f"{BACKUP}room = 10", '"10 bytes"', f'{BACKUP}room = "10 bytes"'),
    (f'{BACKUP}region = "eu"', "file:///var/backups", '[backup]\nto = "file:///var/backups"\nregion = "eu"'),
]
# Prints the names of the release's settings, and fails unless it accepts each file.
PREVIOUS = """
import sys
from pathlib import Path
from riverbus.runtime.config import config

assert Path(config.__file__).is_relative_to(Path.cwd())
for file in sys.argv[1:]:
    assert not config.load(Path(file), environ={}).doubts, file
print(*config._setting_names())
"""


@pytest.fixture(scope="module")
def previous(tmp_path_factory):
    folder = tmp_path_factory.mktemp("previous")
    extract(folder, "src")
    (folder / "src/riverbus" / Path(_native.__file__).name).symlink_to(_native.__file__)  # for globs

    def check(*files):
        command = [sys.executable, "-c", PREVIOUS, *files]
        return subprocess.check_output(command, cwd=folder / "src", text=True).split()

    return check


def checked(file, text):
    """Returns whether the configuration passes, and all that the check says about it."""
    file.write_text(text)
    found = json.loads(CliRunner().invoke(app, ["config", "check", str(file), "--json"]).stdout)
    return found["ok"], "\n".join(line for kind in ("problems", "warnings", "notes") for line in found.get(kind, ()))


def test_both_releases_accept_what_the_check_advises(tmp_path, previous):
    for number, (before, words, after) in enumerate(ADVICE):
        assert words in checked(tmp_path / "before", before)[1]
        is_ok, said = checked(tmp_path / f"{number}.toml", after)
        assert is_ok, said
        assert words not in said
    (tmp_path / "default.toml").write_text(CliRunner().invoke(app, ["config", "default"]).stdout)
    previous(*tmp_path.glob("*.toml"))


def test_no_advice_names_a_setting_that_the_previous_release_lacks(previous):
    new = config._setting_names() - set(previous())
    folder = Path(config.__file__).parent
    sources = [(folder / f"{name}.py").read_text() for name in ("config", "lint", "machine", "upgrade", "warnings")]
    texts = [str(node.value) for code in sources for node in ast.walk(ast.parse(code)) if type(node) is ast.Constant]
    named = [name for name in new if re.search(rf"\b{name.partition('_')[2]}\b", " ".join(texts), re.IGNORECASE)]
    assert named == ["APP_HISTORY_BYTES"]  # its warning appears only for a file that already has this setting


def test_the_note_about_a_setting_that_0_8_rejects_says_when_to_add_it(tmp_path):
    [note] = [line for line in checked(tmp_path / "old.toml", APP)[1].splitlines() if "open_history" in line]
    assert note.index("0.8 rejects this setting, so add it only when") < note.index("`open_history = []`")

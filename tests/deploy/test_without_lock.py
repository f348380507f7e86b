"""Riverbus with the newest dependencies that pyproject.toml allows: pip does not read the lock."""

import json
import os
import re
import shutil
import sys

import pytest

from tests.cli.stocked import stocked
from tests.cli.test_options import COMMANDS
from tests.cli.tour import Tour
from tests.deploy import wheels
from tests.deploy.test_packages import output
from tests.docs.guides import ROOT, fenced
from tests.kit import processes

pytestmark = pytest.mark.full

HELP = """
import json, sys
from typer.testing import CliRunner
from riverbus.cli.main import app

runner = CliRunner(env={"COLUMNS": "400"})
print(json.dumps({name: runner.invoke(app, [*name.split(), "--help"]).output for name in sys.argv[1:]}))
"""


@pytest.fixture(scope="module")
def python(tmp_path_factory):
    """Has the extras that the fuzzer's guide installs, which must be enough for every command."""
    [extras] = re.findall(r"pip install '\.\[(.+?)\]'", (ROOT / "docs/develop/fuzzing.md").read_text())
    return wheels.install(sys.executable, tmp_path_factory.mktemp("unlocked"), extras)


@pytest.fixture
def _installed(python, monkeypatch):
    monkeypatch.setattr(processes, "PROGRAM", [str(python.with_name("riverbus"))])
    for name in ("PYTHONPATH", "PYTHONDONTWRITEBYTECODE"):
        monkeypatch.delenv(name, raising=False)


@pytest.mark.usefixtures("_installed")
def test_every_command_keeps_its_flags_variables_and_help_and_erase_reads_the_url(python, tmp_path, monkeypatch):
    helps = json.loads(output(python, "-c", HELP, *COMMANDS))
    options = [(name, each) for name, command in COMMANDS.items() for each in command.params]
    wanted = [(name, flag) for name, each in options for flag in each.opts if flag.startswith("-")]
    wanted += [(name, variable) for name, each in options for variable in re.findall(r"[A-Z_]{2,}", str(each.envvar))]
    wanted += [(name, each.help) for name, each in options if each.help]
    assert ("erase", "RIVERBUS_URL") in wanted
    # This comes first, because a command that has lost its variable would go to the default address.
    assert [(name, text) for name, text in wanted if text not in helps[name]] == []

    with processes.node(tmp_path) as (url, admin):
        variables = processes.environment() | {"RIVERBUS_URL": url, "RIVERBUS_ADMIN_LISTEN": admin}
        monkeypatch.setattr(processes, "environment", lambda: variables)
        processes.riverbus("pub", "chat", os.fsdecode(b"\xff"))
        assert processes.riverbus("log", "chat", "--url", url).stdout == b"\xff\n"
        assert b"1 message erased" in processes.riverbus("erase", "chat", "--all").stdout
        assert b"leader" in processes.riverbus("status").stdout


@pytest.mark.usefixtures("_installed")
@pytest.mark.variation
def test_the_fuzzers_guide_installs_all_that_its_commands_need(tmp_path, monkeypatch):
    shutil.copy(ROOT / "examples/fuzz_interface.py", tmp_path / "stacks.py")
    monkeypatch.chdir(tmp_path)
    [commands] = [each for each in fenced(ROOT / "docs/develop/fuzzing.md") if each.text.startswith("riverbus fuzz")]
    write, run = (line.split()[1:] for line in commands.text.splitlines())
    processes.riverbus(*write)
    assert "assert_equivalent" in (tmp_path / "test_stacks.py").read_text()
    assert b"SlicingStack returned [0]" in processes.riverbus(*run, code=1).stdout


@pytest.mark.variation
@pytest.mark.usefixtures("_installed")
async def test_every_command_works_with_something_of_every_kind(python, tmp_path):
    output(python, "-c", "import riverbus.cli.main, riverbus.runtime.node")  # or each node would compile it
    async with stocked(tmp_path, str(python)) as made:
        await Tour(made, tmp_path).everything()

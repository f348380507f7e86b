"""`.ci/run` on a machine like GitHub's runners. The real rule creates `.venv`, and the other steps only use it."""

import os
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[1]
MAKEFILE = """
include tools/make/environment.mk
SYSTEM_PYTHON := false  # too old
TOOLS := .venv-js/.installed .venv-docs/.installed
test test-rest check test-crate docs check-workflows test-full $(TOOLS): $(VENV)/.python
\t@$(BIN)/python -c 'print("ran $@")'
"""


@pytest.mark.full
@pytest.mark.linux
@pytest.mark.needs("make")
def test_the_environment_outlives_the_steps_without_optional_programs(tmp_path):
    for folder in (".ci", "tools/make", "native/lua", "native/src", "bin"):
        (tmp_path / folder).mkdir(parents=True)
    for name in (".ci/run", "tools/make/environment.mk"):
        shutil.copy(ROOT / name, tmp_path / name)
    (tmp_path / ".ci/install").symlink_to(shutil.which("true"))
    (tmp_path / "Makefile").write_text(MAKEFILE)
    (tmp_path / "bin/python3").symlink_to(Path(sys.executable).resolve())  # an interpreter, and not a shim of pyenv
    variables = {"PATH": f"{tmp_path}/bin:{os.defpath}", "HOME": str(tmp_path)}
    done = subprocess.run([tmp_path / ".ci/run"], env=variables, capture_output=True, text=True)
    assert done.returncode == 0, done.stdout + done.stderr
    assert "ran test-full" in done.stdout

"""The package keeps the import contracts of pyproject.toml, and the contracts find planted violations."""

from __future__ import annotations

import os
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

ROOT = Path(__file__).resolve().parent.parent
BIN = Path(sys.executable).parent


@pytest.fixture
def lint(tmp_path):
    """Appends text to modules in a copy of the package. Returns the linter's complaints, or "" if it has none."""
    shutil.copytree(ROOT / "src/riverbus", tmp_path / "riverbus", ignore=shutil.ignore_patterns("*.so", "__pycache__"))

    def run(additions, cycle_exception=""):
        for name, text in additions.items():
            path = tmp_path / "riverbus" / name.replace(".", "/")
            with (path / "__init__.py" if path.is_dir() else path.with_suffix(".py")).open("a") as file:
                file.write(f"\n{text}\n")
        config = (ROOT / "pyproject.toml").read_text()
        if cycle_exception:
            config = config.replace("\nexceptions = [", f'\nexceptions = ["{cycle_exception}", ')
        (tmp_path / "pyproject.toml").write_text(config)
        environment = os.environ | {"PYTHONPATH": str(ROOT)}
        command = [BIN / "lint-imports", "--no-cache"]
        done = subprocess.run(command, cwd=tmp_path, env=environment, capture_output=True, text=True)
        return " ".join((done.stdout + done.stderr).split()) if done.returncode else ""

    return run


def ring(*names):
    return {name: f"import riverbus.{after}" for name, after in zip(names, (*names[1:], names[0]), strict=True)}


def test_the_package_keeps_its_contracts_also_with_more_imports_that_are_allowed(lint):
    allowed = {
        "runtime.a": "import riverbus.core.state.machine, riverbus.wire.redis",
        "core.state.keys.a": "from riverbus import limits",
        "cli.a": "import riverbus, riverbus.client.bus",
    }
    assert lint(allowed | ring("wire.a", "wire.b", "wire.c", "wire.d")) == ""


@pytest.mark.sampled
@pytest.mark.parametrize("form", ["import {}", "def f():\n    import {}", "if TYPE_CHECKING:\n    import {}"])
def test_forbidden_imports_are_found(lint, form):
    forbidden = {
        "core.sessions.a": "riverbus.wire",
        "wire.a": "riverbus.core",
        "sim.a": "riverbus.runtime",
        "runtime.a": "riverbus.sim",
        "client.a": "riverbus.runtime",
        "client.b": "riverbus.core",
        "client.c": "riverbus.console",
        "client.d": "riverbus.system",
        "contrib.a": "riverbus.wire",
        "contrib.b": "riverbus.bridge",
        "console.a": "riverbus.certificates",
        "fuzz.a": "riverbus.limits",
        "limits": "riverbus.core",
        "core.consensus.a": "riverbus.core.engine",
        "core.pusher.a": "riverbus.core.handlers",
        "core.state.keys.a": "riverbus.core.state.machine",
        "core.state.keys.b": "riverbus.core.journal",
        "core.sessions.b": "time",
        "wire.b": "random",
    }
    found = lint({importer: form.format(imported) for importer, imported in forbidden.items()})
    for importer, imported in forbidden.items():
        assert f"riverbus.{importer} -> {imported} (" in found


def test_a_module_without_a_layer_is_found(lint):
    names = ("surprise", "core.surprise", "core.state.surprise")
    found = lint(dict.fromkeys(names, ""))
    for name in names:
        assert f"- riverbus.{name}" in found


def test_a_cycle_is_found_if_it_leaves_its_package_or_has_more_than_four_modules(lint):
    found = lint(ring("wire.a", "wire.redis.b") | ring(*(f"cli.{letter}" for letter in "abcde")))
    assert "2 modules import each other: riverbus.wire.a, riverbus.wire.redis.b" in found
    assert "5 modules import each other: riverbus.cli.a" in found


@pytest.mark.full
def test_an_exception_allows_a_larger_cycle_and_is_an_error_without_one(lint):
    assert "riverbus.wire has no large cycle" in lint({}, "riverbus.wire: 5")
    assert lint(ring(*(f"wire.{letter}" for letter in "abcde")), "riverbus.wire: 5") == ""


@pytest.mark.parametrize(("package", "is_allowed"), [("core", True), ("client", False), ("commands", False)])
def test_only_the_server_may_import_the_native_module(package, is_allowed):
    command = [BIN / "ruff", "check", "--stdin-filename", f"src/riverbus/{package}/a.py"]
    done = subprocess.run(command, cwd=ROOT, input="from riverbus._native import Log", capture_output=True, text=True)
    assert ("`riverbus._native` is banned" not in done.stdout) == is_allowed

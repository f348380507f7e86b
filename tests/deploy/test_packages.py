"""What pip installs. `make wheel` builds the packages, and runs the tests that need them."""

from __future__ import annotations

import json
import os
import shutil
import subprocess
import sys
import tarfile
from email.message import Message
from email.parser import Parser
from pathlib import Path
from zipfile import ZipFile

import pytest

import riverbus
from riverbus import _native
from tests.kit import processes

ROOT = Path(__file__).parents[2]
NAME = f"riverbus-{riverbus.__version__}"
EXTENSION = f"riverbus/{Path(_native.__file__).name}"
LICENSES = {"LICENSE", "native/LICENSES.txt", "src/riverbus/console/static/preact.LICENSE.txt"}
NEWEST_MINOR = 20


def output(*command: str | Path) -> str:
    return subprocess.run(command, cwd=ROOT, check=True, capture_output=True, text=True).stdout


def check_metadata(metadata: Message) -> None:
    assert (metadata["Name"], metadata["Version"]) == ("riverbus", riverbus.__version__)
    assert metadata["License-Expression"] == "Apache-2.0"
    assert set(metadata.get_all("License-File", [])) == LICENSES
    assert metadata["Requires-Python"] == ">=3.15"
    assert metadata["Description-Content-Type"].startswith("text/markdown")


@pytest.mark.variation
@pytest.mark.needs("cargo", "git")
def test_the_source_distribution_has_what_a_build_needs_and_nothing_else(tmp_path: Path) -> None:
    output(Path(sys.executable).with_name("maturin"), "sdist", "--out", tmp_path)
    with tarfile.open(tmp_path / f"{NAME}.tar.gz") as archive:
        names = {name.removeprefix(f"{NAME}/") for name in archive.getnames()}
        described = archive.extractfile(f"{NAME}/PKG-INFO")
        assert described is not None
        check_metadata(Parser().parsestr(described.read().decode()))
    needed = {"pyproject.toml", "PKG-INFO", "README.md", "native/Cargo.toml", "native/Cargo.lock", *LICENSES}
    needed |= {"tools/backend/riverbus_build.py", "tools/backend/protoc.py"}
    assert needed <= names
    assert names - needed == set(output("git", "ls-files", "src", "native").splitlines()) - needed


@pytest.mark.needs("cargo")
def test_the_licenses_name_each_crate_in_the_wheel_that_asks_for_it() -> None:
    tree = ["cargo", "tree", "--manifest-path=native/Cargo.toml", "--locked", "--edges=normal,no-proc-macro"]
    crates = {line for line in output(*tree, "--prefix=none", "--format={p} {l}").splitlines() if "(*)" not in line}
    covered = ("Apache-2.0", "Unlicense", "0BSD", "BSL-1.0")  # by the first sentences of the file
    asking = {line.split()[0] for line in crates if " AND ISC" in line or not any(name in line for name in covered)}
    text = (ROOT / "native" / "LICENSES.txt").read_text()
    assert {line.split()[0] for line in text.splitlines() if "   Copyright (c) " in line} == asking | {"Lua"}


def wheel() -> Path:
    (path,) = (ROOT / "dist").glob("*-abi3-*.whl")
    return path


def pythons() -> list[str]:
    """One of each version. What pyenv puts in the path works only for chosen versions."""
    places = [*map(str, Path.home().glob(".pyenv/versions/*/bin")), *os.get_exec_path()]
    names = [f"python3.{minor}" for minor in range(15, NEWEST_MINOR)]
    return [found for name in names if (found := shutil.which(name, path=os.pathsep.join(places)))]


@pytest.mark.long
@pytest.mark.needs(ROOT / "dist", optional=True)
def test_the_wheel_has_the_package_and_no_tests() -> None:
    assert wheel().name.startswith(f"{NAME}-cp315-abi3-manylinux_2_28_")
    information = f"{NAME}.dist-info"
    with ZipFile(wheel()) as archive:
        names = set(archive.namelist())
        check_metadata(Parser().parsestr(archive.read(f"{information}/METADATA").decode()))
        assert "riverbus=riverbus.cli:run" in archive.read(f"{information}/entry_points.txt").decode()
    assert {f"{information}/licenses/{name}" for name in LICENSES} <= names
    modules = {name.removeprefix("src/") for name in output("git", "ls-files", "src").splitlines()}
    assert {name for name in names if not name.startswith(information)} == {*modules, EXTENSION}


@pytest.mark.long
@pytest.mark.needs(ROOT / "dist", optional=True)
def test_the_pure_wheel_lacks_only_the_native_module() -> None:
    with ZipFile(wheel()) as native, ZipFile(ROOT / "dist" / f"{NAME}-py3-none-any.whl") as pure:
        check_metadata(Parser().parsestr(pure.read(f"{NAME}.dist-info/METADATA").decode()))
        different = set(native.namelist()) ^ set(pure.namelist())
    assert {name for name in different if "/sboms/" not in name} == {EXTENSION}


@pytest.mark.long
@pytest.mark.needs(ROOT / "dist", optional=True)
@pytest.mark.timeout(1200)  # the source distribution has to be compiled
@pytest.mark.parametrize("package", ["wheel", "source"])
@pytest.mark.parametrize("python", pythons())
def test_an_installed_package_runs_a_node_and_a_cluster(
    python: str, package: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    programs = tmp_path / "venv" / "bin"
    output(python, "-m", "venv", tmp_path / "venv")
    monkeypatch.setenv("CARGO_TARGET_DIR", str(ROOT / "native" / "target"))  # has the dependencies already
    file = wheel() if package == "wheel" else ROOT / "dist" / f"{NAME}.tar.gz"
    install = (programs / "python", "-m", "pip", "install", "--quiet", "--disable-pip-version-check")
    output(*install, file)
    installed = json.loads(output(programs / "python", "-m", "pip", "list", "--format=json"))
    assert {each["name"] for each in installed} - {"pip", "setuptools"} == {"hiredis", "msgspec", "riverbus"}
    output(*install, f"{file}[server]")
    monkeypatch.setattr(processes, "PROGRAM", [str(programs / "riverbus")])
    with processes.node(tmp_path / "data") as (url, _):
        processes.riverbus("pub", "chat", "hello", "--url", url)
        assert processes.riverbus("log", "chat", "--url", url).stdout == b"hello\n"
    with processes.dev(tmp_path / "dev") as cluster:
        first = cluster.base_port
        processes.riverbus("pub", "chat", "hello", "--url", f"redis://127.0.0.1:{first}")
        assert processes.riverbus("log", "chat", "--url", f"redis://127.0.0.1:{first + 2}").stdout == b"hello\n"
        assert processes.stop(cluster.process) == 0

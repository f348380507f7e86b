"""The build backend (PEP 517) that pip calls: maturin where there is Rust, and otherwise hatchling.

Both read the same metadata. Hatchling's wheel is pure Python: it lacks the native module, which only nodes need.
`--config-settings native=true` or `native=false` overrides the choice.
"""

from __future__ import annotations

import os
import shutil
import tomllib
from collections.abc import Mapping
from importlib import import_module
from pathlib import Path
from tempfile import TemporaryDirectory
from types import ModuleType
from zipfile import ZipFile

import protoc

Settings = Mapping[str, object] | None

os.environ.setdefault("MATURIN_NO_MISSING_BUILD_BACKEND_WARNING", "1")


def _is_native(settings: Settings) -> bool:
    choice = (settings or {}).get("native")
    if choice is None:
        return os.name == "posix" and shutil.which("cargo") is not None
    if choice not in ("true", "false"):
        raise SystemExit(f"the build setting `native` must be true or false, not {choice!r}")
    return choice == "true"


def _backend(settings: Settings) -> ModuleType:
    if not _is_native(settings):
        return import_module("hatchling.build")
    if protoc.is_missing():
        protoc.provide(Path("native/target"))
    return import_module("maturin")


def get_requires_for_build_wheel(config_settings: Settings = None) -> list[str]:
    if _is_native(config_settings):
        needed = import_module("maturin").get_requires_for_build_wheel(config_settings)
        return [*needed, protoc.REQUIREMENT] if protoc.is_missing() else needed
    return tomllib.loads(Path("pyproject.toml").read_text(encoding="utf-8"))["dependency-groups"]["pure"]


def prepare_metadata_for_build_wheel(metadata_directory: str, config_settings: Settings = None) -> str:
    if _is_native(config_settings):
        return import_module("maturin").prepare_metadata_for_build_wheel(metadata_directory, config_settings)
    # Hatchling does not offer this hook to pip, so the metadata comes from a wheel.
    with TemporaryDirectory() as scratch, ZipFile(Path(scratch, build_wheel(scratch, config_settings))) as wheel:
        names = [name for name in wheel.namelist() if ".dist-info/" in name]
        wheel.extractall(metadata_directory, names)
    return names[0].partition("/")[0]


def build_wheel(wheel_directory: str, config_settings: Settings = None, metadata_directory: str | None = None) -> str:
    return _backend(config_settings).build_wheel(wheel_directory, config_settings, metadata_directory)


get_requires_for_build_editable = get_requires_for_build_wheel
prepare_metadata_for_build_editable = prepare_metadata_for_build_wheel


def build_editable(
    wheel_directory: str, config_settings: Settings = None, metadata_directory: str | None = None
) -> str:
    return _backend(config_settings).build_editable(wheel_directory, config_settings, metadata_directory)


# There is one source distribution, from which either wheel can be built.
def get_requires_for_build_sdist(config_settings: Settings = None) -> list[str]:
    return import_module("maturin").get_requires_for_build_sdist(config_settings)


def build_sdist(sdist_directory: str, config_settings: Settings = None) -> str:
    return import_module("maturin").build_sdist(sdist_directory, config_settings)

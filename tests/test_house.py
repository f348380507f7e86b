"""The repository keeps its own rules (tools/check_house.py), and each rule finds a planted violation."""

from __future__ import annotations

import ast
import textwrap
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from tools import check_house, check_sleeps
from tools.modules import Module

ROOT = Path(__file__).resolve().parent.parent


def module(text: str, name: str = "riverbus.core.example", folder: str = "src") -> Module:
    text = textwrap.dedent(text)
    path = Path(folder, *name.split(".")).with_suffix(".py")
    return Module(path, name, text, ast.parse(text))


@pytest.mark.variation  # `make check` does the same
def test_the_repository_keeps_its_rules() -> None:
    assert check_house.check(ROOT) == []


@pytest.mark.parametrize(
    ("rule", "text", "problem"),
    [
        (check_house.coroutines, "async def f(): ...", "never waits"),
        (check_house.lengths, "def f():\n" + "    x = 1\n" * 70, "f has 71 lines"),
        (check_house.header, "x = 1", "has no header"),
        (check_house.header, '"""' + "line\n" * 31 + '"""', "more than 30 lines"),
        (check_house.left_to_do, "x = 1  # TO" + "DO", "TO" + "DO"),
        (check_house.left_to_do, "raise NotImplemented" + "Error", "NotImplemented" + "Error"),
        (check_sleeps.sleeps, "import time\ntime.sleep(1)", "must wait for the thing itself"),
        (check_sleeps.sleeps, "asyncio.sleep(0)\nasyncio.sleep(0.1)", ":2: a test must wait"),
        (check_sleeps.sleeps, "from asyncio import sleep", "must wait for the thing itself"),
        (check_sleeps.lone_paces, "from tests.kit.waiting import pace\nwhile 1: pace(1)\npace(1)", ":3: pace must"),
        (check_sleeps.sleeps, "from time import sleep", "must wait for the thing itself"),
    ],
)
def test_what_breaks_a_rule_is_found(rule: Callable[[Module], Iterator[str]], text: str, problem: str) -> None:
    (found,) = rule(module(text))
    assert problem in found


def test_a_function_of_70_lines_is_fine() -> None:
    assert list(check_house.lengths(module("def f():\n" + "    x = 1\n" * 69))) == []


def test_a_module_that_nothing_imports_is_dead_and_tests_do_not_revive_it() -> None:
    used = module("", "riverbus.core.used")
    dead = module("from riverbus.core import used", "riverbus.core.dead")
    lazy = module("", "riverbus.client.lazy")
    top = module("HOMES = {'x': 'riverbus.client.lazy'}", "riverbus")
    assert list(check_house.dead_modules([used, dead, lazy, top])) == ["src/riverbus/core/dead.py: nothing imports it"]


def test_a_class_name_that_is_used_twice_is_found() -> None:
    package = [module("class Scan: ...", f"riverbus.{name}") for name in ("commands.keys", "core.state.a", "wire.a")]
    (found,) = check_house.repeated_classes(package)
    assert found == "src/riverbus/core/state/a.py:1: src/riverbus/commands/keys.py has a class Scan already"


def test_a_file_that_is_named_and_does_not_exist_is_found(tmp_path: Path) -> None:
    (tmp_path / "src" / "riverbus" / "core").mkdir(parents=True)
    (tmp_path / "src" / "riverbus" / "core" / "bus.py").write_text("")
    (tmp_path / "LICENSE.md").write_text("")
    (tmp_path / "ARCHITECTURE.md").write_text(
        "bus.py core/bus.py [license](LICENSE.md) https://a.org/b.md\ngone.py wire/bus.py"
    )
    text = '"""See bus.py."""\ndef f():\n    """As lost.py."""\n    return "x.py"  # not in away' + ".py"
    assert list(check_house.missing_files(tmp_path, [module(text)])) == [
        "ARCHITECTURE.md:2: there is no gone.py",
        "ARCHITECTURE.md:2: there is no wire/bus.py",
        "src/riverbus/core/example.py:2: there is no lost.py",
        "src/riverbus/core/example.py:4: there is no away.py",
    ]

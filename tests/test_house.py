"""The repository keeps its own rules (tools/check_house.py), and each rule finds a planted violation."""

from __future__ import annotations

import ast
import textwrap
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from tools import check_house, check_imports
from tools.modules import Module

ROOT = Path(__file__).resolve().parent.parent


def module(text: str, name: str = "riverbus.core.example", folder: str = "src") -> Module:
    text = textwrap.dedent(text)
    path = Path(folder, *name.split(".")).with_suffix(".py")
    return Module(path, name, text, ast.parse(text))


def test_the_repository_keeps_its_rules() -> None:
    assert check_house.check(ROOT) == []


@pytest.mark.parametrize(
    ("name", "text", "problem"),
    [
        ("riverbus.core.a", "from riverbus.wire.redis.protocol import X", "core may not import wire"),
        ("riverbus.wire.a", "from riverbus.core import bus", "wire may not import core"),
        ("riverbus.sim.a", "import riverbus.runtime.node", "sim may not import runtime"),
        ("riverbus.runtime.a", "def f():\n    from riverbus.sim import world", "runtime may not import sim"),
        ("riverbus.client.a", "from riverbus.runtime.node import Node", "client may not import runtime"),
        ("riverbus.limits", "from riverbus.core.state.machine import Bus", "nouns may not import core"),
        ("riverbus.surprise.a", "", "there is no layer 'surprise'"),
    ],
)
def test_an_import_against_the_direction_is_found(name: str, text: str, problem: str) -> None:
    (found,) = check_imports.layers(module(text, name))
    assert problem in found


def test_imports_along_the_direction_are_not() -> None:
    for name, text in (
        (
            "riverbus.runtime.a",
            "from riverbus.core.state.machine import Bus\nfrom riverbus.wire.redis import X",
        ),
        ("riverbus.client.embedded", "from riverbus.runtime.node import Node"),
        ("riverbus.core.a", "from riverbus._native import Log\nfrom riverbus import limits"),
        ("riverbus.cli.a", "import riverbus\nfrom riverbus.client.bus import Bus"),
    ):
        assert list(check_imports.layers(module(text, name))) == []


@pytest.mark.parametrize(
    ("rule", "text", "problem"),
    [
        (check_imports.purity, "import time", "core/ is pure and may not import time"),
        (check_imports.purity, "from random import Random", "may not import random"),
        (check_imports.purity, "async def f(): ...", "never waits"),
        (check_house.lengths, "def f():\n" + "    x = 1\n" * 70, "f has 71 lines"),
        (check_house.lengths, '"""Header."""\n' + "x = 1\n" * 600, "601 lines, the end is 600"),
        (check_house.header, "x = 1", "has no header"),
        (check_house.header, '"""' + "line\n" * 13 + '"""', "more than 12 lines"),
        (check_house.left_to_do, "x = 1  # TO" + "DO", "TO" + "DO"),
        (check_house.left_to_do, "raise NotImplemented" + "Error", "NotImplemented" + "Error"),
        (check_house.sleeps, "import time\ntime.sleep(1)", "waits for the thing itself"),
        (check_house.sleeps, "from time import sleep", "waits for the thing itself"),
    ],
)
def test_what_breaks_a_rule_is_found(rule: Callable[[Module], Iterator[str]], text: str, problem: str) -> None:
    (found,) = rule(module(text))
    assert problem in found


def test_a_file_of_600_lines_and_a_function_of_70_lines_are_fine() -> None:
    assert list(check_house.lengths(module('"""Header."""\n' + "x = 1\n" * 599))) == []
    assert list(check_house.lengths(module("def f():\n" + "    x = 1\n" * 69))) == []


def test_a_module_that_nothing_imports_is_dead_and_tests_do_not_revive_it() -> None:
    used = module("", "riverbus.core.used")
    dead = module("from riverbus.core import used", "riverbus.core.dead")
    lazy = module("", "riverbus.client.lazy")
    top = module("HOMES = {'x': 'riverbus.client.lazy'}", "riverbus")
    assert list(check_imports.dead_modules([used, dead, lazy, top])) == [
        "src/riverbus/core/dead.py: nothing imports it"
    ]


def climbs(name: str, text: str) -> list[str]:
    return [problem for problem in check_imports.climbs([module(text, name)]) if "exception" not in problem]


@pytest.mark.parametrize(
    ("name", "text", "problem"),
    [
        ("riverbus.core.consensus.a", "from riverbus.core.engine import X", "consensus may not import engine"),
        ("riverbus.core.upkeep", "from riverbus.core import status", "upkeep may not import status"),
        ("riverbus.core.state.entries", "import riverbus.core.state.machine", "entries may not import machine"),
        ("riverbus.core.state.rules", "from riverbus.core.ports import X", "state may not import ports"),
        ("riverbus.core.cellar.a", "", "cellar has no place in the order of riverbus.core"),
    ],
)
def test_an_import_that_climbs_is_found_also_one_for_types(name: str, text: str, problem: str) -> None:
    (found,) = climbs(name, text)
    assert problem in found
    (found,) = climbs(name, f"if TYPE_CHECKING:\n    {text or 'pass'}")
    assert problem in found


def test_an_import_from_below_or_of_the_same_part_is_fine() -> None:
    assert climbs("riverbus.core.engine", "from riverbus.core.state import machine") == []
    assert climbs("riverbus.core.state.keys.a", "from riverbus.core.state.keys import b") == []


def ring(*names: str) -> list[Module]:
    """Modules of which each one imports the next, and the last one the first."""
    return [module(f"import {after}", name) for name, after in zip(names, (*names[1:], names[0]), strict=True)]


def test_a_circle_is_found_if_it_leaves_its_folder_or_has_more_than_four_files(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(check_imports, "CIRCLES", {})
    four = [f"riverbus.wire.{letter}" for letter in "abcd"]
    assert list(check_imports.circles(ring(*four))) == []
    assert list(check_imports.circles(ring("riverbus.wire.a", "riverbus.wire.redis.b"))) == [
        "wire/: 2 files import each other in a circle: wire.a, wire.redis.b"
    ]
    (found,) = check_imports.circles(ring(*four, "riverbus.wire.e"))
    assert "wire/: 5 files" in found


def test_an_exception_that_nothing_needs_is_an_error(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(check_imports, "CIRCLES", {"wire": 5})
    assert list(check_imports.circles(ring(*(f"riverbus.wire.{letter}" for letter in "abcde")))) == []
    assert list(check_imports.circles([])) == [
        "tools/check_imports.py: wire/ has no large circle any more: delete this exception"
    ]
    monkeypatch.setattr(check_imports, "CLIMBS", {("ports", "engine")})
    assert list(check_imports.climbs([module("import riverbus.core.engine", "riverbus.core.ports")])) == []
    assert list(check_imports.climbs([])) == [
        "tools/check_imports.py: ports no longer imports engine: delete this exception"
    ]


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

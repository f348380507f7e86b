"""Outside the state machine, code may ask only for the newest level. The level gate keeps older ones away from it."""

import ast
import re
from pathlib import Path

import pytest

import riverbus
from riverbus import features
from riverbus.core.model import levels

SOURCE = Path(riverbus.__file__).parent
NAMED = {name: value for name, value in vars(levels).items() if name.isupper() and type(value) is int}
OLD = {name for name, level in NAMED.items() if level < levels.LEVEL}
BOUNDS = {"LEVEL_MIN", "SERVED_MIN"}  # they name no feature, and may be defaults or parts of a text
IS_LEVEL = re.compile(r"(?:\b|_)levels?(?:\b|_of\b)|\.(?:oldest|newest)$")

EXCEPTIONS = {
    "commands/": "each command names the level that has added it to the log",
    "core/state/": "the state machine replays entries of every level",
    "core/model/levels.py": "it says which levels this release opens, and with which it links",
    "core/cluster/level_gate.py": "the gate itself",
    "core/model/membership.py": "it raises an old level, and reads a directory that stores no membership",
    "core/model/sizes.py": "a table of limits that the state machine reads",
    "core/model/reserves.py": "the state machine reads the size of a reserve from it",
    "core/storage/retention.py": "the budget must not fall while an old log is replayed",
    "core/consensus/evictor.py": "the entries that raise an old level pass it, and no eviction may precede them",
    "core/consensus/clocks.py": "no clock step may precede the entry that raises an old level",
    "core/consensus/config_agreement.py": "the stated rules must not change while an old level is in force",
    "core/cluster/maintenance.py": "it keeps configured shared streams when it raises an old level",
    "core/model/rules.py": "the state machine reads the default mode of streams from it",
    "runtime/disk/restore.py": "it reads directories from before the file of guards",
}


def names_in(tree):
    """Returns the names that are used or imported, also as `levels.NAME`."""
    found = set()
    for node in ast.walk(tree):
        match node:
            case ast.Name(id=name) | ast.alias(name=name) | ast.Attribute(value=ast.Name(id="levels"), attr=name):
                found.add(name)
    return found


def has_fixed_level(comparison):
    """True if a comparison has a bound, a level as a number, or one that is computed from a name."""
    sides = [comparison.left, *comparison.comparators]
    values = [each for side in sides for each in getattr(side, "elts", [side])]
    has_number = any(isinstance(each, ast.Constant) and type(each.value) is int for each in values)
    has_level = any(IS_LEVEL.search(ast.unparse(side)) for side in sides)
    is_computed = any(isinstance(each, ast.BinOp) and names_in(each) & NAMED.keys() for each in values)
    return (has_number and has_level) or is_computed or bool(names_in(comparison) & BOUNDS)


def old_levels_in(source):
    """Returns where the source depends on an old level. Any use of a feature's name counts, or an alias would pass."""
    if not re.search("level|features", source, re.I):
        return []
    found = []
    for node in ast.walk(ast.parse(source)):
        match node:
            case (
                ast.ImportFrom(module=levels.__name__ | features.__name__) | ast.Attribute(value=ast.Name(id="levels"))
            ):
                found += sorted(names_in(node) & OLD - BOUNDS)
            case ast.Compare() if has_fixed_level(node):
                found.append(ast.unparse(node))
    return found


def test_only_the_exceptions_depend_on_an_old_level():
    found = {path.relative_to(SOURCE).as_posix(): old_levels_in(path.read_text()) for path in SOURCE.rglob("*.py")}
    found = {path: uses for path, uses in found.items() if uses}
    assert {path: uses for path, uses in found.items() if not path.startswith(tuple(EXCEPTIONS))} == {}
    assert [each for each in EXCEPTIONS if not any(path.startswith(each) for path in found)] == [], "not needed"


def test_commands_name_their_levels_and_declare_none_again():
    declared = re.compile(rf"^(?:{'|'.join(NAMED)})\b.* = \d|\blevel=\d", re.M)
    assert [path.name for path in SOURCE.glob("commands/*.py") if declared.search(path.read_text())] == []


def test_a_release_serves_at_its_own_level_and_the_one_before():
    assert levels.SERVED_MIN == levels.LEVEL - 1


def test_operators_are_told_of_every_feature_of_the_newest_level():
    statements = ast.parse(Path(features.__file__).read_text()).body
    [table] = [each.value for each in statements if ast.unparse(each).startswith("NEW_FEATURES:")]
    assert names_in(table) == NAMED.keys() - OLD - {"LEVEL"}
    guide = (Path(__file__).parents[1] / "docs/operate/upgrading.md").read_text()
    section = guide.partition("## Until you finalize")[2].partition("\n## ")[0]
    _heading, *rows = re.findall(r"^\| (.+?) \|", section, re.M)
    assert rows == levels.features_above(levels.SERVED_MIN)
    assert levels.features_above(levels.LEVEL) == []


@pytest.mark.parametrize(
    "source",
    [
        "from riverbus.core.model.levels import ON_DISK as NEEDED",
        "from riverbus.features import ON_DISK",
        "x >= levels.ON_DISK",
        "view.level >= 9",
        "10 > view.levels[shard]",
        "self._level in (8, 9)",
        "level < LEVEL - 1",
        "level < SERVED_MIN",
    ],
)
def test_each_way_to_ask_for_an_old_level_is_found(source):
    assert old_levels_in(source)

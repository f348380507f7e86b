"""Checks the rules of this repository that no linter knows. `make check` runs it.

- Every module is used, and core/ and wire/ have no coroutines. The rules for imports are in pyproject.toml.
- Calls that differ between systems stay in one module: see tools/check_portable.py.
- The modules of the crate use each other in one direction: see tools/check_crate.py.
- Functions and headers have a greatest length.
- A class name is used once in commands/ and core/.
- A file exists if a comment or one of the `DOCUMENTS` names it.
- Tests don't sleep, and no line says that something is left to do.

tests/test_house.py shows that each rule finds a planted violation.
"""

from __future__ import annotations

import ast
import re
import sys
from collections.abc import Iterator
from pathlib import Path

from tools import check_crate, check_portable, check_sleeps
from tools.modules import SOURCES, Module, modules

FUNCTION_LINES_MAX = 70
HEADER_LINES_MAX = 30

PROGRAMS = frozenset({"riverbus", "riverbus.cli.__main__", "riverbus.cli.main"})
DOCUMENTS = ("ARCHITECTURE.md", "README.md", "CONTRIBUTING.md", "docs/develop/code-map.md")
_FILE_NAME = re.compile(r"(?<![\w./~-])[\w.-][\w./-]*\.(?:py|rs|md|toml|lock|txt)\b")  # not absolute paths
_ADDRESS = re.compile(r"\w+://\S+|\]\(\.\./[^)]*\)")  # tests/docs/test_links.py checks the relative links
_COMMENT = re.compile(r"(?:^|\s)(?:#|//).*")
_LEFT_TO_DO = re.compile(r"\b(?:TODO|FIXME|XXX|HACK)\b")
_LEFT_TO_WRITE = re.compile(r"\bNotImplementedError\b")  # in the package; a fake of the tests may do without a method


def check(root: Path) -> list[str]:
    """All that breaks a rule, one line each."""
    found = modules(root)
    package = [module for module in found if module.is_package_file]
    problems = [*dead_modules(package), *check_portable.check(root, package), *repeated_classes(package)]
    for module in package:
        problems += [*header(module), *coroutines(module)]
    for module in found:
        problems += [*lengths(module), *left_to_do(module)]
        if module.path.parts[0] == "tests":
            problems += [*check_sleeps.sleeps(module), *check_sleeps.lone_paces(module)]
    problems += check_crate.check(root)
    return list(dict.fromkeys([*problems, *missing_files(root, found)]))


def lengths(module: Module) -> Iterator[str]:
    for node in module.nodes:
        if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef):
            assert node.end_lineno is not None
            if (count := node.end_lineno - node.lineno + 1) > FUNCTION_LINES_MAX:
                yield f"{module.path}:{node.lineno}: {node.name} has {count} lines, at most {FUNCTION_LINES_MAX}"


def header(module: Module) -> Iterator[str]:
    docstring = ast.get_docstring(module.tree)
    if docstring is None:
        if module.text.strip():
            yield f"{module.path}: has no header that says what it is"
    elif docstring.count("\n") >= HEADER_LINES_MAX:
        yield f"{module.path}: its header has more than {HEADER_LINES_MAX} lines"


def left_to_do(module: Module) -> Iterator[str]:
    if module.path.parts[0] == "tools":
        return  # this file names what it looks for
    for number, line in enumerate(module.text.splitlines(), start=1):
        if match := _LEFT_TO_DO.search(line) or (module.is_package_file and _LEFT_TO_WRITE.search(line)):
            yield f"{module.path}:{number}: {match[0]}"


def coroutines(module: Module) -> Iterator[str]:
    """The simulator runs the core and the codecs without an event loop."""
    if (layer := module.path.parts[2]) in ("core", "wire"):
        for node in module.nodes:
            if isinstance(node, ast.AsyncFunctionDef | ast.Await):
                yield f"{module.path}:{node.lineno}: {layer}/ never waits"


def dead_modules(package: list[Module]) -> Iterator[str]:
    """Modules that no other one of the package imports; tests don't count."""
    used = {name for module in package for name in _lazily_imported(module)}
    for module in package:
        for _, name in module.imported:
            used |= {name, name.rpartition(".")[0]} - {module.name}
    for module in package:
        is_used = (
            module.name in used or module.path.name == "__init__.py" or module.name.startswith("riverbus.contrib.")
        )
        if not is_used and module.name not in PROGRAMS:
            yield f"{module.path}: nothing imports it"


def _lazily_imported(module: Module) -> Iterator[str]:
    """Dotted names in strings, as in the table of `riverbus/__init__.py`."""
    for node in module.nodes:
        if isinstance(node, ast.Constant) and isinstance(node.value, str) and node.value.startswith("riverbus."):
            yield node.value


def repeated_classes(package: list[Module]) -> Iterator[str]:
    """Two classes of one name would make a reader ask which one is meant."""
    first: dict[str, Path] = {}
    for module in package:
        if module.name.startswith(("riverbus.commands", "riverbus.core")):
            for node in module.nodes:
                if isinstance(node, ast.ClassDef) and first.setdefault(node.name, module.path) != module.path:
                    yield f"{module.path}:{node.lineno}: {first[node.name]} has a class {node.name} already"


def missing_files(root: Path, found: list[Module]) -> Iterator[str]:
    """A name with folders is the end of a path. A bare name is some file's name. Web addresses are left out."""
    folders = (*SOURCES, "native/src", "docs", ".ci", ".cargo")
    paths = [path.relative_to(root) for folder in folders for path in (root / folder).rglob("*.*")]
    paths += [path.relative_to(root) for folder in (root, root / "native") for path in folder.glob("*.*")]
    ends = {"/".join(path.parts[start:]) for path in paths for start in range(len(path.parts))}
    for where, text in _prose(root, found):
        for name in _FILE_NAME.findall(_ADDRESS.sub("", text)):
            if name.removeprefix("./") not in ends:
                yield f"{where}: there is no {name}"


def _prose(root: Path, found: list[Module]) -> Iterator[tuple[str, str]]:
    """Documents, comments and docstrings: where a text stands, and the text."""
    for name in DOCUMENTS:
        if (root / name).exists():
            for number, line in enumerate((root / name).read_text().splitlines(), start=1):
                yield f"{name}:{number}", line
    for module in found:
        for node in module.nodes:
            if isinstance(node, ast.Module | ast.ClassDef | ast.FunctionDef | ast.AsyncFunctionDef):
                yield f"{module.path}:{getattr(node, 'lineno', 1)}", ast.get_docstring(node) or ""
    texts = {module.path: module.text for module in found}
    texts |= {path.relative_to(root): path.read_text() for path in (root / "native" / "src").rglob("*.rs")}
    for path, text in texts.items():
        for number, line in enumerate(text.splitlines(), start=1):
            if comment := _COMMENT.search(line):
                yield f"{path}:{number}", comment[0]


def main() -> None:
    problems = check(Path(__file__).resolve().parent.parent)
    for problem in problems:
        print(problem)
    sys.exit(1 if problems else 0)


if __name__ == "__main__":
    main()

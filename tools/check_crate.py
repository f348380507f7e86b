"""Checks that the modules of the crate don't use each other in a cycle.

A module uses another if it names it in a path, in a `use` or in its code. `mod child;` is no use, and unit tests
don't count. The check reads paths, not types: it does not see a call of a method that another file adds to a type.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from pathlib import Path

from grimp import ImportGraph

from tools.import_cycles import cycles

# The types in each of these groups refer to each other, as a socket does to the poll that owns it.
ALLOWED_CYCLES = (
    {"connections::connection", "connections::read", "connections::tickets", "connections::turn"},
    {"lua::buffer", "lua::host"},
    {"sockets::poll", "sockets::socket"},
    {"web::connection", "web::request", "web::service"},
)

_COMMENT = re.compile(r"(?:^|\s)//.*")
_UNIT_TESTS = re.compile(r"^#\[cfg\(test\)\]\n(?:pub\S* )?mod \w+ \{.*?^\}", re.MULTILINE | re.DOTALL)
_PATH = re.compile(r"(?:\w+::)+(?:\w+|\*)")
_INNERMOST_GROUP = re.compile(r"((?:\w+::)+)\{([^{}]*)\}")

Name = tuple[str, ...]  # of a module, from the root of the crate


def check(root: Path) -> Iterator[str]:
    """Yields a line for each cycle that is not allowed."""
    for cycle in cycles(_graph(root / "native" / "src")):
        if set(cycle) not in ALLOWED_CYCLES:
            yield f"native/src: {len(cycle)} modules use each other: {', '.join(cycle)}"


def _graph(folder: Path) -> ImportGraph:
    """Returns which module uses which. The root, lib.rs, only lists what Python sees, and is left out."""
    paths = [path for path in folder.rglob("*.rs") if path.name not in ("lib.rs", "tests.rs")]
    files = {path.relative_to(folder).with_suffix("").parts: path for path in paths}
    graph = ImportGraph()
    for user, file in files.items():
        for path in _paths(file.read_text()):
            used = _absolute(path, user)
            while used and used not in files:
                used = used[:-1]
            if used and used != user:
                graph.add_import(importer="::".join(user), imported="::".join(used))
    return graph


def _paths(source: str) -> set[str]:
    """Returns the paths in the code of a file. `a::{b, c}` gives `a::b` and `a::c`."""
    code = _UNIT_TESTS.sub("", _COMMENT.sub("", source))
    while _INNERMOST_GROUP.search(code):
        code = _INNERMOST_GROUP.sub(_spell_out, code)
    return set(_PATH.findall(code))


def _spell_out(group: re.Match[str]) -> str:
    prefix, members = group.groups()
    return ", ".join(prefix + member.strip() for member in members.split(",") if member.strip())


def _absolute(path: str, user: Name) -> Name:
    """Returns `path`, as written in the module `user`, from the root of the crate."""
    name = user
    for part in path.split("::"):
        if part == "crate":
            name = ()
        elif part == "super":
            name = name[:-1]
        elif part != "self":
            name = (*name, part)
    return name

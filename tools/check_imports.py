"""Rules about imports: they go one way, no large circle exists, and wire/ and core/ stay pure.

Imports under TYPE_CHECKING count, because a reader has to know a type as well.
"""

from __future__ import annotations

import ast
from collections.abc import Iterator
from os.path import commonpath
from pathlib import Path

from tools.modules import Module

NOUNS = frozenset({"commands", "limits", "edge_messages", "messages", "peer_messages", "quoting", "units"})
LAYERS: dict[str, frozenset[str]] = {
    # A: what A may import. The nouns may import each other.
    "nouns": frozenset({"nouns"}),
    "text_files": frozenset({"nouns"}),
    "system": frozenset({"system"}),
    "certificates": frozenset({"system", "text_files"}),
    "wire": frozenset({"nouns", "wire", "_native"}),
    "core": frozenset({"nouns", "core", "_native"}),
    "console": frozenset({"nouns", "console", "core", "wire"}),
    "runtime": frozenset(
        {"certificates", "system", "text_files", "nouns", "runtime", "console", "core", "wire", "_native"}
    ),
    "sim": frozenset({"nouns", "sim", "core", "wire", "_native"}),
    "client": frozenset({"certificates", "nouns", "client", "wire"}),
    "sync": frozenset({"nouns", "client"}),
    "contrib": frozenset({"nouns", "client", "contrib", "riverbus"}),
    "bridge": frozenset({"nouns", "client", "wire", "bridge"}),
    "conformance": frozenset({"nouns", "client", "wire", "conformance"}),
    "fuzz": frozenset({"fuzz"}),
    "cli": frozenset({"bridge", "cli", "client", "conformance", "console", "core", "fuzz", "nouns", "riverbus"})
    | {"certificates", "system", "text_files", "runtime", "sim", "wire", "_native"},
    "riverbus": frozenset({"nouns", "client", "sync"}),
}
# The embedded bus is the client and a node in one process.
EXCEPTIONS = {("riverbus.client.embedded", "runtime"), ("riverbus.client.embedded_cluster", "runtime")}
# The parts of two folders, from the ground up. A part may import itself and the parts of the lines before it.
ORDERS = {
    "riverbus.core": (
        "counters glob known_scripts refusals slots status steps timers",
        "glob_group",
        "glob_index",
        "access",
        "state",
        "ports",
        "journal",
        "consensus",
        "delivery",
        "sessions",
        "handlers edge",
        "upkeep",
        "health changes explain",
        "regrouping rows",
        "leaving",
        "places",
        "engine",
    ),
    "riverbus.core.state": (
        "rules attendance cursors hook_queue places idempotency levels",
        "roster",
        "operations",
        "entries",
        "channels",
        "replies",
        "keys",
        "streams work",
        "cluster rule_changes",
        "execute",
        "rehearsal",
        "admission",
        "snapshot",
        "machine",
        "restore",
        "backup",
    ),
}
CIRCLE_FILES_MAX = 4
# What still breaks these rules. Both lists only ever get shorter: an exception that nothing needs is an error.
CLIMBS: set[tuple[str, str]] = set()  # (a part, what it imports from further up)
CIRCLES = {"core/sessions": 5, "sim": 5}  # a folder, and the number of files in its largest circle
IMPURE = (
    "asyncio concurrent datetime multiprocessing os pathlib queue random secrets select selectors shutil signal socket "
    "ssl subprocess tempfile threading time uuid uvloop"
)
PROGRAMS = frozenset({"riverbus", "riverbus.cli.__main__", "riverbus.cli.main"})


def check(package: list[Module]) -> Iterator[str]:
    for module in package:
        yield from layers(module)
        yield from purity(module)
    yield from climbs(package)
    yield from circles(package)
    yield from dead_modules(package)


def layer_of(name: str) -> str:
    parts = name.split(".")
    if len(parts) == 1:
        return "riverbus"
    return "nouns" if parts[1] in NOUNS else parts[1]


def layers(module: Module) -> Iterator[str]:
    """A layer imports only what LAYERS allows it."""
    layer = layer_of(module.name)
    allowed = LAYERS.get(layer)
    if allowed is None:
        yield f"{module.path}: there is no layer {layer!r} in the table of tools/check_imports.py"
        return
    for line, name in module.imported:
        other = layer_of(name)
        if not name.startswith("riverbus.") or (other not in LAYERS and other != "_native"):
            continue
        if other not in allowed and (module.name, other) not in EXCEPTIONS:
            yield f"{module.path}:{line}: {layer} may not import {other}"


def purity(module: Module) -> Iterator[str]:
    """Parsers and the core never wait, read a clock or draw a random number, so that the simulator can replay them."""
    layer = layer_of(module.name)
    if layer not in ("wire", "core"):
        return
    for line, name in module.imported:
        if (top := name.split(".")[0]) in IMPURE.split():
            yield f"{module.path}:{line}: {layer}/ is pure and may not import {top}"
    for node in module.nodes:
        if isinstance(node, ast.AsyncFunctionDef | ast.Await):
            yield f"{module.path}:{node.lineno}: {layer}/ never waits"


def climbs(package: list[Module]) -> Iterator[str]:
    """In core/ and core/state/, a part imports only what ORDERS has before it."""
    needed = set()
    for folder, order in ORDERS.items():
        ranks = {part: rank for rank, parts in enumerate(order) for part in parts.split()}
        for module in package:
            if (part := _part(module.name, folder)) is None:
                continue
            if part not in ranks:
                yield f"{module.path}: {part} has no place in the order of {folder} in tools/check_imports.py"
                continue
            for line, name in module.imported:
                other = _part(name, folder)
                if other is None or other == part or ranks.get(other, -1) < ranks[part]:
                    continue
                needed.add((part, other))
                if (part, other) not in CLIMBS:
                    yield f"{module.path}:{line}: {part} may not import {other}, which does not stand below it"
    for part, other in sorted(CLIMBS - needed):
        yield f"tools/check_imports.py: {part} no longer imports {other}: delete this exception"


def _part(name: str, folder: str) -> str | None:
    """The part of a folder that a module stands in: for riverbus.core.state.entries in riverbus.core, it is state."""
    return name.removeprefix(folder + ".").split(".")[0] if name.startswith(folder + ".") else None


def circles(package: list[Module]) -> Iterator[str]:
    """Modules that import each other stand in one folder and are few."""
    needed = set()
    for circle in _circles(package):
        folders = {module.path.parent for module in circle}
        if len(folders) == 1 and len(circle) <= CIRCLE_FILES_MAX:
            continue
        home = Path(commonpath(folders)).relative_to("src/riverbus").as_posix()
        needed.add(home)
        if len(circle) > CIRCLES.get(home, 0):
            names = ", ".join(sorted(module.name.removeprefix("riverbus.") for module in circle))
            yield f"{home}/: {len(circle)} files import each other in a circle: {names}"
    for home in sorted(CIRCLES.keys() - needed):
        yield f"tools/check_imports.py: {home}/ has no large circle any more: delete this exception"


def _circles(package: list[Module]) -> Iterator[list[Module]]:
    """The largest sets of modules of which each one leads to all others by imports."""
    by_name = {module.name: module for module in package if module.name != "riverbus"}  # it loads its names late
    direct = {
        module.name: {
            found
            for _, name in module.imported
            if (found := name if name in by_name else name.rpartition(".")[0]) in by_name and found != module.name
        }
        for module in package
    }
    reached = {name: _reached(name, direct) for name in by_name}
    seen: set[str] = set()
    for name in by_name:
        if name in reached[name] and name not in seen:
            circle = {other for other in reached[name] if name in reached[other]}
            seen |= circle
            yield [by_name[other] for other in circle]


def _reached(start: str, direct: dict[str, set[str]]) -> set[str]:
    found: set[str] = set()
    new = direct[start]
    while new:
        found |= new
        new = set().union(*(direct[name] for name in new)) - found
    return found


def dead_modules(package: list[Module]) -> Iterator[str]:
    """Modules that no other one of the package imports; tests don't count."""
    used = {name for module in package for name in _lazily_imported(module)}
    for module in package:
        for _, name in module.imported:
            used |= {name, name.rpartition(".")[0]} - {module.name}
    for module in package:
        is_used = module.name in used or module.path.name == "__init__.py" or layer_of(module.name) == "contrib"
        if not is_used and module.name not in PROGRAMS:
            yield f"{module.path}: nothing imports it"


def _lazily_imported(module: Module) -> Iterator[str]:
    """Dotted names in strings, as in the table of `riverbus/__init__.py`."""
    for node in module.nodes:
        if isinstance(node, ast.Constant) and isinstance(node.value, str) and node.value.startswith("riverbus."):
            yield node.value

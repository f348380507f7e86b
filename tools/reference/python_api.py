"""The public Python API. Signatures are read from the source, so they are the same with every Python version."""

from __future__ import annotations

import ast
import inspect
import sys
from collections.abc import Iterator
from functools import cache
from importlib import import_module
from typing import Any

_MODULES = (
    "riverbus",
    "riverbus.sync",
    "riverbus.client.embedded_cluster",
    "riverbus.contrib.ai",
    "riverbus.contrib.broadcaster",
    "riverbus.contrib.channels",
    "riverbus.contrib.django.outbox",
    "riverbus.contrib.opentelemetry",
    "riverbus.contrib.pusher",
    "riverbus.contrib.socketio",
    "riverbus.contrib.sqlalchemy",
    "riverbus.outbox",
)
_HEAD = """# Python API

This page lists the public classes and functions of the `riverbus` package. For an introduction with examples, see
[the Python client](../use/python-client.md) and [framework integrations](../use/frameworks.md)."""
_WIDTH = 100
# Only the library uses these.
INTERNALS = {
    "ClusterDialer",
    *("EmbeddedCluster.loop", "EmbeddedCluster.running"),
    *("Hub.join", "Hub.leave", "Hub.missed", "Hub.rollback"),
    *("MessageId.plus", "Subscription.is_over", "Subscription.rollback", "Subscription.take_all"),
    *(
        f"{owner}.{method}"
        for owner in ("Group", "Reader", "Subscription")
        for method in ("take", "is_for_program", "report", "read")
    ),
    *(
        f"{owner}.__init__"
        for owner in ("Bus", "Group", "Hub", "Job", "Reader", "Stream", "StreamWriter", "Subscriber", "Subscription")
    ),
}
_INTERNAL_BASES = ("_", "Items[")

Function = ast.FunctionDef | ast.AsyncFunctionDef


def page() -> str:
    parts = [_HEAD]
    for path in _MODULES:
        module = import_module(path)
        parts.append(f"## {path}")
        for name in getattr(module, "__all__", _definitions(path)):
            value = getattr(module, name)
            if not name.startswith("_") and name not in INTERNALS and not inspect.ismodule(value):
                parts += [f"### {path}.{name}", *_describe(value)]
    return "\n\n".join(part for part in parts if part)


@cache
def _definitions(module: str) -> dict[str, ast.ClassDef | Function]:
    """Of overloads, the implementation comes last and stays."""
    tree = ast.parse(inspect.getsource(sys.modules[module]))
    return {node.name: node for node in tree.body if isinstance(node, ast.ClassDef | Function)}


def _describe(value: Any) -> Iterator[str]:
    if isinstance(value, str):
        yield f"The text `{value}`"
        return
    node = _definitions(value.__module__)[value.__name__]
    yield from _entry(node)
    if isinstance(node, ast.ClassDef):
        for name, method in _methods(value).items():
            has_public_name = name == "__init__" or not name.startswith("_")
            if has_public_name and f"{node.name}.{name}" not in INTERNALS:
                yield f"#### `{node.name}.{name}`"
                yield from _entry(method)


def _methods(cls: type) -> dict[str, Function]:
    """With those inherited from our own classes. An exception's bases have entries of their own."""
    owners = [cls] if issubclass(cls, Exception) else reversed(cls.__mro__)
    return {
        node.name: node
        for owner in owners
        if owner.__module__.startswith("riverbus")
        for node in _definitions(owner.__module__)[owner.__name__].body
        if isinstance(node, Function) and not _is_setter(node)
    }


def _is_setter(node: Function) -> bool:
    return any(ast.unparse(each).endswith(".setter") for each in node.decorator_list)


def _entry(node: ast.ClassDef | Function) -> tuple[str, str]:
    lines = _class(node) if isinstance(node, ast.ClassDef) else _signature(node)
    return "\n".join(["```pyi", *lines, "```"]), ast.get_docstring(node) or ""


def _class(node: ast.ClassDef) -> list[str]:
    shown = [base for base in map(ast.unparse, node.bases) if not base.startswith(_INTERNAL_BASES)]
    bases = f"({', '.join(shown)})" if shown else ""
    fields = [ast.unparse(each) for each in node.body if isinstance(each, ast.AnnAssign)]
    return [f"class {node.name}{bases}", *(f"    {field}" for field in fields if not field.startswith("_"))]


def _signature(node: Function) -> list[str]:
    start = f"{'async ' if isinstance(node, ast.AsyncFunctionDef) else ''}def {node.name}("
    end = f") -> {ast.unparse(node.returns)}" if node.returns else ")"
    arguments = ast.unparse(node.args)
    line = start + arguments + end
    decorators = [f"@{name}" for name in map(ast.unparse, node.decorator_list) if not name.startswith("_")]
    return decorators + ([line] if len(line) <= _WIDTH else [start, f"    {arguments}", end])

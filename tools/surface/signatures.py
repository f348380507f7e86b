"""Signatures as text, such as `async (channel, *, key=...)`, and whether one can replace another."""

from __future__ import annotations

import ast
from collections.abc import Iterable
from inspect import Parameter, Signature

SEPARATOR = " :: "  # between a name and its signature


def text_of(parameters: Iterable[Parameter], is_async: bool = False) -> str:
    """Leaves out annotations and the values of defaults."""
    bare = [
        Parameter(each.name, each.kind, default=each.empty if each.default is each.empty else ...)
        for each in parameters
    ]
    return ("async " if is_async else "") + str(Signature(bare)).replace("=Ellipsis", "=...")


def is_compatible(old_text: str, new_text: str) -> bool:
    """Whether every call of the old signature passes the same arguments to the new one."""
    old, new = _parse(old_text), _parse(new_text)
    before, after = _positional(old), _positional(new)
    unnamed = len(old.posonlyargs)
    renamed = dict(zip(before[:unnamed], after, strict=False))
    return (
        old_text.startswith("async") == new_text.startswith("async")
        and (len(after) >= len(before) or new.vararg is not None)
        and before[unnamed:] == after[unnamed : len(before)]
        and (old.vararg is None or (new.vararg is not None and len(after) <= len(before)))
        and (old.kwarg is None or new.kwarg is not None)
        and _keywords(old) <= _keywords(new)
        and _required(new) <= {renamed.get(name, name) for name in _required(old)}
    )


def _parse(text: str) -> ast.arguments:
    function = ast.parse(f"def f{text.removeprefix('async ')}: ...").body[0]
    assert isinstance(function, ast.FunctionDef)
    return function.args


def _positional(arguments: ast.arguments) -> list[str]:
    return [each.arg for each in (*arguments.posonlyargs, *arguments.args)]


def _keywords(arguments: ast.arguments) -> set[str]:
    return {each.arg for each in (*arguments.args, *arguments.kwonlyargs)}


def _required(arguments: ast.arguments) -> set[str]:
    positional = _positional(arguments)
    keywords = zip(arguments.kwonlyargs, arguments.kw_defaults, strict=True)
    return {
        *positional[: len(positional) - len(arguments.defaults)],
        *(each.arg for each, default in keywords if default is None),
    }

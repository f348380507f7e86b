"""The sizes of all tables that a node keeps, by their names in the code, so that one that only grows is found."""

from __future__ import annotations

from collections import Counter, deque
from collections.abc import Collection, Iterator, Mapping
from typing import Any

from riverbus._native import SplitDict

ELEMENTS_VISITED = 64  # of a table, for the tables in them


def table_sizes(root: object) -> Counter[str]:
    """`Class.attribute` -> elements, of every dict, list, set and deque that can be reached from `root`."""
    sizes: Counter[str] = Counter()
    seen = {id(root)}
    objects: deque[Any] = deque([root])
    while objects:
        owner = objects.popleft()
        for name, value in _attributes(owner):
            elements = [value]
            if isinstance(value, dict | list | set | deque):
                sizes[f"{type(owner).__name__}.{name}"] += _size(value)
                elements = _some(value)
            for element in elements:
                if type(element).__module__.startswith("riverbus") and id(element) not in seen:
                    seen.add(id(element))
                    objects.append(element)
    return sizes


def _size(table: Collection[Any]) -> int:
    """With what is in tables that are its elements: a registry is a list of dicts."""
    inner = table.values() if isinstance(table, Mapping) else table
    return len(table) + sum(len(each) for each in inner if isinstance(each, dict | list | set | deque | SplitDict))


def _some(table: Collection[Any]) -> list[Any]:
    values = table.values() if isinstance(table, Mapping) else table
    return [value for value, _ in zip(values, range(ELEMENTS_VISITED), strict=False)]


def _attributes(owner: object) -> Iterator[tuple[str, Any]]:
    names = {name for kind in type(owner).__mro__ for name in getattr(kind, "__slots__", ())}
    for name in sorted(names | set(getattr(owner, "__dict__", ()))):
        if hasattr(owner, name):
            value = getattr(owner, name)
            yield name, dict(value.items()) if isinstance(value, SplitDict) else value

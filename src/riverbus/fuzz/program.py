"""One run as data: the constructor's arguments and a list of calls. It can be replayed, cut and printed.

If an argument is the result of an earlier call, the program has an `Earlier` in its place. So each side gets its own
result, their ids may differ, and the printed test says `get(put_1)`.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import Any, Literal

Action = Literal["call", "get", "set", "leave"]
Path = tuple[str | int, ...]


@dataclass(frozen=True)
class Earlier:
    """What call number `call` (from 0) returned, or a part of it: attributes by name, items by index."""

    call: int
    path: Path = ()


@dataclass(frozen=True)
class Call:
    """`leave` ends the innermost context that an earlier call entered; its member is that call's."""

    member: str
    action: Action = "call"
    arguments: tuple[object, ...] = ()
    keywords: Mapping[str, object] = field(default_factory=dict)

    @property
    def key(self) -> str:
        """The member's key in `Interface.members`."""
        return f"{self.member}=" if self.action == "set" else self.member

    def needs(self) -> set[int]:
        """The numbers of the calls whose results are among its arguments."""
        leaves: list[object] = []
        rebuilt((self.arguments, dict(self.keywords)), leaves.append)
        return {leaf.call for leaf in leaves if isinstance(leaf, Earlier)}


@dataclass(frozen=True)
class Program:
    constructor: Mapping[str, object]
    calls: tuple[Call, ...]

    def without(self, removed: Sequence[int], entering: Callable[[Call], bool]) -> Program:
        """Leaves out these calls, those that need their results, and those that would leave a context never entered."""
        gone = set(removed)
        for number, call in enumerate(self.calls):
            if call.needs() & gone:
                gone.add(number)
        depth = 0
        for number, call in enumerate(self.calls):
            if number not in gone and call.action == "leave":
                if not depth:
                    gone.add(number)
                depth = max(0, depth - 1)
            elif number not in gone and entering(call):
                depth += 1
        positions = {old: new for new, old in enumerate(n for n in range(len(self.calls)) if n not in gone)}

        def renumber(value: object) -> object:
            return Earlier(positions[value.call], value.path) if isinstance(value, Earlier) else value

        kept = []
        for number, call in enumerate(self.calls):
            if number in positions:
                arguments = rebuilt(call.arguments, renumber)
                keywords = rebuilt(dict(call.keywords), renumber)
                kept.append(replace(call, arguments=arguments, keywords=keywords))
        return Program(self.constructor, tuple(kept))


def rebuilt(value: Any, change: Callable[[object], object]) -> Any:
    """A copy of nested lists, tuples, sets and dicts, each leaf changed."""
    kind = type(value)
    if kind in (list, tuple, set, frozenset):
        return kind(rebuilt(each, change) for each in value)
    if isinstance(value, tuple) and hasattr(value, "_make"):
        return value._make(rebuilt(each, change) for each in value)
    if kind is dict:
        return {rebuilt(key, change): rebuilt(each, change) for key, each in value.items()}
    return change(value)

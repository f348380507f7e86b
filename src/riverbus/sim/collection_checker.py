"""Judges what clients saw of hashes, sets, sorted sets and lists. Each element is added only once.

C24: a read has every acknowledged element that nobody has taken, and none that was refused or taken before.
C25: no element is taken twice, or moved twice.
C26: lists and sorted sets keep the order of their additions, and pops take the oldest element.

A pop without a known result may have taken any element, and may have put it back later. So each excuses one.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator
from dataclasses import dataclass, replace
from math import inf
from typing import Literal

from riverbus.sim.checkers import Result, Violation

Action = Literal["add", "remove", "pop", "move", "read"]


@dataclass
class Access:
    """It is recorded when it is sent. An addition or removal names its `elements`; the others get them as a reply."""

    key: str
    action: Action
    elements: tuple[bytes, ...]
    invoked: float
    done: float = inf  # stays so unless the result is ok
    result: Result = "info"
    is_ordered: bool = False


def check_collections(accesses: Iterable[Access]) -> Iterator[Violation]:
    by_key = defaultdict(list)
    for access in accesses:
        if access.result != "fail":
            by_key[access.key].append(access)
    for key, some in by_key.items():
        for rule, text in _History(some).faults():
            yield Violation(rule, key, text)


def as_of_backup(accesses: Iterable[Access], begun: float) -> list[Access]:
    """The history of a restored cluster: what was not done when the backup began may or may not be in it."""
    kept = []
    for each in accesses:
        if each.done < begun or each.result != "ok":
            kept.append(each)
        elif each.action in ("add", "remove", "pop"):
            kept.append(replace(each, action="add" if each.action == "add" else "remove", done=inf, result="info"))
    return kept


class _History:
    """The accesses to one key, in the order in which they were sent."""

    def __init__(self, accesses: list[Access]) -> None:
        self._done = [each for each in accesses if each.result == "ok"]
        self._added = {element: each for each in accesses if each.action == "add" for element in each.elements}
        self._positions = {element: at for at, element in enumerate(self._added)}
        takes = [each for each in reversed(accesses) if each.action in ("remove", "pop")]
        self._touched_at = {element: each.invoked for each in takes for element in each.elements}
        self._gone_at = {element: each.done for each in takes if each.result == "ok" for element in each.elements}
        self._unknown_pops = [each.invoked for each in takes if each.action == "pop" and each.result == "info"]

    def faults(self) -> Iterator[tuple[str, str]]:
        for verb, actions in (("taken", ("remove", "pop")), ("moved", ("move",))):
            for element in _repeated(it for each in self._done if each.action in actions for it in each.elements):
                yield "C25", f"{element!r} was {verb} twice"
        for access in self._done:
            if strange := [it for it in access.elements if it not in self._added]:
                yield "C24", f"{strange[0]!r} was found at {access.done:.3f}, but never accepted"
            elif access.action == "read":
                yield from self._faults_of_read(access)
            elif access.action == "pop" and access.is_ordered and access.elements:
                older = [it for it in self._present_during(access) if self._precedes(it, access.elements[0])]
                if len(older) > self._excuses(access):
                    yield "C26", f"{access.elements[0]!r} was popped before {older[0]!r}"

    def _faults_of_read(self, read: Access) -> Iterator[tuple[str, str]]:
        name, found, excuses = f"the read at {read.invoked:.3f}", set(read.elements), self._excuses(read)
        if len(missing := [it for it in self._present_during(read) if it not in found]) > excuses:
            yield "C24", f"{name} lacks {len(missing)} acknowledged elements, such as {missing[0]!r}"
        if back := [it for it in read.elements if self._gone_at.get(it, inf) < read.invoked]:
            yield "C24", f"{name} has {back[0]!r}, which was taken before"
        if len(found) < len(read.elements):
            yield "C24", f"{name} has {_repeated(read.elements)[0]!r} twice"
        newest = None
        for element in read.elements[excuses:] if read.is_ordered else ():
            if newest is None or self._positions[element] > self._positions[newest]:
                newest = element
            elif self._precedes(element, newest):
                yield "C26", f"{name} has {newest!r} before {element!r}"
                return

    def _present_during(self, access: Access) -> list[bytes]:
        added, touched_at = self._added.items(), self._touched_at
        return [it for it, add in added if add.done < access.invoked and touched_at.get(it, inf) > access.done]

    def _precedes(self, one: bytes, other: bytes) -> bool:
        first, second = self._added[one], self._added[other]
        return self._positions[one] < self._positions[other] if first is second else first.done < second.invoked

    def _excuses(self, access: Access) -> int:
        return sum(invoked <= access.done for invoked in self._unknown_pops)


def _repeated(elements: Iterable[bytes]) -> list[bytes]:
    return [element for element, count in Counter(elements).items() if count > 1]

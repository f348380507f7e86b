"""An index of patterns finds what asking each of them would, in the same order, and asks only a few."""

from __future__ import annotations

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from riverbus.core.model import glob_group
from riverbus.core.model.glob import Glob
from riverbus.core.model.glob_index import GlobIndex

MANY = 10_000

PATTERNS = st.text("ab*?[]^-\\", max_size=8)


@pytest.mark.parametrize("few", [glob_group.ONE_BY_ONE_MAX, 0])
@settings(max_examples=300, deadline=None)
@given(
    patterns=st.lists(PATTERNS, max_size=12, unique=True),
    removed=st.sets(st.integers(0, 11)),
    names=st.lists(st.text("ab", max_size=9)),
)
def test_it_finds_what_asking_each_pattern_finds(
    few: int, patterns: list[str], removed: set[int], names: list[str]
) -> None:
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(glob_group, "ONE_BY_ONE_MAX", few)
        patch.setattr(glob_group, "BLOCK_GLOBS", 4)
        compare(patterns, removed, names)


def compare(patterns: list[str], removed: set[int], names: list[str]) -> None:
    globs = [Glob(pattern.encode()) for pattern in patterns]
    index = GlobIndex()
    for glob in globs:
        index.add(glob)
    for at in sorted(removed & set(range(len(globs))), reverse=True):
        index.remove(globs.pop(at))
        index.invariants()
    for name in names:
        assert index.matching(name.encode()) == [glob for glob in globs if glob.matches(name.encode())]


@pytest.mark.parametrize(
    ("pattern", "name"),
    [
        ("user:%d:*:done", "user:77:x:done"),
        ("*:%d", "user:77"),
        ("user:*:%d", "user:x:77"),
        ("*:%d:*", "user:77:done"),
        ("the:same:beginning:*:of:all:%d:patterns:*", "the:same:beginning:x:of:all:77:patterns:x"),
        ("?ser:%d:[ab]*", "user:77:a"),
        ("[u]ser:%d", "user:77"),
    ],
)
def test_of_many_patterns_it_asks_a_few(pattern: str, name: str) -> None:
    asked = []

    class Counted(Glob):
        def matches(self, name: bytes) -> bool:
            asked.append(self.pattern)
            return super().matches(name)

    index = GlobIndex()
    for number in range(MANY):
        index.add(Counted((pattern % number).encode()))
    assert [glob.pattern for glob in index.matching(name.encode())] == [(pattern % 77).encode()]
    assert len(asked) < MANY // 100


def test_many_patterns_without_any_text_are_asked_at_once() -> None:
    class Silent(Glob):
        def matches(self, name: bytes) -> bool:
            raise AssertionError("asked alone")

    index = GlobIndex()
    for number in range(1000):
        index.add(Silent(b"*" + b"".join([(b"[ab]", b"[bc]")[number >> bit & 1] for bit in range(10)])))
    name = b"x" + bytes([b"ac"[77 >> bit & 1] for bit in range(10)])
    assert [glob.pattern for glob in index.matching(name)] == [
        b"*" + b"".join([(b"[ab]", b"[bc]")[77 >> bit & 1] for bit in range(10)])
    ]


def test_patterns_that_come_and_go_leave_nothing_behind() -> None:
    group = glob_group.GlobGroup()
    stay = [Glob(b"?" * number) for number in range(40)]
    for number, glob in enumerate(stay):
        group.add(glob, number)
    for _ in range(10 * glob_group.BLOCK_GLOBS):
        guest = Glob(b"*")
        group.add(guest, 40)
        group.remove(guest)
    assert [number for number, _ in group.matching(b"12345")] == [5]
    assert len(group._blocks) <= 2

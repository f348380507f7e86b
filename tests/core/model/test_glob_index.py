"""An index of patterns finds what asking each of them would, in the same order, and asks only a few."""

from __future__ import annotations

import gc
import weakref
from fnmatch import fnmatchcase
from random import Random

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from riverbus._native import GlobIndex
from tests.core.model.test_glob import matches

MANY = 10_000

PATTERNS = st.text("ab*?[]^-\\", max_size=8).map(str.encode)


@pytest.mark.full
@pytest.mark.parametrize("cached_max", [0, 2])
@settings(max_examples=300, deadline=None)
@given(
    patterns=st.lists(PATTERNS, min_size=1, max_size=12, unique=True),
    toggled=st.lists(st.integers(0, 11), max_size=12),
    names=st.lists(st.text("ab", max_size=9).map(str.encode), max_size=6),
)
def test_it_finds_what_asking_each_pattern_finds(
    cached_max: int, patterns: list[bytes], toggled: list[int], names: list[bytes]
) -> None:
    index, held = GlobIndex(zip(patterns, patterns, strict=True), cached_max), list(patterns)
    for at in [*toggled, 0]:
        assert len(index) == len(held)
        for name in names * 2:
            assert index.matching(name) == tuple(pattern for pattern in held if matches(pattern, name))
        if (pattern := patterns[at % len(patterns)]) in held:
            held.remove(pattern)
            index.remove(pattern)
        else:
            held.append(pattern)
            index.add(pattern, pattern)


@pytest.mark.parametrize("parts", [(b"[ab]", b"[^a]", b"?", b"*"), (b"a", b"?", b"*")], ids=["classes", "one text"])
def test_many_patterns_that_no_text_tells_apart_come_and_go(parts: tuple[bytes, ...]) -> None:
    random, index, held = Random(1), GlobIndex[bytes](), list[bytes]()
    short = [b"".join(random.choices(parts, k=random.randint(1, 8))) for _ in range(400)]
    patterns = list(dict.fromkeys([b"", b"?" * 70 + b"*", b"?" * 1025, b"*" + b"?" * 1024, *short]))
    for count in (200, 20, 70, 60, 130, 0, 40):
        while len(held) != count:
            if len(held) > count:
                index.remove(held.pop(random.randrange(len(held))))
            else:
                held.append(random.choice([pattern for pattern in patterns if pattern not in held]))
                index.add(held[-1], held[-1])
            name = bytes(random.choices(b"aabc", k=random.choice([0, 1, 3, 5, 8, 80, 1024, 1025])))
            assert index.matching(name) == tuple(each for each in held if fnmatchcase(name, each.replace(b"^", b"!")))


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
    index = GlobIndex(((pattern % number).encode(), number) for number in range(MANY))
    assert index.matching(name.encode()) == (77,)
    assert 0 < index.take_tried() < MANY // 100


def test_patterns_without_any_text_are_tried_once_for_a_name() -> None:
    index = GlobIndex[int](cached_max=1)
    for number in range(1000):
        index.add(b"*" + b"".join([(b"[ab]", b"[bc]")[number >> bit & 1] for bit in range(10)]), number)
    name = b"x" + bytes([b"ac"[77 >> bit & 1] for bit in range(10)])
    assert index.matching(name) == index.matching(name) == (77,)
    assert index.take_tried() == 1000


def test_of_equal_patterns_the_first_counts() -> None:
    index = GlobIndex([(b"a*", 1), (b"*", 2), (b"a*", 3)])
    assert index.matching(b"a") == (1, 2)
    index.remove(b"a*")
    with pytest.raises(KeyError):
        index.remove(b"a*")


@pytest.mark.parametrize(("size", "cached_max"), [(1, 4), (2048, 12)])
def test_the_cache_keeps_frequent_names_and_is_bounded_by_bytes(size: int, cached_max: int) -> None:
    index = GlobIndex([(b"*", 1)], cached_max)
    frequent = index.matching(b"f" * size)
    for byte in range(100):
        index.matching(bytes([byte]) * size)
        assert index.matching(b"f" * size) is frequent
        assert sum(len(table) for table in gc.get_referents(index) if isinstance(table, dict)) <= len(index) + 8


def test_a_cycle_through_an_index_is_collected() -> None:
    class Owner:
        def __init__(self) -> None:
            self.index = GlobIndex([(b"*", self)], 1)
            self.index.matching(b"a")

    owner = weakref.ref(Owner())
    gc.collect()
    assert owner() is None

r"""Matches byte strings against Redis glob patterns, as used by PSUBSCRIBE and CONFIG GET.

Patterns support `*`, `?`, `[a-z]`, `[^x]`, and `\` as the escape character. The matching is implemented in the Rust
extension (native/src/glob.rs), whose `GlobIndex` finds which of many patterns match a given name.
"""

from __future__ import annotations

import re
from collections.abc import Iterable
from itertools import takewhile

from riverbus._native import GlobBase
from riverbus.core.loop.steps import Task, slices
from riverbus.costs import STEP_US

_SPECIAL = re.compile(rb"[*?\[\\]")
_TOKEN = re.compile(rb"\\.|\[(?:\\.|[^\]])*\]?|.", re.DOTALL)  # a star, or what matches one byte
_SPECIAL_COSTS = {b"*": 128, b"[": 512, b"?": 16}


def literal(text: bytes) -> bytes:
    """Returns a pattern that matches this text alone."""
    return _SPECIAL.sub(rb"\\\g<0>", text)


def literal_start(pattern: bytes) -> bytes:
    """Returns the part of a pattern before its first special character. All matching names begin with it."""
    return _SPECIAL.split(pattern, maxsplit=1)[0]


def specials_cost(pattern: bytes) -> int:
    """Returns the bytes that a budget counts for the special characters of a pattern, once it is compiled."""
    return sum([pattern.count(special) * each for special, each in _SPECIAL_COSTS.items()])


def covers(wide: bytes, narrow: bytes) -> bool:
    """True if `wide` certainly matches every name that `narrow` matches, as `chat.*` covers `chat.eu.*`."""
    tokens = _TOKEN.findall(narrow)
    places: dict[bytes, int] = {}  # for each token, a bit for each of its positions in `narrow`
    for at, token in enumerate(tokens):
        places[token] = places.get(token, 0) | 1 << at
    end = 1 << len(tokens)
    reached = 1  # bit n is set if the part of `wide` so far covers the first n tokens
    for token in _TOKEN.findall(wide):
        if token == b"*":
            reached = 2 * end - (reached & -reached)
        elif token == b"?":
            reached = (reached & (end - 1) & ~places.get(b"*", 0)) << 1
        elif token.startswith(b"["):
            reached = (reached & sum(bits for each, bits in places.items() if _includes(token, each))) << 1
        else:
            reached = (reached & places.get(token, 0)) << 1
        if not reached:
            return False
    return reached >= end


def may_overlap(one: bytes, other: bytes) -> bool:
    """False if certainly no name matches both patterns, as with `chat.*` and `news.*`."""
    for name, pattern in ((one, other), (other, one)):
        if not _SPECIAL.search(name):
            return Glob(pattern).matches(name)
    ones, others = _TOKEN.findall(one), _TOKEN.findall(other)
    for pairs in (zip(ones, others, strict=False), zip(ones[::-1], others[::-1], strict=False)):
        for first, second in takewhile(lambda pair: b"*" not in pair, pairs):
            if _is_literal(first) and _is_literal(second) and first[-1] != second[-1]:
                return False
    return True


def _is_literal(token: bytes) -> bool:
    return token[:1] not in b"*?["


def _includes(character_class: bytes, token: bytes) -> bool:
    return token == character_class or (_is_literal(token) and Glob(character_class).matches(token[-1:]))


class Glob(GlobBase):
    def select(self, names: Iterable[bytes]) -> Task[list[bytes]]:
        """Returns the names that match. A step takes about a quantum, or one name."""
        found: list[bytes] = []
        for some in slices(names):
            count = max(1, STEP_US // self.cost_us(max(map(len, some))))
            for at in range(0, len(some), count):
                part = some[at : at + count]
                found += filter(self.matches, part)
                yield len(part) * self.cost_us(max(map(len, part)))
        return found

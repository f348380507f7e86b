r"""Matches byte strings against Redis glob patterns, as used by PSUBSCRIBE and CONFIG GET.

Patterns support `*`, `?`, `[a-z]`, `[^x]`, and `\` as the escape character. The matching is implemented in the Rust
extension (native/src/glob.rs), whose `GlobIndex` finds which of many patterns match a given name.
"""

from __future__ import annotations

import re
from collections.abc import Iterable

from riverbus._native import GlobBase
from riverbus.core.loop.steps import Task, slices
from riverbus.limits import QUANTUM_US

_SPECIAL = re.compile(rb"[*?\[\\]")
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


class Glob(GlobBase):
    def select(self, names: Iterable[bytes]) -> Task[list[bytes]]:
        """Returns the names that match. A step takes about a quantum, or one name."""
        found: list[bytes] = []
        for some in slices(names):
            count = max(1, QUANTUM_US // self.cost_us(max(map(len, some))))
            for at in range(0, len(some), count):
                part = some[at : at + count]
                found += filter(self.matches, part)
                yield len(part) * self.cost_us(max(map(len, part)))
        return found

"""Redis' glob patterns (`*`, `?`, `[a-z]`, `[^x]`, `\\` to escape) over bytes, as in PSUBSCRIBE and CONFIG GET.

A pattern is cut at its stars into segments, each of which matches a fixed number of bytes. The first is anchored at the
start and the last at the end; those between are searched leftmost first, which is always right because no segment
can stretch. So matching is linear in the name for each segment, whatever the pattern: one regular expression for the
whole would backtrack, and a client could stop the node with `*a*a*a*a*b`.

Only a segment between two stars that is more than text needs a regular expression. It is compiled when the pattern is
first asked: that takes 0.1 ms, and a client may subscribe to thousands of patterns at once. Its search
costs up to the product of both lengths, so long names are searched with bit masks instead (`_occur_in_order`).
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator
from functools import cached_property
from typing import NamedTuple

from riverbus.core.loop.steps import Task, slices
from riverbus.limits import QUANTUM_US, SHORT_NAME_BYTES_MAX

_SPECIAL = re.compile(rb"[*?\[\\]")
_PARTS_PER_US = 8
_SEARCHED_PER_US = 256  # bytes of a name, for one part of a pattern


def literal(text: bytes) -> bytes:
    """A pattern that matches this text alone."""
    return _SPECIAL.sub(rb"\\\g<0>", text)


class OneOf(NamedTuple):
    """Matches one byte out of a set."""

    allowed: bytes


Segment = list[bytes | OneOf]  # no text is empty, and none follows another

_ANY_BYTE = OneOf(bytes(range(256)))


class Glob:
    """One pattern.

    `select` matches many names, in steps. `segments` are for an index of many patterns (glob_index.py).
    """

    def __init__(self, pattern: bytes) -> None:
        self.pattern = pattern
        self.segments = _segments(pattern)
        self.least_bytes = sum([_size(segment) for segment in self.segments])
        self._texts = _only_texts(self.segments)

    def matches(self, name: bytes) -> bool:
        texts = self._texts
        if texts is None:
            return self._matches_parts(name)
        if len(texts) == 1:
            return name == texts[0]
        if len(name) < self.least_bytes or not name.startswith(texts[0]) or not name.endswith(texts[-1]):
            return False
        at = len(texts[0])
        for text in texts[1:-1]:
            at = name.find(text, at) + len(text)
            if at < len(text):
                return False
        return at <= len(name) - len(texts[-1])

    def cost_us(self, size: int) -> int:
        """About the longest that `matches` takes for a name of this size."""
        parts, passes = self._effort
        return 1 if size < self.least_bytes else 1 + parts // _PARTS_PER_US + size * passes // _SEARCHED_PER_US

    @cached_property
    def _effort(self) -> tuple[int, int]:
        """Its number of parts, and how often it may read a name."""
        searched = sum(map(_size, self.segments[1:-1]))
        return sum(map(len, self.segments)), searched if self._texts is None else min(1, searched)

    def select(self, names: Iterable[bytes]) -> Task[list[bytes]]:
        """The names that match. A step takes about a quantum, or one name."""
        found: list[bytes] = []
        for some in slices(names):
            count = max(1, QUANTUM_US // self.cost_us(max(map(len, some))))
            for at in range(0, len(some), count):
                part = some[at : at + count]
                found += filter(self.matches, part)
                yield len(part) * self.cost_us(max(map(len, part)))
        return found

    def _matches_parts(self, name: bytes) -> bool:
        first, last = self.segments[0], self.segments[-1]
        if len(name) < self.least_bytes or not _stands(first, name, 0):
            return False
        if len(self.segments) == 1:
            return len(name) == self.least_bytes
        at, tail = _size(first), len(name) - _size(last)
        if len(name) > SHORT_NAME_BYTES_MAX:
            return _stands(last, name, tail) and _occur_in_order(self.segments[1:-1], name[at:tail])
        for regex in self._middle:
            found = regex.search(name, at)
            if found is None:
                return False
            at = found.end()
        return at <= tail and _stands(last, name, tail)

    @cached_property
    def _middle(self) -> list[re.Pattern[bytes]]:
        return [re.compile(b"".join(map(_regex, segment)), re.DOTALL) for segment in self.segments[1:-1]]


def _occur_in_order(segments: list[Segment], text: bytes) -> bool:
    """Tries all offsets at once: bit i of `ends` is set if what was matched so far can end at offset i."""
    backwards, ends = text[::-1], 1
    masks: dict[bytes, int] = {}  # by a set of bytes: the offsets at which the text has one of them
    for segment in segments:
        ends |= -ends  # a star reaches all offsets from the lowest on
        for allowed in bytes_allowed(segment):
            if allowed not in masks:
                digits = bytes.maketrans(_ANY_BYTE.allowed + allowed, b"0" * 256 + b"1" * len(allowed))
                masks[allowed] = int(backwards.translate(digits), 2)
            ends = (ends & masks[allowed]) << 1
            if not ends:
                return False
    return True


def bytes_allowed(segment: Segment) -> Iterator[bytes]:
    """For each byte that the segment matches, the values that it may have."""
    for part in segment:
        yield from (part[at : at + 1] for at in range(len(part))) if isinstance(part, bytes) else part


def _stands(segment: Segment, name: bytes, at: int) -> bool:
    """Does the segment match the name's bytes from `at` on? The name is long enough."""
    for part in segment:
        if isinstance(part, bytes):
            if not name.startswith(part, at):
                return False
            at += len(part)
        elif name[at] in part.allowed:
            at += 1
        else:
            return False
    return True


def _size(segment: Segment) -> int:
    """How many bytes the segment matches."""
    return sum([len(part) if type(part) is bytes else 1 for part in segment])


def _regex(part: bytes | OneOf) -> bytes:
    if isinstance(part, bytes):
        return re.escape(part)
    if not part.allowed:
        return rb"(?!.)."  # `[]` matches nothing
    others = bytes(set(range(256)).difference(part.allowed))
    if not others:
        return b"."
    mark, named = (b"[^", others) if len(others) < len(part.allowed) else (b"[", part.allowed)  # the smaller program
    return mark + b"".join([b"\\x%02x" % byte for byte in named]) + b"]"


def _only_texts(segments: list[Segment]) -> list[bytes] | None:
    """The segments, if there is nothing but text in them."""
    texts = []
    for segment in segments:
        if not segment:
            texts.append(b"")
        elif len(segment) == 1 and isinstance(segment[0], bytes):
            texts.append(segment[0])
        else:
            return None
    return texts


def _segments(pattern: bytes) -> list[Segment]:
    """The parts between stars."""
    segments: list[Segment] = [[]]
    at = 0
    while at < len(pattern):
        special = _SPECIAL.search(pattern, at)
        end = len(pattern) if special is None else special.start()
        if end > at:
            _add_text(segments[-1], pattern[at:end])
            at = end
            continue
        char = pattern[at : at + 1]
        if char == b"*":
            segments.append([])
        elif char == b"?":
            segments[-1].append(_ANY_BYTE)
        elif char == b"[":
            allowed, at = _byte_class(pattern, at + 1)
            if len(allowed) == 1:
                _add_text(segments[-1], bytes(allowed))
            else:
                segments[-1].append(OneOf(bytes(sorted(allowed))))
        else:
            at += at + 1 < len(pattern)
            _add_text(segments[-1], pattern[at : at + 1])
        at += 1
    return segments


def _add_text(segment: Segment, text: bytes) -> None:
    if segment and isinstance(last := segment[-1], bytes):
        segment[-1] = last + text
    else:
        segment.append(text)


def _byte_class(pattern: bytes, at: int) -> tuple[set[int], int]:
    """The class that begins at `at`, just after `[`: the bytes it allows, and where its `]` is (or the end)."""
    is_negated = pattern[at : at + 1] == b"^"
    at += is_negated
    allowed: set[int] = set()
    while at < len(pattern) and pattern[at] != ord("]"):
        if pattern[at] == ord("\\") and at + 1 < len(pattern):
            at += 1
            allowed.add(pattern[at])
        elif at + 2 < len(pattern) and pattern[at + 1] == ord("-"):
            low, high = sorted((pattern[at], pattern[at + 2]))
            allowed.update(range(low, high + 1))
            at += 2
        else:
            allowed.add(pattern[at])
        at += 1
    return set(range(256)) - allowed if is_negated else allowed, at

"""Finds which of many patterns match a name, without trying each of them.

Every pattern stands under one text that all its matches have: at their start, at their end, or anywhere in them. It
takes the text that has the fewest patterns so far. So among 10,000 patterns `user:N:*:done`, `*:N` or `job:*:N:*` a
name finds the few that it may match by as many lookups as these texts have lengths. Patterns without any text (`*`,
`??`) are asked for every name, all at once if they are many (glob_group.py).

Rejected: one regular expression of all patterns. It is compiled for seconds, and tries one alternative after the other.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Iterator

from riverbus.core.model.glob import Glob
from riverbus.core.model.glob_group import GlobGroup
from riverbus.limits import SHORT_NAME_BYTES_MAX

_WITHIN_BYTES_MAX = 8  # the length of a text that may stand anywhere: a name has one of each length at each position
_WINDOWS_MAX = 64  # so many parts of a longer text are examined to find the best one


class _Texts:
    """The globs that stand under a text of one sort (at the start, say), and how long these texts are."""

    __slots__ = ("lengths", "members")

    def __init__(self) -> None:
        self.members: dict[bytes, GlobGroup] = {}  # by text: the patterns that stand under it, with their numbers
        self.lengths: Counter[int] = Counter()

    def add(self, text: bytes, glob: Glob, number: int) -> None:
        members = self.members.get(text)
        if members is None:
            members = self.members[text] = GlobGroup()
            self.lengths[len(text)] += 1
        members.add(glob, number)

    def remove(self, text: bytes, glob: Glob) -> None:
        members = self.members[text]
        members.remove(glob)
        if not members:
            del self.members[text]
            self.lengths[len(text)] -= 1
            if not self.lengths[len(text)]:
                del self.lengths[len(text)]


class GlobIndex:
    """`matching` answers in the order in which the patterns were added."""

    def __init__(self, globs: Iterable[Glob] = ()) -> None:
        self._starts, self._ends, self._within = _Texts(), _Texts(), _Texts()
        self._keys: dict[Glob, tuple[_Texts, bytes]] = {}
        self._last_number = 0
        self.asked = 0  # how many patterns were tried, for all names so far; a long name counts by its bytes
        for glob in globs:
            self.add(glob)

    def add(self, glob: Glob) -> None:
        self._last_number += 1
        texts, text = self._keys[glob] = self._best_key(glob)
        texts.add(text, glob, self._last_number)

    def remove(self, glob: Glob) -> None:
        texts, text = self._keys.pop(glob)
        texts.remove(text, glob)

    def matching(self, name: bytes) -> list[Glob]:
        size = len(name)
        candidates = [self._starts.members.get(name[:length]) for length in self._starts.lengths if length <= size]
        candidates += [self._ends.members.get(name[-length:]) for length in self._ends.lengths if length <= size]
        for length in self._within.lengths:
            texts = {name[at : at + length] for at in range(size - length + 1)}
            candidates += [self._within.members.get(text) for text in texts]
        groups = [members for members in candidates if members is not None]
        asked = sum(map(len, groups))
        self.asked += asked if size <= SHORT_NAME_BYTES_MAX else size * (asked // 8 + len(self._within.lengths)) + asked
        found = [one for members in groups for one in members.matching(name)]
        found.sort()  # by number: no two have the same
        return [glob for _, glob in found]

    def _best_key(self, glob: Glob) -> tuple[_Texts, bytes]:
        best, fewest = (self._starts, b""), -1
        for texts, text in self._keys_of(glob):
            count = len(texts.members.get(text, ()))
            if fewest < 0 or count < fewest:
                best, fewest = (texts, text), count
            if not count:
                break
        return best

    def _keys_of(self, glob: Glob) -> Iterator[tuple[_Texts, bytes]]:
        """The texts under which a pattern may stand. Those that are cheapest to look up come first."""
        first, last = glob.segments[0], glob.segments[-1]
        if first and isinstance(first[0], bytes):
            yield self._starts, first[0][:SHORT_NAME_BYTES_MAX]
        if last and isinstance(last[-1], bytes):
            yield self._ends, last[-1][-SHORT_NAME_BYTES_MAX:]
        for segment in glob.segments:
            for text in segment:
                if isinstance(text, bytes):
                    size = min(len(text), _WITHIN_BYTES_MAX)
                    for at in range(min(len(text) - size + 1, _WINDOWS_MAX)):
                        yield self._within, text[at : at + size]

    def invariants(self) -> None:
        every = (self._starts, self._ends, self._within)
        assert sum(len(members) for texts in every for members in texts.members.values()) == len(self._keys)
        for glob, (texts, text) in self._keys.items():
            assert glob in texts.members[text].numbers
        for texts in every:
            assert texts.lengths == Counter(map(len, texts.members))

"""Patterns that a name can't tell apart by its text: a few are asked one by one, many all at once.

Many are asked by one automaton. Each pattern has a bit for every position before, between and behind its bytes, and all
of them are one large number. A byte of the name moves the bits of those patterns that take it there by one position,
and leaves a bit at a star where it is. So 10,000 patterns cost four operations on large numbers for each byte of a
name, instead of 10,000 calls: 0.1 ms instead of 10.

For a long name the calls are cheaper. So patterns that only long names can match are in no automaton.
"""

from __future__ import annotations

from riverbus.core.model.glob import Glob, bytes_allowed
from riverbus.limits import SHORT_NAME_BYTES_MAX

ONE_BY_ONE_MAX = 32
BLOCK_GLOBS = 256  # the patterns of one automaton: adding one builds some of its masks anew


class _Block:
    """One automaton. The key of a pattern in `globs` is the bit after its last byte."""

    __slots__ = ("_ends", "_loops", "_masks", "_size", "_starts", "_takes", "added", "globs")

    def __init__(self) -> None:
        self.globs: dict[int, Glob] = {}
        self.added = 0  # it counts removed patterns too, because their positions stay
        self._size = 0
        self._starts = self._loops = self._ends = 0
        self._takes: dict[bytes, int] = {}  # by the bytes that may stand there: positions
        self._masks: dict[int, int] = {}  # by one byte: the positions that take it; made when it is first met

    @property
    def is_full(self) -> bool:
        return self.added >= BLOCK_GLOBS

    @property
    def is_wasteful(self) -> bool:
        return self.is_full and len(self.globs) <= BLOCK_GLOBS // 2

    def add(self, glob: Glob) -> int:
        """Returns its number here."""
        self.added += 1
        bit = 1 << self._size
        self._starts |= bit
        takes = self._takes
        for number, segment in enumerate(glob.segments):
            if number:
                self._loops |= bit
            for allowed in bytes_allowed(segment):
                takes[allowed] = takes.get(allowed, 0) | bit
                bit <<= 1
        self._ends |= bit
        self._size = bit.bit_length()
        self._masks.clear()
        self.globs[self._size - 1] = glob
        return self._size - 1

    def remove(self, number: int) -> None:
        del self.globs[number]
        self._ends &= ~(1 << number)

    def matching(self, name: bytes) -> list[Glob]:
        positions, loops, masks = self._starts, self._loops, self._masks
        for byte in name:
            mask = masks.get(byte)
            if mask is None:
                mask = masks[byte] = self._mask(byte)
            positions = (positions & mask) << 1 | positions & loops
            if not positions:
                return []
        bits = bin(positions & self._ends)
        found: list[Glob] = []
        at = bits.find("1")
        while at >= 0:
            found.append(self.globs[len(bits) - 1 - at])
            at = bits.find("1", at + 1)
        return found

    def _mask(self, byte: int) -> int:
        mask = 0
        for allowed, positions in self._takes.items():
            if byte in allowed:
                mask |= positions
        return mask


class GlobGroup:
    """`matching` gives each pattern with the number that it was added with."""

    __slots__ = ("_blocks", "_locations", "numbers")

    def __init__(self) -> None:
        self.numbers: dict[Glob, int] = {}
        self._blocks: list[_Block] = []  # none, as long as there are few patterns
        self._locations: dict[Glob, tuple[_Block, int]] = {}

    def __len__(self) -> int:
        return len(self.numbers)

    def add(self, glob: Glob, number: int) -> None:
        self.numbers[glob] = number
        if glob.least_bytes > SHORT_NAME_BYTES_MAX:
            return
        if self._blocks:
            self._add_to_block(glob)
        elif len(self.numbers) > ONE_BY_ONE_MAX:
            for each in self.numbers:
                if each.least_bytes <= SHORT_NAME_BYTES_MAX:
                    self._add_to_block(each)

    def _add_to_block(self, glob: Glob) -> None:
        if not self._blocks or self._blocks[-1].is_full:
            self._blocks.append(_Block())
        block = self._blocks[-1]
        self._locations[glob] = block, block.add(glob)
        if block.is_wasteful:
            self._build_anew(block)

    def _build_anew(self, block: _Block) -> None:
        self._blocks.remove(block)
        for each in block.globs.values():
            self._add_to_block(each)

    def remove(self, glob: Glob) -> None:
        del self.numbers[glob]
        if glob in self._locations:
            block, number = self._locations.pop(glob)
            block.remove(number)
            if block.is_wasteful:
                self._build_anew(block)

    def matching(self, name: bytes) -> list[tuple[int, Glob]]:
        numbers = self.numbers
        if not self._blocks or len(name) > SHORT_NAME_BYTES_MAX:
            return [(number, glob) for glob, number in numbers.items() if glob.matches(name)]
        return [(numbers[glob], glob) for block in self._blocks for glob in block.matching(name)]

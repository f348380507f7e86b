"""Types of native/src/glob.rs: patterns, and an index of them."""

from collections.abc import Iterable
from typing import Generic, Self, TypeVar, final

_Value = TypeVar("_Value")

class GlobBase:
    def __new__(cls, pattern: bytes) -> Self: ...
    def matches(self, name: bytes) -> bool: ...
    def cost_us(self, size: int) -> int:
        """An upper estimate of `matches` for a name of this size."""
    def example(self, liked: bytes, filler: bytes) -> bytes:
        """A name that matches, if any does. A class gives the first of `liked` that it has, and a star `filler`."""

@final
class GlobIndex(Generic[_Value]):
    """A value for each pattern. Until one comes or goes, it keeps its answers for up to twice `cached_max` names."""

    def __new__(cls, items: Iterable[tuple[bytes, _Value]] = (), cached_max: int = 0) -> Self: ...
    def add(self, pattern: bytes, value: _Value) -> None:
        """A pattern that is there already keeps its value."""
    def remove(self, pattern: bytes) -> None: ...
    def matching(self, name: bytes) -> tuple[_Value, ...]:
        """The values of the patterns that match, in the order in which they were added."""
    def take_tried(self) -> int:
        """How many patterns were tried since the last call. A long name counts by its bytes."""
    def __len__(self) -> int: ...

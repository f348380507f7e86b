"""Types of native/src/collections/: hashes, sets, sorted sets and lists."""

from typing import Generic, Self, TypeVar, final

_Value = TypeVar("_Value")

class _Container:
    """Ranges are half open and clipped, and never negative. See native/src/collections.rs."""

    def __len__(self) -> int: ...
    @property
    def encoding(self) -> str:
        """Redis' name for it."""
    @property
    def size(self) -> int:
        """The bytes of all strings and scores."""
    @property
    def memory(self) -> int: ...
    @property
    def digest(self) -> int:
        """A checksum of the elements, whatever their order."""
    def frozen(self) -> Self: ...
    def remove_slice(self, start: int, stop: int) -> None:
        """Its time grows with what it removes or with what it keeps, whichever is less."""
    def measure(self, start: int, stop: int, bytes_max: int) -> tuple[int, int]:
        """The length and size of a range, up to and including the element that reaches `bytes_max`."""

@final
class Table(_Container, Generic[_Value]):
    """`kind` is "hash", "set" (with empty values) or "zset" (with scores). Only the last has the `rank` methods."""

    def __new__(cls, kind: str, encoding: str | None = None, /) -> Self: ...
    def __contains__(self, name: bytes, /) -> bool: ...
    def get(self, name: bytes) -> _Value | None: ...
    def value_size(self, name: bytes) -> int: ...
    def set(self, name: bytes, value: _Value) -> _Value | None:
        """Returns the old value."""
    def update(self, flat: tuple[bytes | _Value, ...]) -> int:
        """Sets alternating names and values. Returns how many names are new."""
    def add(self, names: tuple[bytes, ...]) -> int: ...
    def remove(self, names: tuple[bytes, ...]) -> int: ...
    def rank(self, name: bytes) -> int | None: ...
    def rank_of_score(self, score: float, after: bool) -> int:
        """How many elements have a lower score, or with `after` no higher one."""
    def rank_of_name(self, name: bytes, after: bool) -> int:
        """The same by name, if all scores are equal."""
    def names(self, start: int, stop: int) -> list[bytes]: ...
    def values(self, start: int, stop: int) -> list[_Value]: ...
    def pairs(self, start: int, stop: int) -> list[tuple[bytes, _Value]]: ...
    def flat(self, start: int, stop: int) -> list[bytes | _Value]: ...
    def scan(self, cursor: int, count: int, bytes_max: int) -> tuple[int, list[tuple[bytes, _Value]]]:
        """The next cursor, or 0, and a page. A packed table is one page."""

@final
class Deque(_Container):
    def push(self, values: tuple[bytes, ...], left: bool) -> int:
        """Returns the new length."""
    def pop(self, count: int, left: bool) -> list[bytes]: ...
    def get(self, index: int) -> bytes: ...
    def set(self, index: int, value: bytes) -> None: ...
    def insert(self, index: int, value: bytes) -> None: ...
    def find(self, value: bytes, from_right: bool, skip: int, count: int, maxlen: int) -> list[int]:
        """The indexes of `count` matches after the first `skip`, among `maxlen` elements. 0 is no limit."""
    def remove(self, value: bytes, count: int) -> int:
        """As LREM."""
    def values(self, start: int, stop: int) -> list[bytes]: ...

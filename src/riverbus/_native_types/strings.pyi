"""Types of the native loops over bitmaps and HyperLogLogs (native/src/strings.rs)."""

HLL_BYTES_MAX: int  # no sound HyperLogLog is longer

def count_bits(data: bytes, start: int, stop: int) -> int:
    """How many bits of a range are set. Bit 0 is the highest of the first byte."""

def find_bit(data: bytes, bit: bool, start: int, stop: int) -> int | None:
    """The first position in a range that has this bit."""

def combine_bits(operation: str, sources: list[bytes]) -> bytes:
    """`operation` is "and", "or", "xor", or for one source "not". A shorter source continues with zeros."""

def hll_is_valid(value: bytes) -> bool:
    """Has it the header of a HyperLogLog? The functions below raise ValueError if its registers are damaged."""

def hll_add(value: bytes | None, elements: tuple[bytes, ...]) -> bytes | None:
    """The value with these elements, or None if it stays the same. Without a value, it makes a new one."""

def hll_merge(target: bytes | None, sources: list[bytes]) -> bytes:
    """The union of them all. It is dense if one of them is."""

def hll_count(value: bytes) -> int:
    """The count in its header, unless that is stale. It is the same on every machine."""

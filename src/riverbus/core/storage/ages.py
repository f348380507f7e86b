"""A histogram of stored bytes by age, in bounded memory. It takes each channel's bytes as spread evenly in time."""

from __future__ import annotations

from collections import defaultdict
from itertools import pairwise

_BITS = 6  # significant ones of an age, so it is rounded by at most 3 %


class Ages:
    def __init__(self, now_ms: int) -> None:
        self._now_ms = now_ms
        self._steps: dict[int, float] = defaultdict(float)  # by age: how the bytes per millisecond change there

    def add(self, first_ms: int, last_ms: int, size: int) -> None:
        oldest, newest = self._rounded(first_ms), self._rounded(last_ms) - 1
        self._steps[oldest] += size / (oldest - newest)
        self._steps[newest] -= size / (oldest - newest)

    def _rounded(self, ms: int) -> int:
        age = max(0, self._now_ms - ms)
        shift = max(0, age.bit_length() - _BITS)
        return age >> shift << shift

    def cut_ms(self, size: int) -> int:
        """About `size` bytes are of this time or before. If there are fewer, it is the time of the newest; or 0."""
        ages, rate, left = sorted(self._steps, reverse=True), 0.0, float(max(1, size))
        for older, newer in pairwise(ages):
            rate += self._steps[older]
            if rate * (older - newer) >= left:
                return self._now_ms - older + int(left / rate)
            left -= rate * (older - newer)
        return self._now_ms - ages[-1] if ages else 0

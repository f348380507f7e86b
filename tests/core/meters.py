"""The cost of the largest step of some work. Tests count it; benchmarks/long_steps.py takes its time."""

import tracemalloc

from tests.kit.work import Work


class Lines(Work):
    """`most` is the most lines of Python between a `begin` and an `end`, inside `with` blocks."""

    most = 0

    def begin(self):
        self.lines = 0

    def end(self):
        self.most = max(self.most, self.lines)


class LinesAndBytes(Lines):
    """One line can copy or free a whole table: `most_bytes` shows that, while tracemalloc runs."""

    most_bytes = 0

    def begin(self):
        tracemalloc.reset_peak()
        self._before = tracemalloc.get_traced_memory()[0]
        super().begin()

    def end(self):
        super().end()
        after, peak = tracemalloc.get_traced_memory()
        self.most_bytes = max(self.most_bytes, peak - min(self._before, after))


def lines_and_bytes(situation, *arguments):
    """The most lines that a step runs, and the most bytes that one allocates or frees."""
    meter = LinesAndBytes()
    tracemalloc.start()
    try:
        situation(meter, *arguments)
    finally:
        tracemalloc.stop()
    print(f"at most {meter.most} lines and {meter.most_bytes} bytes")
    return meter.most, meter.most_bytes

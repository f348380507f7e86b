"""Counts the Python that a block runs. Unlike its time, that is the same on every machine."""

import gc
import sys


class Work:
    """`with Work() as work:` counts this thread's `calls` and `lines`; each round of a comprehension is a line.

    What happens inside one call of native code (a sort, a copy, a regular expression) is not seen.
    """

    def __init__(self):
        self.calls = self.lines = 0

    def __enter__(self):
        def trace(_frame, event, _argument):
            if event == "line":
                self.lines += 1
            elif event == "call":
                self.calls += 1
            return trace

        self._was_collecting = gc.isenabled()
        gc.disable()  # it would run the finalizers of other tests' garbage
        self._outer_trace = sys.gettrace()
        sys.settrace(trace)
        return self

    def __exit__(self, *_):
        sys.settrace(self._outer_trace)
        if self._was_collecting:
            gc.enable()

"""Counts the Python that a block runs. Unlike its time, that is the same on every machine."""

import gc
import sys


class Work:
    """`with Work() as work:` counts this thread's `calls` and `lines`; each round of a comprehension is a line.

    What happens inside one call of native code (a sort, a copy, a regular expression) is not seen. With `within`, only
    files count whose paths have one of these parts.
    """

    def __init__(self, within=()):
        self._within = within
        self.calls = self.lines = 0

    def __enter__(self):
        def trace(frame, event, _argument):
            if event == "line":
                self.lines += 1
            elif event == "call":
                if self._within and not any(part in frame.f_code.co_filename for part in self._within):
                    return None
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

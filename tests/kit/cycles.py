"""Finds reference cycles. A node never collects one that has lived long (runtime/collector.py)."""

import gc
import weakref
from collections import Counter
from contextlib import contextmanager
from types import CoroutineType, GeneratorType


@contextmanager
def cycles_left():
    """Yields a Counter. After the block, it has the names of the objects that only the garbage collector could free."""
    found = Counter()
    gc.collect()
    gc.disable()
    try:
        yield found
        found.update(_collect())
    finally:
        gc.enable()


def _collect():
    """Collects garbage, and returns the name of each object.

    The collector does not report a cycle that breaks when it closes a generator. Weak references show those.
    """
    resumable = [each for each in gc.get_objects() if type(each) in (GeneratorType, CoroutineType)]
    watched = [(weakref.ref(each), each.__qualname__) for each in resumable]
    resumable.clear()
    gc.set_debug(gc.DEBUG_SAVEALL)
    try:
        gc.collect()
        names = [f"{type(each).__module__}.{type(each).__qualname__}" for each in gc.garbage]
    finally:
        gc.set_debug(0)
        gc.garbage.clear()
    return names + [name for reference, name in watched if reference() is None]

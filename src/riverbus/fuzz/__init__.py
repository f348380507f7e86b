"""The interface fuzzer: two implementations of one interface, compared call by call, until a short test shows a bug.

    from riverbus.fuzz import assert_equivalent
    assert_equivalent(Store, reference=ListStore, test=FastStore)

See docs/develop/fuzzing.md. It needs nothing of a running bus. Searching needs the extra `riverbus[fuzz]` (Hypothesis);
the hints on an interface, and the tests that a search printed, do not.
"""

from __future__ import annotations

from importlib import import_module
from typing import TYPE_CHECKING

from riverbus.fuzz.comparisons import Approximately, same, unordered
from riverbus.fuzz.hints import Hint, State, earlier, hint, invariant
from riverbus.fuzz.interface import Unusable
from riverbus.fuzz.pairing import Disagreement, pair
from riverbus.fuzz.program import Earlier

if TYPE_CHECKING:
    from riverbus.fuzz.equivalence import assert_equivalent, equivalence_test

__all__ = [
    "Approximately",
    "Disagreement",
    "Earlier",
    "Hint",
    "State",
    "Unusable",
    "assert_equivalent",
    "earlier",
    "equivalence_test",
    "hint",
    "invariant",
    "pair",
    "same",
    "unordered",
]


def __getattr__(name: str) -> object:
    """Loads the search, and Hypothesis with it, at first use."""
    if name not in __all__:
        raise AttributeError(f"module 'riverbus.fuzz' has no attribute {name!r}")
    try:
        return getattr(import_module("riverbus.fuzz.equivalence"), name)
    except ModuleNotFoundError as error:
        if error.name != "hypothesis":
            raise
        message = "searching needs Hypothesis. In a clone of Riverbus: pip install '.[fuzz]'"
        raise ImportError(message, name="hypothesis") from error

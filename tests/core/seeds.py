"""Seeds as parameters of a test."""

from tests.kit.plugin import first_of


def seeds(*bounds):
    """Those of `range(*bounds)`. The quick tier runs the first two, and `make test-variations` the others."""
    return first_of(range(*bounds), 2)

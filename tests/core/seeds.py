"""Seeds as parameters of a test."""

from tests.kit.plugin import variation


def seeds(*bounds):
    """Those of `range(*bounds)`. The quick tier runs the first two, and `make test-variations` the others."""
    return [variation(seed) if at >= 2 else seed for at, seed in enumerate(range(*bounds))]

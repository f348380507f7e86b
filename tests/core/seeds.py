"""Seeds as parameters of a test."""

import pytest


def seeds(*bounds):
    """Those of `range(*bounds)`. `make test` runs the first two."""
    return [pytest.param(seed, marks=pytest.mark.full if at >= 2 else ()) for at, seed in enumerate(range(*bounds))]

"""The benchmark of compression runs, and its events shrink as the manual says."""

from __future__ import annotations

import pytest

from benchmarks.compression import measure


@pytest.mark.variation
def test_an_event_of_a_kilobyte_shrinks_to_about_a_third() -> None:
    figures = measure(8, 20)
    assert 1000 < figures["plain bytes"] < 1050
    assert 0.3 < figures["compressed bytes"] / figures["plain bytes"] < 0.4

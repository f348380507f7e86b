"""How often something may happen in a second."""

from __future__ import annotations

import pytest

from riverbus.core.pusher import shared_limits
from riverbus.core.pusher.shared_limits import NOTHING, Rates, spend


def test_a_second_has_so_many_and_the_next_one_again() -> None:
    held = Rates()
    assert [held.is_over("ann", 2, now) for now in (5.0, 5.9, 5.99, 6.0, 6.1, 6.2)] == [False, False, True] * 2
    assert not held.is_over("bob", 2, 5.99)
    assert not any(held.is_over("cas", 0, 5.0) for _ in range(100)), "0 is no limit"


def test_many_at_once_pass_if_nothing_was_before_them() -> None:
    second = spend(NOTHING, 10, 5.0, 100)
    assert second == (5.0, 100)
    assert spend(second, 10, 5.5) is None
    assert spend(second, 10, 6.0) == (6.0, 1)


def test_whoever_was_quiet_for_the_longest_is_forgotten(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(shared_limits, "ADDRESSES_MAX", 2)
    held = Rates()
    assert [held.is_over(who, 1, 5.0) for who in ("ann", "bob", "cas", "cas", "ann")] == [
        *(False, False, False),
        *(True, False),
    ]

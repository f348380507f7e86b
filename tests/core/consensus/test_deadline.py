"""How long commands wait: with a majority, without one, and after a freeze."""

from math import inf

import pytest

from riverbus.core.consensus.reachability import Deadline
from riverbus.limits import COMMAND_DEADLINE_S, FAILOVER_WAIT_S


@pytest.mark.parametrize(
    ("ticks", "wait_s"),
    [
        ("+" * 30, FAILOVER_WAIT_S),
        ("+" + "-" * 7, FAILOVER_WAIT_S),
        ("+" + "-" * 9, COMMAND_DEADLINE_S),
        ("+" + "-" * 30 + "+", FAILOVER_WAIT_S),
        ("-" * 19, FAILOVER_WAIT_S),
        ("-" * 22, COMMAND_DEADLINE_S),
        ("+z+" + "-" * 18, inf),
        ("+z+" + "-" * 21, COMMAND_DEADLINE_S),
    ],
)
def test_the_wait(ticks, wait_s):
    """`+` is a tick with a majority, `-` one without, and `z` a freeze of a minute."""
    deadline, now = Deadline(0.8), 100.0
    for each in ticks:
        now += 60 if each == "z" else 0.1
        if each != "z":
            deadline.on_tick(now, each == "+")
    assert now - deadline.too_old == pytest.approx(wait_s)

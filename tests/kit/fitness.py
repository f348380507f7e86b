"""Keeps listeners on a node that is cut off, for tests of what they receive when a snapshot arrives.

In production, that takes an outage of under 2 s during which the leader compacts its log.
"""

from contextlib import contextmanager
from unittest.mock import patch

from riverbus.core.observe.fitness import Fitness
from riverbus.sim.listener_checker import ListenerChecker


@contextmanager
def keeping_listeners():
    with patch.object(Fitness, "on_tick"), patch.object(ListenerChecker, "_check_nobody_stays"):
        yield

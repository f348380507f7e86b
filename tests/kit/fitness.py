"""Keeps listeners on a node that is cut off, for tests of what they receive when a snapshot arrives.

In production, that takes an outage of under 2 s during which the leader compacts its log.
"""

from unittest.mock import patch

from riverbus.core.observe.fitness import Fitness

keeping_listeners = patch.object(Fitness, "on_tick", lambda _: None)  # a decorator

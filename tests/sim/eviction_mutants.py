"""Seeded bugs of eviction: each deletes keys that had to stay."""

from contextlib import contextmanager
from unittest.mock import patch

from riverbus.core.consensus import evictor
from riverbus.core.state.growth import growth_bound
from riverbus.core.state.keys.evictable import EvictableKeys
from riverbus.core.state.memory_needs import Need
from riverbus.sim.swarm import Window
from tests.sim.mutants import Mutant

FULL_CACHE = {"window": Window(is_memory_short=True), "eviction": "volatile-lru", "members": 0, "shards": 1}


@contextmanager
def evicts_for_a_bound():
    """A leader makes room for the most that a write might add, and measures nothing."""

    def measure(space, operations, *_):
        yield from ()
        return Need(growth_bound(space, operations), set(), set())

    with patch.object(evictor, "measure", measure):
        yield


@contextmanager
def volatile_policy_ignores_databases():
    """Keys with a deadline are evicted from any database."""

    def index_for(eviction):
        return EvictableKeys(eviction._replace(databases=()) if eviction.is_volatile else eviction)

    with patch.object(evictor, "EvictableKeys", index_for):
        yield


def eviction_ignores_patterns():
    return patch.object(evictor, "EvictableKeys", lambda eviction: EvictableKeys(eviction._replace(patterns=())))


EVICTION_MUTANTS = {
    "eviction ignores patterns": Mutant(eviction_ignores_patterns, ("C32",), FULL_CACHE | {"eviction": "allkeys-lru"}),
    "evicts for a bound": Mutant(evicts_for_a_bound, ("C34",), FULL_CACHE),
    "volatile policy ignores databases": Mutant(volatile_policy_ignores_databases, ("C32",), FULL_CACHE),
}

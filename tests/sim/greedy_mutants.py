"""Seeded bugs of the rule by which apps share memory and disk."""

from unittest.mock import patch

from riverbus.core.state.accounts import Accounts
from riverbus.core.state.keys import base
from riverbus.sim.swarm import Window
from tests.sim.mutants import Mutant

GREEDY = {"window": Window(is_memory_short=True), "has_greedy_app": True, "members": 0, "shards": 1, "nodes": 3}
GREEDY |= {"has_upgrade": False, "has_added_apps": False, "storage": "memory"}


def smallest_app_is_trimmed():
    def to_trim(accounts, _limit):
        return min((it for it in accounts.accounts() if it.history), key=lambda it: it.memory, default=None)

    return patch.object(Accounts, "to_trim", to_trim)


def full_shard_refuses_everybody():
    return patch.object(base, "spare", lambda *_: 0)


def largest_app_is_never_refused():
    return patch.object(base, "spare", lambda _held, _total, limit, _tenants: limit)


GREEDY_MUTANTS = {
    "smallest app is trimmed": Mutant(smallest_app_is_trimmed, ("A7",), GREEDY),
    "full shard refuses everybody": Mutant(full_shard_refuses_everybody, ("A7",), GREEDY),
    "largest app is never refused": Mutant(largest_app_is_never_refused, ("A8",), GREEDY),
}

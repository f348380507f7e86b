"""Describes the eviction policy, which selects the keys that a full shard may evict (consensus/evictor.py)."""

from __future__ import annotations

from typing import Literal, NamedTuple, get_args

Policy = Literal["noeviction", "allkeys-lru", "volatile-lru", "volatile-ttl", "allkeys-random", "volatile-random"]
POLICIES: tuple[Policy, ...] = get_args(Policy)
NO_EVICTION: Policy = "noeviction"
EVICTION_IN_DOUBT = "eviction in doubt"  # while any member states this among its settings, no leader evicts
NO_TOUCH = "T"  # the flag of a connection whose reads don't count as uses


class Eviction(NamedTuple):
    """Redis' `maxmemory-policy`, and the keys to which it is confined. An empty tuple allows all."""

    policy: Policy = NO_EVICTION
    databases: tuple[int, ...] = ()
    patterns: tuple[bytes, ...] = ()

    def policy_in(self, database: int) -> Policy:
        """Returns the policy that holds for the keys of one database."""
        is_protected = bool(self.databases) and database not in self.databases
        return NO_EVICTION if is_protected else self.policy

    @property
    def names_cache(self) -> bool:
        """True if the operator has said which keys are a cache. A policy alone also covers sessions and locks."""
        return bool(self.databases or self.patterns)

    @property
    def is_lru(self) -> bool:
        return self.policy.endswith("-lru")

    @property
    def is_volatile(self) -> bool:
        """True if only keys with a deadline may be evicted."""
        return self.policy.startswith("volatile-")

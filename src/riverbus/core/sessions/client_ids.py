"""Generates Redis client IDs that identify one client across the whole cluster.

ID ranges cannot be allocated centrally, because a node accepts clients even without a quorum, and an edge accepts them
even without an upstream node. Instead, each process counts up from a random number that is chosen at startup. The
probability that two given clients share an ID is about 1 in 2**53.
"""

from __future__ import annotations

from hashlib import blake2b

from riverbus.limits import GATEWAY_CLIENT_IDS

_EXACT_MAX = 2**53 - 1  # in JavaScript and Lua
_ROOM = 2**46  # enough for 100,000 connections a second for 22 years
_FIRST_IDS = range(GATEWAY_CLIENT_IDS, _EXACT_MAX - _ROOM)


def first_client_id(origin: int) -> int:
    """Returns the id for the first client of the process with this boot id."""
    drawn = int.from_bytes(blake2b(origin.to_bytes(8), digest_size=16).digest())
    return _FIRST_IDS[drawn % len(_FIRST_IDS)]

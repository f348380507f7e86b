"""The ids of Redis clients, which name one client in the whole cluster.

A process takes clients without a majority, and an edge without a home, so nobody could hand out ranges of ids. Instead
each run of a process counts up from a random point. Two clients then share an id with a chance of about 1 in 2**53.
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

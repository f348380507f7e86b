"""Divides a budget, of memory or of disk, among the shards of a node.

Replicas must drop and refuse the same messages. So the state of each shard has a limit of its own, which only entries
change. Each leader sees from its own replicas what all shards hold, and moves the limits of the shards that it leads:

- While the budget has room, a shard may grow into all of it.
- Once the budget is passed, the largest shards shrink to one common level. So a shard always keeps an equal part.

New messages may pass the budget until the next tick. Keys and streams are never dropped: history makes room for them.
"""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Sequence
from typing import NamedTuple

from riverbus.core.model.rules import UNLIMITED


class Share(NamedTuple):
    used: int
    kept: int  # the part of `used` that can't be dropped
    limit: int


def fair_level(shards: Sequence[tuple[int, int]], room: int) -> int:
    """The highest limit with which all shards fit into `room`. `shards`: what each holds, and what it can't drop."""
    return bisect_right(range(room + 1), room, key=lambda level: sum(max(k, min(u, level)) for u, k in shards)) - 1


def new_limits(shares: Sequence[Share], led: Sequence[int], budget: int, margin: int = 0) -> dict[int, int]:
    """The limits to propose, by the number of the shard.

    Shards are cut to one `margin` below the budget, and may grow from two margins below it: so limits don't swing.
    """
    room = budget - sum(share.used for share in shares)
    if room < 0:
        level = max(1, fair_level([(share.used, share.kept) for share in shares], budget - margin))
        return {n: level for n in led if shares[n].limit > level or shares[n].used > max(level, shares[n].kept)}
    if lowered := {n: budget for n in led if shares[n].limit > budget}:
        return lowered
    if room <= 2 * margin:
        return {}
    level = min(UNLIMITED, max(share.used for share in shares) + room)
    return {n: level for n in led if shares[n].limit < level - (2 * margin or room // 2)}

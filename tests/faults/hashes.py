"""C12 for real nodes, by the hashes in their status. The simulator sees every entry (sim/observer.py)."""

from __future__ import annotations

from collections.abc import Iterable
from typing import NamedTuple

from riverbus.sim.checkers import Violation


class HashAt(NamedTuple):
    """A replica's running hash after it applied the entry with the index `entry`."""

    node: int
    shard: int
    entry: int
    digest: str


def check_hashes(observed: Iterable[HashAt]) -> list[Violation]:
    """C12: for each shard and index, all replicas have the same running hash at all times."""
    first: dict[tuple[int, int], HashAt] = {}
    found = []
    for each in observed:
        known = first.setdefault((each.shard, each.entry), each)
        if known.digest != each.digest:
            text = f"after entry {each.entry} node {known.node} has {known.digest}, node {each.node} has {each.digest}"
            found.append(Violation("C12", f"shard {each.shard}", text))
    return found

"""Frees a state that another one has replaced, in bounded steps: to free it all at once would stop the event loop.

Channels and their windows refer to each other, and nothing collects cycles that lived long (runtime/collector.py).
"""

from __future__ import annotations

from riverbus.core.state.keys.keyspace import Keyspace

_PER_STEP = 2000  # channels and keys, which take about a millisecond


def release_some(keyspace: Keyspace) -> bool:
    """Frees a bounded part. False once nothing is left."""
    store = keyspace.store
    for window in (*store.windows, *store.retired):
        window.heap = []
    if store.aborted:
        if store.aborted[-1].discard_some():
            store.aborted.pop()
        return True
    freed = 0
    while store.resident and freed < _PER_STEP:
        freed += len(store.resident.pop())
    if store.resident:
        return True
    while keyspace.flushed and freed < _PER_STEP:
        freed += 1 + len(keyspace.flushed.pop())
    if len(keyspace.garbage) > _PER_STEP:
        del keyspace.garbage[-_PER_STEP:]
        return True
    partitions, keys = store.partitions, keyspace.partitions
    if freed + len(partitions) + store.channels + keyspace.count <= _PER_STEP:
        partitions.clear()  # a small state goes at once, without the loop below
        keys.clear()
        store.ranking.heaps.clear()
    while partitions and freed < _PER_STEP:
        freed += 1 + len(partitions.pop()) + len(keys.pop())
        del store.ranking.heaps[len(partitions) :]
    if not partitions:  # these two refer back to the state, and would keep its trees on the disk
        vars(store.catalog).clear()
        vars(keyspace.disk_keys).clear()
    return bool(partitions)

"""Implements FLUSHDB in one short step, for a shard that also contains keys of other databases.

Deleting many keys at once would block the event loop, so a large shard only records the index of the log entry
(`DatabaseFlush`). The database's older keys then behave like expired keys: no command can see them, and they are freed
later.

- The first command that names a flushed key frees that key.
- Each log entry frees some of the flushed keys in memory. A write that needs their memory also frees some.
- Sweeps free the flushed keys in the on-disk catalog.

Until a flushed key is freed, it remains stored as before, and is also written to snapshots.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator

from riverbus.core.state.channels.base import DatabaseFlush
from riverbus.core.state.keys.base import BaseKeyspace
from riverbus.core.state.keys.key import Key, StreamKey

REMOVAL_STEPS = 4096  # of one entry: some 5 ms. To examine a key is one step
KEY_STEPS, STREAM_STEPS = 6, 24  # to remove one


def flush_lazily(space: BaseKeyspace, database: int) -> None:
    """Marks all keys of a database as deleted. Later entries free them."""
    space.store.database_flushes[database] = DatabaseFlush(space.entry.index, *space.stored_sizes(database))
    space.entry.has_flush = True


def remove_flushed(space: BaseKeyspace) -> bool:
    """Frees a bounded part of the deleted keys in memory. False if there are none."""
    store, steps = space.store, REMOVAL_STEPS
    flush = next((each for _, each in sorted(store.database_flushes.items()) if not each.is_only_on_disk), None)
    if flush is None:
        return False
    while steps > 0 and flush.keys and not flush.is_only_on_disk:
        partition = space.partitions[flush.cursor]
        examined = len(partition)
        # By name, since replicas have a partition's keys in different orders.
        names = sorted([name for name, key in partition.items() if store.flush_of(key) is flush])
        while names and steps > 0:
            space.remove(key := partition[names.pop()])
            steps -= STREAM_STEPS if isinstance(key, StreamKey) else KEY_STEPS
        steps -= examined
        flush.cursor += not names
    space.work += (REMOVAL_STEPS - steps) // KEY_STEPS
    return True


def memory_by_partition(space: BaseKeyspace, is_counted: Callable[[Key], bool]) -> Iterator[int]:
    """Yields for each partition the memory of the keys that `is_counted` selects, with their messages."""
    for partition in space.partitions:
        keys = [*filter(is_counted, partition.values())]
        logs = [space.store.get(key.log_name) for key in keys if isinstance(key, StreamKey)]
        yield sum(key.memory for key in keys) + sum(log.memory() for log in logs if log is not None)

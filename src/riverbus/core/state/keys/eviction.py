"""Applies an `Evict` operation, which names the keys that the leader has chosen to evict.

Because the leader makes the choice, a replica needs neither the eviction policy nor the keys' access times.
"""

from __future__ import annotations

from riverbus.commands import Evict
from riverbus.core.state.keys.key import StreamKey
from riverbus.core.state.keys.keyspace import Keyspace
from riverbus.messages import Reply


def evict(space: Keyspace, command: Evict) -> Reply:
    """Deletes the keys that have not changed since they were chosen, and returns their number.

    A key that has changed may have lost its deadline, or be a lock by now.
    """
    space.work += len(command.names)
    count = 0
    for name in command.names:
        key = space.find_in_memory(name)
        if key is not None and type(key) is not StreamKey and key.version <= command.chosen_at:
            space.evict(key)
            count += 1
    return count

"""Changes of the cluster itself within an entry: its members, in shard 0; the level of a shard's log; and tears."""

from __future__ import annotations

from riverbus.commands import LevelSet, MarkRestore, MembershipSet, Unreadable
from riverbus.core.model import membership
from riverbus.core.state.keys.keyspace import Keyspace
from riverbus.messages import ErrorReply, Reply, unreadable


def membership_set(space: Keyspace, command: MembershipSet) -> Reply:
    """Of two commands that began with the same roster, one has an effect. The other one has to look again.

    The first roster of a log may follow the one that the founders had written down (runtime/disk/identity.py).
    """
    new = membership.from_bytes(command.table)
    if space.membership is not None and new.version != space.membership.version + 1:
        return 0
    space.membership = new
    return 1


def level_set(space: Keyspace, command: LevelSet) -> Reply:
    space.level = max(space.level, command.level)
    return space.level


def unreadable_operation(space: Keyspace, command: Unreadable) -> Reply:
    return ErrorReply(f"ERR {unreadable(command.damage)}")


def mark_restore(space: Keyspace, command: MarkRestore) -> Reply:
    """The first entry of a shard that was restored from a backup. A second leader may propose it again."""
    store = space.store
    if store.restore_gaps.due_since is None:
        return 0
    store.restore_gaps = store.restore_gaps.with_next(space.time_ms - 1)
    space.cursors.postpone(store.restore_gaps.places[-1].pause_ms)
    return 1

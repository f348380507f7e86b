"""Commands that change the cluster itself: the membership in shard 0, the level of a shard's log, and restore gaps."""

from __future__ import annotations

from riverbus.commands import LevelSet, MarkRestore, MembershipSet, Unreadable
from riverbus.core.model import membership
from riverbus.core.state.keys.keyspace import Keyspace
from riverbus.messages import ErrorReply, Reply, unreadable


def membership_set(space: Keyspace, command: MembershipSet) -> Reply:
    """A compare-and-swap: of two commands based on one version, the first wins. The other must be proposed anew.

    The first membership in a log may succeed the one that the founders stored on disk (runtime/disk/identity.py).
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
    space.cursors.postpone(store.restore_gaps.gaps[-1].pause_ms)
    return 1

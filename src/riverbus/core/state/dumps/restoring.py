"""Applies RESTORE by building the value, in steps if it is large, and then storing it under its name in one step."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial

from riverbus import limits
from riverbus.commands import RestoreStream, RestoreValue
from riverbus.commands.bounds import I64_MAX
from riverbus.core.loop.steps import Steps
from riverbus.core.ports.results import CREATED
from riverbus.core.state import replies
from riverbus.core.state.dumps.building import Builder, value_builder
from riverbus.core.state.keys.base import BaseKeyspace
from riverbus.core.state.keys.commands import delete_if_there
from riverbus.core.state.keys.key import CollectionKey, Key, StreamKey, StringKey
from riverbus.core.state.work import completed
from riverbus.messages import OK, ErrorReply, Reply

_SHORT_PARTS_MAX = limits.RESTORE_SHORT_BYTES // limits.RESTORE_PART_BYTES


def restore_value(space: BaseKeyspace, command: RestoreValue) -> Reply:
    builder = value_builder(command.key, command.kind)
    return restore_by(space, command, builder, partial(_store, space, builder.key))


def restore_by(
    space: BaseKeyspace, command: RestoreValue | RestoreStream, builder: Builder, store: Callable[[], Key | ErrorReply]
) -> Reply:
    """Carries out a RESTORE of any type. `store` puts what was built in place of the name's key, if there is room.

    A short one returns no task, because a leader's draft may keep it.
    """
    name = command.key
    terms = command.terms
    now_ms = space.entry.time_ms - space.entry.lag_ms
    expire_ms = terms.ttl_ms if terms.is_absolute else now_ms + terms.ttl_ms
    if space.take(name) is not None and not terms.replaces:
        return replies.BUSY_KEY
    if expire_ms > I64_MAX:
        return replies.invalid_expire("restore")
    if terms.is_absolute:
        expire_ms += space.store.clock.ahead_ms
    has_expired = terms.ttl_ms and expire_ms <= now_ms
    if has_expired:
        delete_if_there(space, name)
        return OK

    def task() -> Steps:
        try:
            for part in command.parts:
                yield builder.add(part)
            builder.finish()
        except ValueError:  # no leader has decoded the parts, so they must not stop a node
            return replies.BAD_DATA_FORMAT
        key = store()
        if isinstance(key, ErrorReply):
            return key
        if terms.ttl_ms:
            space.set_deadline(key, expire_ms, terms.is_absolute)
        if terms.idle_s is not None:
            key.used_at = space.uses.clock.now - terms.idle_s
        space.event("g", "restore", name)
        return OK

    return task() if len(command.parts) > _SHORT_PARTS_MAX else completed(space, task())


def _store(space: BaseKeyspace, key: StringKey | CollectionKey) -> Key | ErrorReply:
    old = space.take(key.name)
    growth = key.memory - (0 if old is None or isinstance(old, StreamKey) else old.memory)
    if growth > 0 and not space.admits(key.name, growth):
        return space.store.refusal
    if old is not None:
        space.remove(old)
    key.epoch = space.store.epoch
    key.version = space.entry.index
    space.add(key)
    if isinstance(key, CollectionKey):
        space.entry.digest += key.items.digest
        space.entry.changes.append(("", CREATED, key.name))
    return key

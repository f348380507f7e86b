"""Applies the effects of scripts, which are the writes that the scripts made on the leader's draft.

The effects are the first operation of their log entry, and they state the index that the entry must have. Raft's log
matching property then guarantees that every replica applies the effects to the same state on which the scripts ran. The
writes therefore need no further checks and are never rejected. If the entry has a different index, the effects are
ignored.

A follower executes the writes. The leader still has the draft, and installs the draft's copies instead. Both methods
must produce the same state, which the running hash verifies. The leader can therefore discard its draft at any time and
execute the writes as a follower does.
"""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial
from typing import Any

from riverbus import limits
from riverbus.commands import Transaction
from riverbus.core.loop.steps import whole
from riverbus.core.ports.results import CREATED
from riverbus.core.state.drafts.deferred_reads import own_reads, run_read
from riverbus.core.state.drafts.draft import Draft
from riverbus.core.state.execute import execute_each
from riverbus.core.state.keys.key import CollectionKey, Key, StringKey
from riverbus.core.state.keys.keyspace import Keyspace
from riverbus.core.state.operations import AnyCommand


def draft_of_entry(space: Keyspace, index: int, time_ms: int) -> Draft:
    """Returns a draft on which commands have the results that they will have in this entry, which is the next one."""
    draft = Draft(space)
    draft.entry.index, draft.entry.time_ms = index, time_ms
    draft.store.applies_rules = True
    draft.store.take_limits()
    draft.store.memory_max -= min(space.promised_bytes, max(0, space.room))  # the effects overtake those writes
    return draft


def effects_of(draft: Draft) -> Transaction:
    return Transaction((), tuple(draft.effects), drafted_for=draft.entry.index)


def keep_for_install(space: Keyspace, draft: Draft) -> None:
    """Keeps a draft, if possible, so that its entry can take over its values instead of computing them again."""
    frees_flushed_keys = space.flushed or space.store.hidden or space.store.database_flushes  # any write may do so
    can_install = draft.is_installable and not frees_flushed_keys
    space.install_draft = partial(_install, draft) if can_install else None


def apply_effects(space: Keyspace, effects: Transaction) -> int:
    """Applies the effects and returns 1. If another entry has taken their index, it does nothing and returns 0."""
    install, space.install_draft = space.install_draft, None
    if effects.drafted_for != space.entry.index:
        return 0
    if install is None or space.entry.wants_events:
        _execute_with_reads(space, effects.commands)
    else:
        install(space)
    space.entry.has_effects = True
    return 1


def _execute_with_reads(space: Keyspace, writes: Sequence[AnyCommand]) -> None:
    """Executes the effects, and answers this node's deferred reads between them."""
    done = 0
    for read in own_reads(space, space.entry.batches):
        if read.position > done:
            _execute(space, writes[done : read.position])
            done = read.position
        space.entry.read_replies[read.number] = run_read(space, read)
    _execute(space, writes[done:])


def _execute(space: Keyspace, writes: Sequence[AnyCommand]) -> None:
    """Executes writes at once, without refusing any for lack of room."""
    space.entry.is_admitted = True
    try:
        whole(execute_each(space, writes, [], limits.OUTBOX_REPLIES_BYTES_MAX))  # DRAFT_WORK bounds them
    finally:
        space.entry.is_admitted = False


def _install(draft: Draft, space: Keyspace) -> None:
    """Moves a draft's values and replies into the shard, and executes its writes to logs again."""
    values = draft.values
    for name in filter(values.__contains__, draft.store.sources):  # the order of a set would vary from run to run
        old = space.find(name)
        new = draft.find(name)
        if name in draft.deleted:
            if old is not None:
                space.remove(old)
                old = None
            space.deletions.add(name, draft.deleted[name])  # also a key that came and went aborts a WATCH
        if old is not None:
            _update(space, old, new)
        elif new is not None:
            new.epoch = space.store.epoch
            used_at = new.used_at  # RESTORE may have set it
            space.adopt(new)
            new.used_at = used_at or new.used_at
    changes = dict.fromkeys(draft.entry.changes)
    space.entry.changes += [(kind, event, name) for kind, event, name in changes if event == CREATED and name in values]
    space.entry.digest += draft.entry.digest
    space.entry.expired += draft.entry.expired
    space.entry.read_replies = draft.entry.read_replies
    space.work += len(values)
    _execute(space, draft.log_writes)


def _update(space: Keyspace, key: Key, copy: Any) -> None:
    """Gives a string or a collection the contents of its copy."""
    space.touch(key)
    space.store.charge_keys(key.name, copy.memory - key.memory)
    if isinstance(key, StringKey):
        key.first, key.appended = copy.first, copy.appended
    elif isinstance(key, CollectionKey):
        key.items, key.charged = copy.items, copy.charged
    if key.expire_ms != copy.expire_ms or key.is_dated != copy.is_dated:
        space.set_deadline(key, copy.expire_ms, copy.is_dated)
    key.version = copy.version
    key.used_at = max(key.used_at, copy.used_at)

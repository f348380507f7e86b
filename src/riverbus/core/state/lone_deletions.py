"""Admits a long transaction without rehearsing the DEL commands that are independent of its other commands.

A *lone deletion* is a DEL whose keys are not used by any other kind of command in the transaction. For example, a cache
sends many lone deletions when it invalidates all keys with a given tag.

Rehearsing a lone deletion (admission.py) takes longer than executing it, and can only show that the deletion frees
memory. So if the other commands are admitted without that memory, the whole transaction is admitted. Otherwise the
transaction needs a full rehearsal.
"""

from __future__ import annotations

from riverbus import limits
from riverbus.commands import Del, Transaction, touched_by
from riverbus.core.state.admission import rehearse
from riverbus.core.state.keys.keyspace import Keyspace
from riverbus.core.state.work import Lookups, pause
from riverbus.messages import reply_bytes


def is_admitted_without(
    space: Keyspace, head: Transaction, steps: list[Transaction], work_max: int | None
) -> Lookups[bool]:
    """True if a rehearsal without the lone deletions admits the transaction. False if it needs a whole one."""
    has_deletions = any(Del in map(type, step.commands) for step in steps)
    if head.expected or not has_deletions:
        return False
    rest, deletions, deleted_keys = yield from _without_lone_deletions(space, steps)
    if not deletions:
        return False
    if work_max is not None:
        work_max -= deletions + deleted_keys

    store = space.store
    sizes: list[int] = []
    refusal_counts = store.cut.refused, store.disk_refusals, store.refusals.copy()
    refusal = yield from rehearse(space, head, rest, work_max, reply_sizes=sizes)
    store.cut.refused, store.disk_refusals, store.refusals = refusal_counts  # only a whole rehearsal refuses
    if refusal is not None:
        return False
    return sizes[0] + deletions * reply_bytes(deleted_keys) <= limits.OUTBOX_REPLIES_BYTES_MAX


def _without_lone_deletions(space: Keyspace, steps: list[Transaction]) -> Lookups[tuple[list[Transaction], int, int]]:
    """Returns the steps with only their other commands, the number of lone deletions, and the number of their keys."""
    used: set[bytes] = set()
    for step in steps:
        yield pause(space)
        used.update(*[touched_by(command) for command in step.commands if type(command) is not Del])
    rest = []
    deletions = deleted_keys = 0
    for step in steps:
        yield pause(space)
        kept = []
        for command in step.commands:
            if type(command) is Del and used.isdisjoint(command.keys):
                deletions += 1
                deleted_keys += len(command.keys)
            else:
                kept.append(command)
        rest.append(Transaction((), tuple(kept)))
    return rest, deletions, deleted_keys

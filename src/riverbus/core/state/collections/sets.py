"""Implements the set commands, with the same replies as Redis 7.2."""

from __future__ import annotations

from riverbus import limits
from riverbus._native import Table
from riverbus.commands import SAdd, SMembers, SMIsMember, SMove, SPop, SScan
from riverbus.core.model.sizes import popped_elements_max
from riverbus.core.state import replies
from riverbus.core.state.collections import common
from riverbus.core.state.keys.base import BaseKeyspace
from riverbus.core.state.keys.key import SetKey
from riverbus.messages import ErrorReply, Members, Reply

# --- writes -----------------------------------------------------------------------------------------------------------


def sadd(space: BaseKeyspace, command: SAdd) -> Reply:
    key = common.for_adding(space, command.key, SetKey, command.members) or common.create(space, command.key, SetKey)
    if not isinstance(key, SetKey):
        return key
    if added := key.items.add(command.members):
        common.changed(space, key, "sadd")
    return added


def spop(space: BaseKeyspace, command: SPop) -> Reply:
    name, picks, seed = command
    key = common.for_changing(space, name, SetKey)
    if not isinstance(key, SetKey):
        return key or (None if picks is None else Members(()))
    count = 1 if picks is None else min(picks, len(key.items))
    if count > popped_elements_max(space.level):
        return replies.pop_too_large(space.level)
    if count == len(key.items) and key.items.size <= limits.POPPED_BYTES_MAX:
        popped = key.items.names(0, count)
        key.items.remove_slice(0, count)
        common.changed(space, key, "spop")
        return popped[0] if picks is None else Members(popped)
    popped, size = [], 0
    if count > limits.PICKED_ELEMENTS_MAX:
        return replies.PICK_TOO_LARGE
    space.work += count
    for rank in common.random_ranks(len(key.items), count, seed):
        popped += key.items.names(rank, rank + 1)
        if (size := size + len(popped[-1])) > limits.POPPED_BYTES_MAX:
            return replies.PICK_TOO_LARGE
    if key.items.remove(tuple(popped)):
        common.changed(space, key, "spop")
    return popped[0] if picks is None else Members(popped)


def smove(space: BaseKeyspace, command: SMove) -> Reply:
    name, new_name, member = command
    source = common.for_changing(space, name, SetKey)
    if not isinstance(source, SetKey):
        return source or 0
    if isinstance(target := common.for_changing(space, new_name, SetKey), ErrorReply):
        return target
    if target is source or member not in source.items:
        return int(member in source.items)
    strings = (member,)
    if isinstance(refusal := common.for_adding(space, new_name, SetKey, strings), ErrorReply):
        return refusal
    source.items.remove(strings)
    common.changed(space, source, "srem")
    if target is None:
        target = common.create(space, new_name, SetKey)  # only now, for the order of Redis' events
    if target.items.add(strings):
        common.changed(space, target, "sadd")
    return 1


# --- reads ------------------------------------------------------------------------------------------------------------


def smembers(space: BaseKeyspace, command: SMembers, now_ms: int) -> Reply:
    members = common.table_of(space, command.key, SetKey, now_ms)
    return (
        members if isinstance(members, ErrorReply) else common.listing(members, Table.names, 0, len(members), Members)
    )


def smismember(space: BaseKeyspace, command: SMIsMember, now_ms: int) -> Reply:
    if isinstance(members := common.table_of(space, command.key, SetKey, now_ms), ErrorReply):
        return members
    frozen = members.frozen()
    return common.gathered(int(member in frozen) for member in command.members)


def sscan(space: BaseKeyspace, command: SScan, now_ms: int) -> Reply:
    if isinstance(members := common.table_of(space, command.key, SetKey, now_ms), ErrorReply):
        return members
    return common.scan_page(command, members, lambda page: [member for member, _ in page])

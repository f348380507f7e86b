"""Proves cheaply that a transaction cannot exceed the limits on reply size and work.

The proof succeeds for most transactions, and admission.py rehearses the rest. The bound assumes that every command
returns all data in its keys, once for each name or field that the command lists. Because the bound uses the total size
of each key, it holds even if the elements differ greatly in size.
"""

from __future__ import annotations

from collections.abc import Sequence

from riverbus import commands
from riverbus._native import size_of
from riverbus.commands import FACTS, is_plain, touched_by
from riverbus.commands.facts import has_few_elements
from riverbus.core.state.execute import ON_STREAMS
from riverbus.core.state.keys.keyspace import Keyspace
from riverbus.core.state.operations import AnyCommand
from riverbus.core.state.replies import ENTRY_BYTES

_EXPANSION = 8  # a reply takes at most so many times the stored size: framing outweighs the shortest fields
_ITEM_BYTES = 16
_BYTES_PER_WORK = 10  # no command counts more than a small write for so many stored bytes
# These return only a number or an id. They are frequent on large streams, whose groups a rehearsal would have to copy.
_NUMERIC: set[type] = {commands.XAck, commands.XAdd, commands.XDel, commands.XLen, commands.XTrim, commands.ZAdd}
# These may repeat an element or a consumer's name any number of times.
_REPEATING = {commands.HRandField, commands.SRandMember, commands.ZRandMember, commands.XPending, commands.XInfoStream}
# The work of a scan depends on its pattern, too.
_UNPROVEN = _REPEATING | {commands.HScan, commands.SScan, commands.ZScan, commands.ListKeys}
_ALWAYS_SHORT = _NUMERIC | {kind for kind, facts in FACTS.items() if facts.is_plain in (True, has_few_elements)}


def may_return_data(queued: Sequence[AnyCommand]) -> bool:
    """True if one of these commands, by its type, may have a long reply."""
    return not _ALWAYS_SHORT.issuperset(map(type, queued))


def may_reply_too_much(space: Keyspace, queued: Sequence[AnyCommand], work_max: int, room: int) -> bool:
    """True if the replies to these commands might exceed `room` bytes, or their work `work_max`.

    It ignores what an `is_expanding` command adds, because such a transaction is always rehearsed.
    """
    returning = [command for command in queued if type(command) not in _ALWAYS_SHORT and not is_plain(command)]
    if not returning:
        return False
    if not _UNPROVEN.isdisjoint(map(type, returning)):
        return True
    names = dict.fromkeys([name for command in queued for name in touched_by(command)])  # data may move between them
    size = size_of(tuple(queued), _ITEM_BYTES)
    size += sum([key.memory for key in map(space.find, names) if key is not None])
    if not ON_STREAMS.isdisjoint(map(type, returning)):
        size += sum([_message_bytes(space, name) for name in names])
    listed_items = size_of(tuple(returning), 1) - size_of(tuple(returning))
    harmless_bytes = min(room // _EXPANSION, work_max * _BYTES_PER_WORK)
    return listed_items * size > harmless_bytes


def _message_bytes(space: Keyspace, name: bytes) -> int:
    """Returns the size of the messages of a name's channel and of its stream."""
    logs = map(space.store.get, dict.fromkeys((name, space.store.log_name(name))))
    return sum(log.retained_bytes + ENTRY_BYTES * log.length for log in logs if log is not None)

"""Finds out whether a log that is reached by a key holds published messages, or the other way round.

Permissions depend on the answer (core/access/rights.py). A log can hold both published messages and stream entries if
a consumer group reads a channel, or under the rule `streams = "shared"`. It keeps both when the rule changes.

Nothing in the stored data says which kinds a log holds, so such a log is searched. The store remembers how far each
search has come, and the next search examines only newer messages. A stream that has always been apart from its channel,
which is the default, is never searched.
"""

from __future__ import annotations

from riverbus._native import Channel
from riverbus.commands import OTHERS, Reach
from riverbus.core.model.levels import APART_BY_DEFAULT
from riverbus.core.state.channels.base import BaseStore
from riverbus.core.state.channels.history import read_after, visible_length
from riverbus.core.state.keys.base import BaseKeyspace
from riverbus.core.state.keys.key import StreamKey
from riverbus.messages import ID_MIN, PUBLISH, SPUBLISH, XADD

_PUBLISHED, _ENTRIES = 1 << PUBLISH | 1 << SPUBLISH, 1 << XADD
_SHORT_LENGTH = 16  # such a log is searched again each time
_REMEMBERED_MAX = 65_536  # searches. One that is forgotten starts over


def is_mixed(space: BaseKeyspace, name: bytes, reach: Reach, now_ms: int) -> bool | None:
    """True if a command on a key reaches the messages of a channel, or a command on a channel the entries of a stream.

    Each call does a bounded amount of work, and returns None if it has to be called again. It may need the disk.
    """
    store, key = space.store, space.see(name, now_ms)
    if reach is Reach.HISTORY:
        log = store.get(name)
        return log is not None and isinstance(key, StreamKey) and _holds(store, key, log, _ENTRIES, now_ms)
    if not isinstance(key, StreamKey):
        log = store.log_of(name) if reach is Reach.LOG else None
        return log is not None and not log.is_explicit and visible_length(log, store.cut_ms(log, now_ms)) > 0
    if key.is_channel:
        return True
    if key.is_channel is False and key.log_name.startswith(OTHERS) and store.level >= APART_BY_DEFAULT:
        return False
    log = store.get(key.log_name)
    return log is not None and _holds(store, key, log, _PUBLISHED, now_ms)


def _holds(store: BaseStore, key: StreamKey, log: Channel, kinds: int, now_ms: int) -> bool | None:
    """Continues the search for a message of these kinds. Returns None if the search has not ended."""
    search = log.name, kinds
    created, after = store.searched.get(search, (-1, ID_MIN))
    found = read_after(log, store.cut_ms(log, now_ms), after if created == key.created else ID_MIN, 1, None, kinds)
    cursor = found.runs[0][1].previous() if found.runs else found.cursor
    if log.length > _SHORT_LENGTH or found.more:
        if search not in store.searched and len(store.searched) >= _REMEMBERED_MAX:
            store.searched.popitem(last=False)
        store.searched[search] = key.created, cursor
        store.searched.move_to_end(search)
    return True if found.runs else None if found.more else False


def on_rewound(store: BaseStore, log: Channel) -> None:
    """Forgets the searches of a log whose last ID was lowered, because new messages may get IDs that they passed."""
    for kinds in (_PUBLISHED, _ENTRIES):
        store.searched.pop((log.name, kinds), None)


def on_moving(store: BaseStore, key: StreamKey, log_name: bytes) -> None:
    """Marks a stream that is about to leave the log of its channel, so that it is still searched afterwards."""
    is_leaving = log_name.startswith(OTHERS) and not key.log_name.startswith(OTHERS)
    if is_leaving and key.is_channel is False and store.level >= APART_BY_DEFAULT:
        key.is_channel = None

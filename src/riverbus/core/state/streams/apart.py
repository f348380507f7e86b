"""The rule `streams = "apart"`: a stream has a log of its own, beside the channel of its name (decision 39).

The key keeps its name, and so does the channel. Only the stream's log is stored under `APART_PREFIX`, which is decided
when the stream is made (`Store.log_name`). So at most one of a name's two logs belongs to a key. This file has what
concerns streams that share their channel's log.
"""

from __future__ import annotations

from collections.abc import Iterable

from riverbus.commands import APART_PREFIX, OTHERS
from riverbus.core.state.channels.channel import Channel
from riverbus.core.state.channels.history import pieces_from
from riverbus.core.state.keys.key import StreamKey
from riverbus.core.state.keys.keyspace import Keyspace
from riverbus.core.state.keys.lifetime import empty_like, make_explicit, make_implicit, move
from riverbus.limits import RELOADED_BYTES_MAX
from riverbus.messages import XADD
from riverbus.quoting import redis_word

MIXED = "stream and channel"  # the subject of the warning
MIXED_WARNING_MS = 3_600_000  # it lasts so long after the last such write
_NAME_SHOWN_BYTES = 200


def is_of_xadd(key: StreamKey, channel: Channel) -> bool:
    """False for a channel that is a stream only because it has consumer groups."""
    if key.is_channel is not None:
        return not key.is_channel
    oldest = next(pieces_from(channel, 0, 0), None)
    return bool(channel.added and not key.groups) if oldest is None else oldest.kind == XADD


def separate(space: Keyspace, key: StreamKey, channel: Channel) -> None:
    """Gives a stream that is older than the rule a log of its own. Both logs keep the messages, in the same chunks."""
    store, log_name = space.store, APART_PREFIX + key.name
    log = empty_like(store, log_name, channel, space.time_ms)
    space.touch(key)
    store.preserve(channel)
    make_explicit(store, log, space.time_ms)
    if channel.is_on_disk:
        _separate_on_disk(space, key, channel, log)
        return
    empty = log.memory()
    move(store, channel.frozen(), log)
    store.charge(log.memory() - empty)
    store.messages += log.length
    store.bytes += log.retained_bytes
    log.stream, key.log_name = key, log_name
    if not channel.length or channel.last_ms > space.time_ms:  # a history can't have ids of the future
        make_implicit(store, channel, space.time_ms)
        return
    store.drop_messages(channel, channel.count_below(channel.dropped_id.next()))  # those that BUS.ACK left behind
    store.set_explicit(channel, False)
    channel.stream = None
    channel.rule = store.window_for(channel.name)
    if channel.home is None:
        store.push(channel, channel.rule)
    store.requeue(channel)


def _separate_on_disk(space: Keyspace, key: StreamKey, channel: Channel, log: Channel) -> None:
    """Two channels can't share rows. So the stream takes them, and the channel gets copies of the newest messages."""
    store = space.store
    move(store, channel, log)
    log.stream = key
    space.refile(key, 0, log.name)
    make_implicit(store, channel, space.time_ms)
    if not log.length or log.last_ms > space.time_ms:
        return
    store.open(channel.name, space.time_ms)
    store.copy_newest(log, channel, channel.rule.count, min(channel.rule.bytes, RELOADED_BYTES_MAX))
    store.requeue(channel)


def note_mixed(space: Keyspace, key: StreamKey) -> None:
    """The stream's log has got both XADD and PUBLISH. If its rule has `streams`, the operator has decided."""
    store = space.store
    if store.mixed == (key.name, space.time_ms):
        return
    if key.log_name == key.name and not key.name.startswith(OTHERS) and not store.window_for(key.name).rule.streams:
        store.mixed = key.name, space.time_ms


def mixed_warnings(spaces: Iterable[tuple[Keyspace, int]]) -> dict[str, str]:
    """Each keyspace comes with its present time."""
    for space, now_ms in spaces:
        if space.store.mixed is None:
            continue
        name, at_ms = space.store.mixed
        if now_ms - at_ms < MIXED_WARNING_MS and not space.store.window_for(name).rule.streams:
            return {
                MIXED: f"XADD and PUBLISH write to one log, {redis_word(name[:_NAME_SHOWN_BYTES])}: to separate them "
                'as in Redis, set streams = "apart" under [history]; if it is intended, add streams = "shared" to the '
                "channel's rule, and keep its other fields"
            }
    return {}

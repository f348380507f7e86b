"""The checks and preparation that precede an append, both for publishes to a channel and for XADD.

Channels and streams use the same storage, and a publish may target a name that is also a stream. The store only appends
bytes and assigns IDs. Before that, `open_channel` finds or creates the right log, and rejects the append if, for
example, a storage limit is reached or the stream is closed.

`xadd` also implements XADD's options. These follow Redis 7.2, except for IDMP and IDMPAUTO, which follow Redis 8.6.
"""

from __future__ import annotations

from collections.abc import Sequence

from xxhash import xxh3_128_digest

from riverbus._native import Channel, Run
from riverbus.commands import APART_PREFIX, XAdd
from riverbus.core.model.levels import DERIVED_NODES, STREAM_ORIGINS
from riverbus.core.model.shortages import TOO_MANY_PRODUCERS
from riverbus.core.state import replies
from riverbus.core.state.channels.history import Id
from riverbus.core.state.keys import stream_generations
from riverbus.core.state.keys.base import BaseKeyspace
from riverbus.core.state.keys.key import NO_EXPIRY, StreamKey
from riverbus.core.state.streams.stream import COST_MAX, create, is_of_xadd, lack_of_room, renew, separate
from riverbus.core.state.streams.trimming import trim
from riverbus.messages import ID_MAX, ID_MIN, SEQ_MAX, XADD, ErrorReply, MessageId, Reply


def append(space: BaseKeyspace, name: bytes, kind: int, payloads: Sequence[bytes]) -> MessageId | ErrorReply:
    """Appends messages to a channel or a stream. Returns the first message's ID, or the error that rejects them."""
    return space.store.append(Run(name, kind, payloads), space.entry.time_ms, open_channel, space)


def open_channel(
    space: BaseKeyspace, name: bytes, channel: Channel | None, kind: int, count: int, body_bytes: int
) -> tuple[Channel, Id] | ErrorReply:
    """Finds or creates the channel or stream for an append of `count` messages, or returns an error.

    On success, returns the channel and a floor: an ID that all new IDs must exceed. For XADD, the floor alone
    determines the new IDs.
    """
    store = space.store
    may_be_deleted = space.flushed or store.hidden or store.database_flushes
    if store.may_have_apart:
        apart = store.get(APART_PREFIX + name) if kind == XADD and not may_be_deleted else None
        channel = apart if apart is not None and apart.stream is not None else _log_for(space, name, channel, kind)
    key = None if channel is None else channel.stream
    if key is not None and (may_be_deleted or NO_EXPIRY < key.expire_ms <= space.entry.time_ms):
        key = key if space.take(name) is key else None
    if key is None and kind != XADD:
        if store.stored_bytes >= store.stored_max > 0:
            on_disk = store.keeps_on_disk(name, False) if channel is None else channel.is_on_disk
            if on_disk and (refusal := lack_of_room(space, name, channel, 0)) is not None:
                return refusal
        return store.open(name, space.entry.time_ms), ID_MIN
    converted = channel.memory() if key is None and channel is not None else 0
    memory = COST_MAX + len(name) + 4 * count + body_bytes + converted
    if store.clock.ahead_ms and kind == XADD and (first := _id_of_day(space, key, channel)) is not None:
        opened = _open_stream(space, name, key, channel, kind, count, memory, first.previous())
        if not isinstance(opened, ErrorReply) and (key := opened[0].stream) is not None:
            stream_generations.on_id_chosen(space, key, opened[0].last_id, first)
        return opened
    opened = _open_stream(space, name, key, channel, kind, count, memory)
    if isinstance(opened, ErrorReply) or opened[1][0] >= (now_ms := space.entry.time_ms):
        return opened
    return opened[0], (now_ms - 1, SEQ_MAX)


def _log_for(space: BaseKeyspace, name: bytes, channel: Channel | None, kind: int) -> Channel | None:
    """Returns the log that stores messages of this kind under this name, or None if that log does not exist.

    Under the rule `apart`, a stream and a channel of the same name have separate logs. The first publish under that
    rule separates them.
    """
    store = space.store
    if kind == XADD:
        key = space.find(name)
        return store.get(key.log_name) if type(key) is StreamKey else store.log_of(name)
    if channel is not None and channel.is_explicit and store.keeps_apart(name):
        key = space.take(name)
        if isinstance(key, StreamKey) and is_of_xadd(key, channel):
            separate(space, key, channel)
    return channel


def _open_stream(
    space: BaseKeyspace,
    name: bytes,
    key: StreamKey | None,
    channel: Channel | None,
    kind: int,
    count: int,
    memory: int,
    floor: Id | None = None,
) -> tuple[Channel, Id] | ErrorReply:
    """Prepares or creates a stream for an append. Returns its log and the floor for the new IDs, or an error.

    If the client chose the ID, `floor` is given and overrides the key's floor.
    """
    store = space.store
    http = None if key is None else key.http
    if http is not None and http.is_closed:
        return replies.STREAM_CLOSED
    if key is None or channel is None or not store.is_ready(channel, key.epoch, floor or key.floor, count, memory):
        if (refusal := lack_of_room(space, name, channel, memory)) is not None:
            return refusal
        if key is None or channel is None:
            created = create(space, name) if space.take(name) is None else replies.WRONG_TYPE
            if isinstance(created, ErrorReply):
                return created
            key, channel = created
        if not _prepare(space, key, channel, kind, count, floor or key.floor):
            return replies.EXHAUSTED
    key.version = space.entry.index
    if http is not None and http.ttl_s is not None:
        renew(space, key, http.ttl_s)
    if space.entry.wants_events and kind == XADD:
        for _ in range(count):
            space.event("t", "xadd", key.name)
    return channel, floor or key.floor


def _prepare(space: BaseKeyspace, key: StreamKey, channel: Channel, kind: int, count: int, floor: Id) -> bool:
    """Prepares a stream for `count` messages with IDs above `floor`. Returns False if too few IDs are left."""
    if max((channel.last_ms, channel.last_seq), floor) > (SEQ_MAX, SEQ_MAX - count):
        return False
    space.store.preserve(channel)
    space.touch(key)
    if not channel.length:
        key.node_base = channel.added
        if key.is_channel is None and space.level >= STREAM_ORIGINS:
            key.is_channel = kind != XADD
        if floor >= key.floor > (channel.dropped_ms, channel.dropped_seq):
            channel.dropped_ms, channel.dropped_seq = key.floor  # readers of the deleted stream must see a gap
    return True


def xadd(space: BaseKeyspace, command: XAdd) -> Reply:
    """Appends an entry to a stream, creating the stream if needed, and then trims it. Returns the entry's ID.

    The common case, `*` on an existing stream, is inlined here because every extra call would be paid per message.
    """
    name, body, chosen_id, is_seq_auto, no_mkstream, trim_rule, producer, _ = command
    if chosen_id == ID_MIN and not is_seq_auto:
        return replies.ID_ZERO
    store = space.store
    now_ms = space.entry.time_ms

    channel = store.get(APART_PREFIX + name) if store.may_have_apart else None
    if channel is None or (key := channel.stream) is None:
        channel = store.get(name)
        key = None if channel is None else channel.stream
    may_be_deleted = space.flushed or store.hidden or store.database_flushes
    if key is None or may_be_deleted or NO_EXPIRY < key.expire_ms <= now_ms:
        taken = _take_stream(space, name, channel, no_mkstream)
        if taken is None or isinstance(taken, ErrorReply):
            return taken
        key, channel = taken
    else:
        key.used_at = space.uses.clock.now
    if producer is not None and (answer := _duplicate_or_refusal(space, key, producer, command)) is not None:
        return answer
    if space.store.clock.ahead_ms and chosen_id is None and (chosen_id := _id_of_day(space, key, channel)) is not None:
        command = command._replace(id=chosen_id)

    memory = COST_MAX + len(name) + 4 + len(body)
    if chosen_id is None:
        opened = _open_stream(space, name, key, channel, XADD, 1, memory)
    else:
        opened = _open_for_id(space, command, key, channel, memory)
    if isinstance(opened, ErrorReply):
        return opened
    channel, floor = opened
    key = key or channel.stream
    assert key is not None

    if chosen_id is None:
        reply = store.append_entry(name, channel, body, now_ms, floor)
    else:
        previous = channel.last_id
        reply = store.append_entry(name, channel, body, 0, floor)  # time 0 makes it use the ID after `floor`
        stream_generations.on_id_chosen(space, key, previous, channel.last_id)
    if producer is not None:
        _remember(space, key, producer, command, channel.last_id)

    if trim_rule is not None:
        excess = channel.count_to_trim(trim_rule, key.node_base, store.level >= DERIVED_NODES)
        trimmed = excess and trim(space, key, channel, trim_rule, excess)
        if trimmed and space.entry.wants_events:
            space.event("t", "xtrim", name)
    return reply


def _take_stream(
    space: BaseKeyspace, name: bytes, channel: Channel | None, must_exist: bool
) -> tuple[StreamKey | None, Channel | None] | ErrorReply | None:
    """Returns a stream's key and log, each None if it does not exist. An expired or flushed key is freed first.

    `channel` is the channel with the same name. Returns WRONGTYPE if the key has another type, and None if `must_exist`
    is true and the key is missing.
    """
    key = space.take(name)
    if key is not None and not isinstance(key, StreamKey):
        return replies.WRONG_TYPE
    if key is None and must_exist:
        return None
    store = space.store
    if store.may_have_apart:
        channel = store.log_of(name) if key is None else store.get(key.log_name)
    return key, channel


def _id_of_day(space: BaseKeyspace, key: StreamKey | None, channel: Channel | None) -> MessageId | None:
    """Returns the ID for `*` by the time of day, which is behind the log's time because the clocks were set back.

    As in Redis, only the stream's own last ID limits it. Returns None for a stream that was created over HTTP, whose
    IDs are opaque offsets, and for one that has run out of IDs.
    """
    if key is not None and key.http is not None:
        return None
    top = MessageId(*_top(space, channel))
    return None if top == ID_MAX else max(top.next(), MessageId(space.entry.time_ms - space.store.clock.ahead_ms, 0))


def _idempotent_id(command: XAdd) -> bytes:
    """Returns the idempotent ID that IDMP supplied or, for IDMPAUTO, a digest of the fields."""
    return xxh3_128_digest(command.body) if command.idempotent_id is None else command.idempotent_id


def _duplicate_or_refusal(space: BaseKeyspace, key: StreamKey | None, producer: bytes, command: XAdd) -> Reply:
    """Returns the reply to an idempotent XADD that must not append, or None if the XADD may proceed.

    A duplicate is counted and answered with the original entry's ID. An XADD whose idempotent ID could not be stored is
    rejected.
    """
    if key is not None:
        now_ms = space.entry.time_ms
        first = key.producers.find(producer, _idempotent_id(command), now_ms)
        if first is not None:
            space.touch(key)
            key.producers.duplicates += 1
            return first.to_bytes()
        if not key.producers.has_room_for(producer, now_ms):
            return TOO_MANY_PRODUCERS
    if not space.admits_stream(command.key, COST_MAX):  # producers are kept in memory, even for a stream on disk
        return space.store.refusal
    return None


def _remember(space: BaseKeyspace, key: StreamKey, producer: bytes, command: XAdd, id_: MessageId) -> None:
    """Records the ID that an idempotent XADD received, and charges the stream for that memory."""
    store = space.store
    before = key.producers.memory
    key.producers.add(producer, _idempotent_id(command), id_, space.entry.time_ms, store.epoch, store.level)
    space.charge_stream(key, key.producers.memory - before)


def _open_for_id(
    space: BaseKeyspace, command: XAdd, key: StreamKey | None, channel: Channel | None, memory: int
) -> tuple[Channel, Id] | ErrorReply:
    """Prepares a stream for an ID that the client chose. Returns the log and the preceding ID, or an error."""
    assert command.id is not None
    top = _top(space, channel)
    floor = _id_before(command.id, command.is_seq_auto, top)
    if floor is None:
        refusal = replies.EXHAUSTED if top == ID_MAX else replies.ID_TOO_SMALL
        return lack_of_room(space, command.key, channel, memory) or refusal
    return _open_stream(space, command.key, key, channel, XADD, 1, memory, floor)


def _top(space: BaseKeyspace, channel: Channel | None) -> Id:
    """Returns the stream's last ID or, if there is no stream yet, the last ID of the stream that `create` would
    make.
    """
    if channel is None:
        return ID_MIN
    is_kept = channel.is_explicit or space.length_of(channel)
    return (channel.last_ms, channel.last_seq) if is_kept else ID_MIN


def _id_before(given: MessageId, is_seq_auto: bool, top: Id) -> Id | None:
    """Returns the ID just before the client's chosen ID, or None if the chosen ID is not greater than `top`."""
    ms, seq = given
    if is_seq_auto:
        seq = top[1] + 1 if ms == top[0] else 0
    if (ms, seq) <= top or seq > SEQ_MAX:
        return None
    return (ms, seq - 1) if seq else (ms - 1, SEQ_MAX)

"""XADD with its options, as Redis 7.2 has them; IDMP and IDMPAUTO as Redis 8.6."""

from __future__ import annotations

from xxhash import xxh3_128_digest

from riverbus._native import append_capped
from riverbus.commands import Trim, XAdd, XAddCapped
from riverbus.core.state import replies
from riverbus.core.state.channels.history import visible_length
from riverbus.core.state.entries import LENGTH
from riverbus.core.state.keys.keyspace import Keyspace
from riverbus.core.state.streams.stream import COST_MAX, Found, create, find, next_id, put
from riverbus.core.state.streams.trimming import trim
from riverbus.messages import ID_MIN, SEQ_MAX, XADD, ErrorReply, MessageId, Reply


def xadd(space: Keyspace, noun: XAdd) -> Reply:
    if noun.id == ID_MIN and not noun.is_seq_auto:
        return replies.ID_ZERO
    found = find(space, noun.key)
    if isinstance(found, ErrorReply):
        return found
    if found is None and noun.no_mkstream:
        return None
    iid = noun.idempotent_id
    if noun.producer is not None and iid is None:
        iid = xxh3_128_digest(noun.body)
    if found is not None and noun.producer is not None and iid is not None:
        first = found.key.producers.find(noun.producer, iid, space.time_ms)
        if first is not None:
            space.touch(found.key)
            found.key.producers.duplicates += 1
            return first.to_bytes()
    if not space.admits(COST_MAX + len(noun.key) + 4 + len(noun.body)):
        return replies.OUT_OF_MEMORY
    id_ = _id_of(noun, *_bounds(space, noun.key, found), space.time_ms)
    if isinstance(id_, ErrorReply):
        return id_
    if found is None:
        created = create(space, noun.key)
        if isinstance(created, ErrorReply):
            return created
        found = created
    put(space, found, id_, XADD, 1, len(noun.body), LENGTH.pack(len(noun.body)) + noun.body)
    if noun.producer is not None and iid is not None:
        producers = found.key.producers
        before = producers.memory
        producers.add(noun.producer, iid, id_, space.time_ms, space.store.epoch)
        space.charge_stream(found.key, producers.memory - before)
    space.event("t", "xadd", noun.key)
    if noun.trim is not None and trim(space, found, noun.trim):
        space.event("t", "xtrim", noun.key)
    return id_.to_bytes()


def xadd_capped(space: Keyspace, noun: XAddCapped) -> Reply:
    """A native loop does for the usual entries what `xadd` does for any."""
    keys, bodies, nodes, maxlen, limit = noun
    count, ids = min(len(keys), len(bodies), len(nodes)), list[Reply]()
    while len(ids) < count:
        space.store.count_growth(*append_capped(space, noun, ids))
        if (at := len(ids)) < count:
            how = Trim(maxlen, None, True, limit, node_entries=nodes[at])
            ids.append(xadd(space, XAdd(keys[at], bodies[at], trim=how)))
    return ids


def _bounds(space: Keyspace, name: bytes, found: Found | None) -> tuple[MessageId, MessageId]:
    """The last id and the floor of the stream, or of the one that `create` would make."""
    if found is not None:
        return found.channel.last_id, found.key.floor
    store = space.store
    channel = store.get(name)
    last = store.last_id(name, space.time_ms)
    is_new = channel is None or not visible_length(channel, store.cut_ms(channel, space.time_ms))
    return ID_MIN if is_new else last, last


def _id_of(noun: XAdd, last: MessageId, floor: MessageId, time_ms: int) -> MessageId | ErrorReply:
    if last == (SEQ_MAX, SEQ_MAX):
        return replies.EXHAUSTED
    if noun.id is None:
        return next_id(last, floor, time_ms, 1) or replies.EXHAUSTED
    if not noun.is_seq_auto:
        return noun.id if noun.id > last else replies.ID_TOO_SMALL
    ms = noun.id.ms
    if ms > last.ms:
        return MessageId(ms, 0)
    if ms == last.ms and last.seq < SEQ_MAX:
        return MessageId(ms, last.seq + 1)
    return replies.ID_TOO_SMALL

"""Handles general commands on keys, and splits the commands that span several shards.

A write becomes an operation in the Raft log of its shard (sessions/writing.py), and the result of the operation is the
reply. A read waits for a read index and then queries the local replica.

A command whose keys are all in one shard is passed to that shard unchanged. Other commands are split by shard, and
their partial replies are merged. These commands are not atomic. For example, a DEL of keys in two shards is two
operations, and KEYS reads the shards one after another. A SCAN cursor encodes the shard that the scan has reached.
"""

from __future__ import annotations

from functools import partial
from typing import Any

from riverbus import commands, limits
from riverbus.commands import FACTS, keys_of
from riverbus.core.handlers.parts import (
    LOOKUP_US,
    SEEDED,
    bounded,
    by_shard,
    foreseen_refusal,
    is_across_shards,
    joined,
    new_seed,
    put_together,
    together,
)
from riverbus.core.handlers.reads import read_shards
from riverbus.core.local.state import keyspace_of, machine_of, machines_of, read_time_ms
from riverbus.core.loop.steps import Steps, whole
from riverbus.core.model.refusals import CLAIM_TOO_LARGE, CROSS_SHARD, REPLY_TOO_LARGE
from riverbus.core.ports.queries import LongRead
from riverbus.core.sessions.session import Session
from riverbus.core.sessions.writing import write_by_plan, write_to
from riverbus.core.state.scanning import all_keys, any_key, some_keys
from riverbus.core.state.streams.deliveries import measure
from riverbus.limits import READ_GROUP_BYTES_MAX, SCAN_KEYS_MAX, WRITE_ITEMS_MAX
from riverbus.messages import Reply

# --- of one shard -----------------------------------------------------------------------------------------------------


def write(session: Session, command: Any) -> Reply:
    """Carries out any command that changes keys of one shard."""
    if FACTS[type(command)].one_shard and is_across_shards(session.backend, command):
        return CROSS_SHARD
    return write_to(session, None, bounded(session.registry, command))


def xclaim(session: Session, command: commands.XClaim) -> Reply:
    """Handles XCLAIM, and refuses it if its entries are too large for a reply.

    It can't leave entries for a next call. Very many count by their average size.
    """
    channel = machine_of(session.registry, command.key).keyspace.store.log_of(command.key)
    count = len(command.ids)
    if count > 1 and not command.just_id and channel is not None and channel.length:
        session.registry.queue.spend(LOOKUP_US * min(count, WRITE_ITEMS_MAX))
        size = channel.retained_bytes // channel.length * min(count, channel.length)
        if count <= WRITE_ITEMS_MAX and channel.retained_bytes > READ_GROUP_BYTES_MAX:
            size = sum(measure(channel, list(dict.fromkeys(command.ids)))[0])
        if size > READ_GROUP_BYTES_MAX:
            return CLAIM_TOO_LARGE
    return write_to(session, None, command)


def read(session: Session, command: Any) -> Reply:
    """Carries out any command that asks about the keys it names. MGET and EXISTS may span several shards."""
    if FACTS[type(command)].one_shard and is_across_shards(session.backend, command):
        return CROSS_SHARD
    if type(command) in SEEDED:
        command = command._replace(seed=new_seed(session.registry))
    parts = by_shard(session, command)
    touches = type(command) is commands.Exists and command.command == "touch"
    return read_shards(session, sorted(parts), partial(read_parts, session, command, parts), touches=touches)


def read_parts(session: Session, command: Any, parts: dict[int, Any]) -> Reply:
    """Returns the reply to a read, or a task that makes it. `parts` has each shard's part of the command."""
    replies = [session.backend.query(shard, LongRead(part)) for shard, part in parts.items()]
    session.registry.queue.left -= len(keys_of(command)) - 1
    reply: Any = replies[0] if len(replies) == 1 else put_together(command, replies)
    if type(command) is commands.MGet and sum([len(value) for value in reply if value]) > session.pipeline.room_bytes:
        return REPLY_TOO_LARGE
    return reply


# --- of several -------------------------------------------------------------------------------------------------------


def mset(session: Session, command: commands.MSet) -> Reply:
    """Handles MSET and MSETNX. An MSET of several shards is refused whole if this node sees that one would refuse."""
    parts = by_shard(session, command)
    if len(parts) == 1:
        return write_to(session, *next(iter(parts.items())))
    if command.command == "msetnx":
        return CROSS_SHARD
    checked = [(shard, commands.Transaction((), (part,))) for shard, part in parts.items()]
    if (refusal := whole(foreseen_refusal(session, checked))) is not None:
        return refusal
    parts = {shard: transaction._replace(ignores_memory=True) for shard, transaction in checked}
    return write_by_plan(session, command, together(parts))


def delete(session: Session, command: commands.Del) -> Reply:
    """Handles DEL and UNLINK. A long one is logged as a transaction, which the replicas apply in steps."""
    parts = by_shard(session, command)
    if len(command.keys) <= limits.STEPPED_FROM_WORK:
        return write_by_plan(session, command, together(parts, joined))
    transactions: dict[int, Any] = {shard: commands.Transaction((), (part,)) for shard, part in parts.items()}
    return write_by_plan(session, command, together(transactions, _deleted_count))


def _deleted_count(results: list[Any]) -> Reply:
    return joined([count for [count] in results])


def flush_all(session: Session, command: commands.FlushAll) -> Reply:
    return write_by_plan(session, command, together(dict.fromkeys(session.backend.view.shards, command)))


def flush_database(session: Session, command: commands.FlushDatabase) -> Reply:
    flush = command._replace(is_whole=True)
    return write_by_plan(session, command, together(dict.fromkeys(session.backend.view.shards, flush)))


def keys(session: Session, command: commands.Keys) -> Reply:
    def steps() -> Steps:
        found: list[Reply] = []
        room = session.pipeline.room_bytes
        for shard in session.backend.view.shards:
            source = partial(keyspace_of, session.registry, shard)
            some, room = yield from all_keys(source, read_time_ms(session.registry, shard), command, room)
            if room < 0:
                return REPLY_TOO_LARGE
            found += some
        return found

    return read_shards(session, session.backend.view.shards, steps)


def db_size(session: Session, command: commands.DbSize) -> Reply:
    return read_shards(session, session.backend.view.shards, partial(count_keys, session, command))


def count_keys(session: Session, command: commands.DbSize) -> int:
    return sum(_sizes(session, command.database))


def _sizes(session: Session, database: int) -> list[int]:
    """Returns how many keys of the database each shard has."""
    return [machine.key_count_of(database) for machine in machines_of(session.registry)]


def random_key(session: Session, command: commands.RandomKey) -> Reply:
    """Handles RANDOMKEY. It picks a shard by its size, so each key is as likely as any other."""

    def produce() -> Steps:
        sizes = _sizes(session, command.database)
        total = sum(sizes)
        if not total:
            return None
        number, choice = divmod(new_seed(session.registry), total)
        for shard, size in enumerate(sizes):
            if choice < size:
                source = partial(keyspace_of, session.registry, shard)
                chosen = command._replace(choice=number)
                return (yield from any_key(source, read_time_ms(session.registry, shard), chosen))
            choice -= size
        return None

    return read_shards(session, session.backend.view.shards, produce)


def scan(session: Session, command: commands.Scan) -> Reply:
    shards = session.backend.view.shards
    return read_shards(session, shards[command.cursor % len(shards) :], partial(scan_page, session, command))


def scan_page(session: Session, command: commands.Scan) -> Steps:
    """Computes the reply to SCAN, which visits one shard after the other.

    The cursor is a shard's own cursor times the number of shards, plus the shard's number. 0 begins and ends.

    A call goes on into the next shards until it has examined as many keys as it may. So a few keys take one call, as
    on Redis.
    """
    registry = session.registry
    shards = len(session.backend.view.shards)
    inner, first = divmod(command.cursor, shards)
    room = min(command.limit, SCAN_KEYS_MAX)
    yield min(room, limits.SHORT_TASK_US)  # lets a batch hand a long scan over before any key is examined
    found: list[Reply] = []
    for shard in range(first, shards):
        source = partial(keyspace_of, registry, shard)
        part = commands.Scan(inner, command.pattern, room, command.type, command.database)
        next_inner, some = yield from some_keys(source, read_time_ms(registry, shard), part)
        found += some
        if next_inner:
            return [b"%d" % (next_inner * shards + shard), found]
        room = 0 if inner else room - machines_of(registry)[shard].key_count_of(command.database)
        if room <= 0:
            return [b"%d" % ((shard + 1) % shards), found]
        inner = 0
    return [b"0", found]

"""Handles general commands on keys, and splits the commands that span several shards.

A write becomes an operation in the Raft log of its shard (sessions/writing.py), and the result of the operation is the
reply. A read waits for a read index and then queries the local replica.

A command whose keys are all in one shard is passed to that shard unchanged. Other commands are split by shard, and
their partial replies are merged. These commands are not atomic. For example, a DEL of keys in two shards is two
operations, and KEYS reads the shards one after another. A SCAN cursor encodes the shard that the scan has reached.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from functools import partial
from itertools import repeat
from types import GeneratorType
from typing import Any, Self

from riverbus import commands, limits
from riverbus._native import NotYet
from riverbus.commands import FACTS, SCORED_PER_WRITE
from riverbus.core.handlers.parts import (
    LOOKUP_US,
    SEEDED,
    bounded,
    by_shard,
    foreseen_refusal,
    in_turn,
    is_across_shards,
    joined,
    new_seed,
    parts_of,
    put_together,
    together,
)
from riverbus.core.handlers.read_batches import Read
from riverbus.core.handlers.reads import read_shards
from riverbus.core.local.state import keyspace_of, machine_of, read_time_ms
from riverbus.core.loop.steps import Steps, whole
from riverbus.core.model.refusals import CLAIM_TOO_LARGE, CROSS_SHARD, REPLY_TOO_LARGE
from riverbus.core.ports.queries import KeyCount, LongRead
from riverbus.core.sessions.long_replies import CHUNK_BYTES
from riverbus.core.sessions.registry import Registry
from riverbus.core.sessions.session import Session
from riverbus.core.sessions.writing import write_by_plan, write_to
from riverbus.core.state.collections.sorted_sets import removal_work
from riverbus.core.state.execute import READS
from riverbus.core.state.scanning import all_keys, any_key, some_keys
from riverbus.core.state.streams.deliveries import claimed_ids_max, measure
from riverbus.core.state.streams.trimming import asked_ids_max
from riverbus.limits import BYTES_PER_US, COLLECTION_ELEMENTS_MAX, READ_GROUP_BYTES_MAX, SCAN_KEYS_MAX, WRITE_ITEMS_MAX
from riverbus.messages import BusError, ErrorReply, Reply

_TRIMMED_MAX = 1024 * WRITE_ITEMS_MAX  # without a bound, a trim might never end while others go on adding
_ASKED_IDS_MIN = limits.GROUPS_ASKED_MAX // limits.GROUPS_PER_STREAM_MAX  # a trim that takes fewer has ended
_PART_MEMBERS = WRITE_ITEMS_MAX * SCORED_PER_WRITE  # of a sorted set, removed by one operation


# --- of one shard -----------------------------------------------------------------------------------------------------


def write(session: Session, command: Any) -> Reply:
    """Carries out any command that changes keys of one shard."""
    if FACTS[type(command)].one_shard and is_across_shards(session.backend, command):
        return CROSS_SHARD
    return write_to(session, None, bounded(session.registry, command))


def write_entries(session: Session, command: Any) -> Reply:
    """Carries out a write that names entries by their ids."""
    if session.pipeline.execution is not None or len(command.ids) <= _ids_max(session, command):
        return write_to(session, None, command)
    return write_by_plan(session, command, in_turn(_parts_by_ids(session, command)), is_alone=True)


def _ids_max(session: Session, command: Any) -> int:
    """Returns how many of a command's first ids go into one operation."""
    if type(command) is commands.XClaim:
        return claimed_ids_max(machine_of(session.registry, command.key).store.log_of(command.key), command)
    if type(command) is commands.BusAck or getattr(command, "references", "keepref") != "keepref":
        return asked_ids_max(machine_of(session.registry, command.key).keyspace.find(command.key))
    return WRITE_ITEMS_MAX


def _parts_by_ids(session: Session, rest: Any) -> Iterator[tuple[int, Any]]:
    """Yields the command in parts with some of its ids, each with its shard.

    Each part is cut when the one before it is done.
    """
    while rest.ids:
        most = _ids_max(session, rest)
        yield session.backend.shard_of(rest.key), rest._replace(ids=rest.ids[:most])
        rest = rest._replace(ids=rest.ids[most:])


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
    return write_entries(session, command)


def xtrim(session: Session, command: commands.XTrim) -> Reply:
    """Handles XTRIM. An exact trim with DELREF or ACKED runs as a series of writes, each of a limited size."""
    part = bounded(session.registry, command)
    if command.trim.is_approximate or not part.trim.is_approximate:
        return write_to(session, None, part)
    shard = session.backend.shard_of(command.key)
    full_count = _ASKED_IDS_MIN if part.trim.references == "delref" else part.trim.limit
    parts = repeat((shard, part), _TRIMMED_MAX // full_count)
    return write_by_plan(session, command, in_turn(parts, until_below=full_count), is_alone=True)


def zremrange(session: Session, command: commands.ZRemRange) -> Reply:
    """Removes a range of a sorted set, in several operations if it is long.

    It is atomic if it would fit into a short transaction. A million members at once would stall every node.
    """
    key = machine_of(session.registry, command.key).keyspace.find(command.key)
    if session.pipeline.execution is not None or removal_work(key, command) < limits.SHORT_WORK_MAX:
        return write_to(session, None, command)
    shard = session.backend.shard_of(command.key)
    parts = ((shard, part) for part in _parts_by_rank(command))
    return write_by_plan(session, command, in_turn(parts, until_below=_PART_MEMBERS), is_alone=True)


def _parts_by_rank(command: commands.ZRemRange) -> Iterator[commands.ZRemRange]:
    """Yields the parts of a long removal, each limited to _PART_MEMBERS members.

    A rank that is counted across the range moves by what earlier parts have removed.
    """
    low, high = command.low, command.high
    for _ in range(COLLECTION_ELEMENTS_MAX // _PART_MEMBERS):
        yield command._replace(low=low, high=high, limit=_PART_MEMBERS)
        if isinstance(low.at, int) and low.at < 0:
            if low.at >= -_PART_MEMBERS:
                return
            low = low._replace(at=low.at + _PART_MEMBERS)
        if isinstance(high.at, int) and high.at >= 0:
            if high.at < _PART_MEMBERS:
                return
            high = high._replace(at=high.at - _PART_MEMBERS)


def read(session: Session, command: Any) -> Reply:
    """Carries out any command that asks about the one key it names."""
    backend, key = session.backend, command.key
    shard = backend.shard_of(key)
    if type(command) in SEEDED:
        command = command._replace(seed=new_seed(session.registry))
    return read_shards(session, (shard,), partial(backend.query, shard, LongRead(command)))


class KeyRead(Read):
    """A read of one key, which is answered in a batch with those of other connections."""

    __slots__ = ()

    @classmethod
    def answer_all(cls, registry: Registry, shards: Sequence[int], reads: list[Self], error: BusError | None) -> None:
        """Answers the reads of one shard from its replica. Long, slow and failed ones go to their pipelines."""
        [shard] = shards
        backend = registry.backend
        queue = registry.queue
        volume = registry.reads.volume
        space = keyspace_of(registry, shard)
        now_ms = backend.time_ms(shard)
        now = backend.time()
        is_for_slowlog = 0 <= registry.settings.slow_usec <= (now - reads[0].began) * 1e6
        is_usual = error is None and not is_for_slowlog
        counters = registry.counters
        latencies = counters.latencies
        for read in reads:
            command = read.command
            size = 0  # of the reply, once it is written
            hits_before = counters.keyspace_hits
            if is_usual and queue.left > 0:
                volume.may_block = False
                try:
                    reply = READS[type(command)](space, command, now_ms)
                    if type(reply) is not GeneratorType and type(reply) is not ErrorReply:
                        size = read.answer(reply, CHUNK_BYTES, now, latencies)
                except (NotYet, OSError):
                    pass  # the pipeline asks again
                finally:
                    volume.may_block = True
                queue.left -= size // BYTES_PER_US
            if not size and not read.session.is_closed:
                counters.keyspace_hits = hits_before  # it is read again
                produce = partial(backend.query, shard, LongRead(command))
                read.session.pipeline.answer_with(read.session.pipeline.adopt(read), produce, error)


# --- of several -------------------------------------------------------------------------------------------------------


def read_together(session: Session, command: commands.Combine | commands.CombineCount | commands.PfCount) -> Reply:
    """Carries out a read whose keys must be of one shard."""
    if is_across_shards(session.backend, command):
        return CROSS_SHARD
    shard = session.backend.shard_of(command.keys[0])
    return read_shards(session, (shard,), partial(session.backend.query, shard, LongRead(command)))


def mget(session: Session, command: commands.MGet) -> Reply:
    backend, parts = session.backend, by_shard(session, command)

    def produce() -> Reply:
        replies = [backend.query(shard, part) for shard, part in parts.items()]
        values = put_together(command, replies)
        assert isinstance(values, list)
        is_too_large = sum(len(value) for value in values if value is not None) > session.pipeline.room_bytes
        return REPLY_TOO_LARGE if is_too_large else values

    return read_shards(session, sorted(parts), produce)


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
    parts = by_shard(session, command)
    if len(command.keys) > WRITE_ITEMS_MAX and session.pipeline.execution is None:
        some = [(shard, each) for shard, part in parts.items() for each in parts_of(part, "keys")]
        return write_by_plan(session, command, in_turn(some), is_alone=True)
    return write_by_plan(session, command, together(parts, joined))


def exists(session: Session, command: commands.Exists) -> Reply:
    parts = by_shard(session, command)

    def produce() -> Reply:
        session.registry.queue.spend(len(command.keys))
        return joined([session.backend.query(shard, part) for shard, part in parts.items()])

    return read_shards(session, sorted(parts), produce, touches=command.command == "touch")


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
    return read_shards(session, session.backend.view.shards, lambda: sum(_sizes(session, command.database)))


def _sizes(session: Session, database: int) -> list[int]:
    """Returns how many keys of the database each shard has."""
    return [session.backend.query(shard, KeyCount(database)) for shard in session.backend.view.shards]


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
    """Handles SCAN, one shard after the other.

    The cursor is a shard's own cursor times the number of shards, plus the shard's number. 0 begins and ends.

    A call goes on into the next shards until it has examined as many keys as it may. So a few keys take one call, as
    on Redis.
    """
    shards = len(session.backend.view.shards)
    first_inner, first = divmod(command.cursor, shards)
    limit = min(command.limit, SCAN_KEYS_MAX)

    def page() -> Steps:
        found: list[Reply] = []
        inner, room = first_inner, limit
        for shard in range(first, shards):
            size = session.backend.query(shard, KeyCount(command.database))
            source = partial(keyspace_of, session.registry, shard)
            part = command._replace(cursor=inner, limit=room)
            next_inner, some = yield from some_keys(source, read_time_ms(session.registry, shard), part)
            found += some
            if next_inner:
                return [b"%d" % (next_inner * shards + shard), found]
            room = 0 if inner else room - size
            if room <= 0:
                return [b"%d" % ((shard + 1) % shards), found]
            inner = 0
        return [b"0", found]

    return read_shards(session, range(first, shards), page)

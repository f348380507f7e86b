"""Commands on keys of any type, such as DEL, RENAME and EXPIRE, and on strings. They answer as Redis 7.2 does.

Writes happen at the time of their entry, `space.time_ms`. Reads are given the time of the client that asks.
"""

from __future__ import annotations

from msgspec.structs import replace

from riverbus.commands import (
    DbSize,
    Del,
    Exists,
    Expire,
    FlushAll,
    FlushDatabase,
    GetDel,
    GetEx,
    GetRange,
    GetString,
    Move,
    Object,
    Persist,
    Rename,
    SetString,
    StrLen,
    Ttl,
    Type,
    split_name,
    stored_name,
    touched_by,
)
from riverbus.commands.bounds import I64_MAX
from riverbus.core.model.levels import AT_HOME, LAZY_FLUSHDB
from riverbus.core.model.slots import PARTITIONS
from riverbus.core.ports.results import CREATED
from riverbus.core.state import replies
from riverbus.core.state.keys import flushing
from riverbus.core.state.keys.estimate import GROWTH, WORK, Estimate
from riverbus.core.state.keys.key import KEY_COST, NO_EXPIRY, CollectionKey, Key, StreamKey, StringKey
from riverbus.core.state.keys.keyspace import Keyspace
from riverbus.core.state.keys.lifetime import empty_like, make_implicit, move
from riverbus.core.state.keys.numbers import parse_integer
from riverbus.limits import DATABASES, WRITE_ITEMS_MAX
from riverbus.messages import OK, Reply, Status

_EMBEDDED_BYTES_MAX = 44  # up to this size OBJECT ENCODING says embstr: Redis keeps the string in its object


# --- reads ------------------------------------------------------------------------------------------------------------


def exists(space: Keyspace, command: Exists, now_ms: int) -> Reply:
    return sum(space.see(name, now_ms) is not None for name in command.keys)


def type_(space: Keyspace, command: Type, now_ms: int) -> Reply:
    key = space.see(command.key, now_ms)
    return Status("none" if key is None else key.type_name)


def dbsize(space: Keyspace, command: DbSize, now_ms: int) -> Reply:
    return space.sizes(command.database)[0]


def object_(space: Keyspace, command: Object, now_ms: int) -> Reply:
    key = space.see(command.key, now_ms)
    if key is None:
        return None
    if command.subcommand == "refcount":
        return 1
    if command.subcommand == "idletime":
        return 0  # reads are not replicated, so the time of the last read is not known
    if command.subcommand == "freq":
        return replies.NO_FREQUENCY
    if isinstance(key, StreamKey):
        return b"stream"
    if isinstance(key, CollectionKey):
        return key.items.encoding.encode()
    return b"int" if integer_of(key) is not None else b"embstr" if key.size <= _EMBEDDED_BYTES_MAX else b"raw"


def integer_of(key: StringKey) -> int | None:
    return None if key.appended else parse_integer(key.first)


def ttl(space: Keyspace, command: Ttl, now_ms: int) -> Reply:
    key = space.see(command.key, now_ms)
    if key is None:
        return -2
    if key.expire_ms == NO_EXPIRY:
        return -1
    left_ms = key.expire_ms if command.is_absolute else max(0, key.expire_ms - now_ms)
    return (left_ms + 500) // 1000 if command.in_seconds else left_ms


def get(space: Keyspace, command: GetString, now_ms: int) -> Reply:
    key = space.see(command.key, now_ms)
    if key is None:
        return None
    return key.value if isinstance(key, StringKey) else replies.WRONG_TYPE


def strlen(space: Keyspace, command: StrLen, now_ms: int) -> Reply:
    key = space.see(command.key, now_ms)
    if key is None:
        return 0
    return key.size if isinstance(key, StringKey) else replies.WRONG_TYPE


def getrange(space: Keyspace, command: GetRange, now_ms: int) -> Reply:
    key = space.see(command.key, now_ms)
    if key is None:
        return b""
    if not isinstance(key, StringKey):
        return replies.WRONG_TYPE
    start, end = (max(0, at + key.size) if at < 0 else at for at in (command.start, command.end))
    return key.part(start, end + 1)


# --- keys of any type -------------------------------------------------------------------------------------------------


def _delete(space: Keyspace, key: Key) -> None:
    space.remove(key)
    space.event("g", "del", key.name)


def del_(space: Keyspace, command: Del) -> Reply:
    space.work += len(command.keys)
    count = 0
    for name in command.keys:
        key = space.take(name)
        if key is not None:
            _delete(space, key)
            count += 1
    return count


def flushall(space: Keyspace, command: FlushAll) -> Reply:
    space.flush()
    if command.command == "flushall" and space.level >= AT_HOME:
        space.store.forget_messages()
    return OK


def flush_database(space: Keyspace, command: FlushDatabase) -> Reply:
    """If the shard has keys of this database alone, all go at once."""
    size, cursor = space.sizes(command.database)[0], 0
    if size and size == space.count:
        space.flush()
    elif size and command.is_whole and space.level >= LAZY_FLUSHDB and not space.is_small:
        flushing.flush_lazily(space, command.database)
    elif size:
        cursor = _remove_keys(space, command)
    return OK if command.is_whole else cursor


def _remove_keys(space: Keyspace, command: FlushDatabase) -> int:
    """Goes through whole partitions, as SCAN does. Returns the next cursor."""
    number, examined = command.cursor, 0
    while number < PARTITIONS and (command.is_whole or examined < WRITE_ITEMS_MAX):
        partition = space.partition(number)
        examined += 1 + len(partition)
        for name in sorted(key.name for key in space.of(command.database, partition)):
            if (key := space.find(name)) is not None:
                space.remove(key)
                space.changes.append(("g", "del", name))
        number += 1
    return number if number < PARTITIONS else 0


def rename(space: Keyspace, command: Rename) -> Reply:
    key = space.take(command.key)
    if key is None:
        return replies.NO_SUCH_KEY
    there = space.take(command.new_key)
    if command.nx and there is not None:
        return 0
    if command.key != command.new_key:
        if there is not None:
            space.remove(there)
        _rename(space, key, command.new_key)
        space.event("g", "rename_from", command.key)
        space.event("g", "rename_to", command.new_key)
    return 1 if command.nx else OK


def to_database(space: Keyspace, command: Move) -> Reply:
    """MOVE"""
    number, name = split_name(command.key)
    if command.to == number or command.to >= DATABASES:
        return replies.SAME_OBJECT
    new_name = stored_name(name, command.to)
    key = space.take(command.key)
    if key is None or space.take(new_name) is not None:
        return 0
    _rename(space, key, new_name)
    space.event("g", "move_from", command.key)
    space.event("g", "move_to", new_name)
    return 1


@GROWTH.register
def _rename_growth(estimate: Estimate, command: Rename | Move) -> None:
    """If the new key may stay as it is, the larger of the two counts."""
    old, new = map(estimate.expect, touched_by(command))
    new.coming.merge(old.coming)
    replaces = not new.size or (isinstance(command, Rename) and not command.nx)
    if old.size > new.size or (replaces and (old.size or old.groups)):
        new.coming.source = old.name


def _rename(space: Keyspace, key: Key, new_name: bytes) -> None:
    """The new name has no key. If a stream takes over a channel, its messages go, and its ids are not reused."""
    space.event("n", "new", new_name)
    if isinstance(key, StringKey):
        space.leave(key)
        space.adopt(
            StringKey(new_name, space.store.epoch, space.index, key.first, key.expire_ms, appended=key.appended)
        )
        return
    if isinstance(key, CollectionKey):
        space.leave(key)
        space.adopt(type(key)(new_name, space.store.epoch, space.index, key.items, key.charged, key.expire_ms))
        space.changes.append(("", CREATED, new_name))
        return
    store = space.store
    source = store.get(key.log_name)
    log_name = store.log_name(new_name)
    assert source is not None
    space.leave(key)
    target = empty_like(store, log_name, source, space.time_ms)
    floor = max(key.floor, target.last_id)
    memory = key.memory - len(key.name) + len(new_name)
    renamed = replace(key, name=new_name, version=space.index, memory=memory, floor=floor, log_name=log_name)
    store.set_explicit(target, True)
    target.stream = renamed
    move(store, source, target)
    make_implicit(store, source, space.time_ms)
    space.adopt(renamed)
    space.changes.append(("g", "rename_to", new_name))


def _absolute(space: Keyspace, ms: int, is_absolute: bool) -> int | None:
    """The time of expiry; None if it exceeds 64 bits."""
    at_ms = ms if is_absolute else space.time_ms + ms
    return at_ms if at_ms <= I64_MAX else None


def expire(space: Keyspace, command: Expire) -> Reply:
    at_ms = _absolute(space, command.ms, command.is_absolute)
    if at_ms is None:
        return replies.invalid_expire(command.command)
    key = space.take(command.key)
    if key is None or (command.condition and not _may_expire(key, at_ms, command.condition)):
        return 0
    _expire_at(space, key, at_ms)
    return 1


def _may_expire(key: Key, at_ms: int, condition: str) -> bool:
    has_expiry = key.expire_ms != NO_EXPIRY
    if condition == "nx":
        return not has_expiry
    if condition.startswith("xx") and not has_expiry:
        return False
    if condition.endswith("gt"):
        return has_expiry and at_ms > key.expire_ms
    if condition.endswith("lt"):
        return not has_expiry or at_ms < key.expire_ms
    return True


def _expire_at(space: Keyspace, key: Key, at_ms: int) -> None:
    if at_ms <= space.time_ms:
        _delete(space, key)
    else:
        space.changed(key)
        space.set_expiry(key, at_ms)
        if space.wants_events:
            space.event("g", "expire", key.name)


def persist(space: Keyspace, command: Persist) -> Reply:
    key = space.take(command.key)
    if key is None or key.expire_ms == NO_EXPIRY:
        return 0
    space.changed(key)
    space.set_expiry(key, NO_EXPIRY)
    space.event("g", "persist", key.name)
    return 1


# --- strings ----------------------------------------------------------------------------------------------------------


def set_(space: Keyspace, command: SetString) -> Reply:
    name, value, ms, is_absolute, keep_ttl, nx, xx, wants_old, verb = command
    expire_ms = NO_EXPIRY
    if ms is not None:
        expire_ms = ms if is_absolute else space.time_ms + ms
        if ms <= 0 or expire_ms > I64_MAX:
            return replies.invalid_expire(verb)
    key, old = space.take(name), None
    if wants_old and key is not None:
        if not isinstance(key, StringKey):
            return replies.WRONG_TYPE
        old = key.value
    if xx if key is None else nx:
        return 0 if verb == "setnx" else old
    if not space.admits(KEY_COST + len(name) + len(value), key, value):
        return replies.OUT_OF_MEMORY
    if keep_ttl and key is not None:
        expire_ms = key.expire_ms
    if type(key) is StringKey:
        space.replace_value(key, value)
    elif key is None:
        key = space.new_string(name, value)
    else:
        space.remove(key)
        space.adopt(key := StringKey(name, space.store.epoch, space.index, value))
    if expire_ms != key.expire_ms:
        space.set_expiry(key, expire_ms)
    if space.wants_events:
        space.event("$", "set", name)
        if ms is not None:
            space.event("g", "expire", name)
    return 1 if verb == "setnx" else old if wants_old else OK


def getdel(space: Keyspace, command: GetDel) -> Reply:
    key = space.take(command.key)
    if key is None:
        return None
    if not isinstance(key, StringKey):
        return replies.WRONG_TYPE
    _delete(space, key)
    return key.value


def getex(space: Keyspace, command: GetEx) -> Reply:
    at_ms = None
    if command.expire_ms is not None:
        at_ms = _absolute(space, command.expire_ms, command.is_absolute)
        if at_ms is None or command.expire_ms <= 0:
            return replies.invalid_expire("getex")
    key = space.take(command.key)
    if key is None:
        return None
    if not isinstance(key, StringKey):
        return replies.WRONG_TYPE
    if at_ms is not None:
        _expire_at(space, key, at_ms)
    elif command.persist:
        persist(space, Persist(command.key))
    return key.value


@WORK.register
def _old_value_work(estimate: Estimate, command: GetDel | GetEx | SetString) -> int:
    if isinstance(command, SetString) and not command.get:
        return 0
    key = estimate.expect(command.key)
    is_stream = key.channel is not None and key.channel.is_explicit
    return (key.coming.size + (0 if is_stream or key.elements else key.size)) // estimate.unit_bytes

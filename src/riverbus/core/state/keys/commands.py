"""Implements the string commands and the generic key commands, such as DEL, RENAME and EXPIRE, as in Redis 7.2.

Expiry depends on the current time, which has three sources:

- A write uses the timestamp of its log entry, `space.entry.time_ms`.
- A read uses the time of the client's request, `now_ms`.
- A script on the slow path runs before its writes are logged. Its expiry times count from when the script ran, which is
  `space.entry.lag_ms` before the entry's timestamp.
"""

from __future__ import annotations

import re
from decimal import Context, Decimal
from itertools import accumulate, repeat

from msgspec.structs import replace

from riverbus import commands
from riverbus.commands import argument_work, split_name, stored_name
from riverbus.commands.bounds import I64_MAX, I64_MIN
from riverbus.core.model.levels import DATABASES_AND_SCRIPTS, HTTP_STREAMS, LAZY_FLUSHDB
from riverbus.core.model.sizes import value_bytes_max
from riverbus.core.model.slots import PARTITIONS
from riverbus.core.ports.results import CREATED
from riverbus.core.state import replies
from riverbus.core.state.keys import flushing, mixed_logs, stream_generations
from riverbus.core.state.keys.base import BaseKeyspace
from riverbus.core.state.keys.key import KEY_COST, NO_EXPIRY, CollectionKey, HttpState, Key, StreamKey, StringKey
from riverbus.core.state.keys.lifetime import empty_like, make_implicit, move
from riverbus.limits import DATABASES, WRITE_ITEMS_MAX
from riverbus.messages import OK, Reply, Status

_EMBEDDED_BYTES_MAX = 44  # up to this size OBJECT ENCODING says embstr: Redis keeps the string in its object
FLOAT_BYTES_MAX = 512
_INTEGER = re.compile(rb"0|-?[1-9][0-9]{0,18}")
_FLOAT = re.compile(rb"[+-]?(\d+\.?\d*|\.\d+)([eE][+-]?\d{1,4})?")
_FLOATS = Context(prec=40)  # more than Redis' 80 bits, and the same on every machine
_FLOAT_MAX = Decimal("1e308")


# --- reads ------------------------------------------------------------------------------------------------------------


def exists(space: BaseKeyspace, command: commands.Exists, now_ms: int) -> Reply:
    look_up = space.use if command.command == "touch" else space.inspect
    return sum([look_up(name, now_ms) is not None for name in command.keys])


def type_(space: BaseKeyspace, command: commands.Type, now_ms: int) -> Reply:
    key = space.inspect(command.key, now_ms)
    return Status("none" if key is None else key.type_name)


def dbsize(space: BaseKeyspace, command: commands.DbSize, now_ms: int) -> Reply:
    return space.sizes(command.database)[0]


def object_(space: BaseKeyspace, command: commands.Object, now_ms: int) -> Reply:
    key = space.inspect(command.key, now_ms)
    if key is None:
        return None
    if command.subcommand == "refcount":
        return 1
    if command.subcommand == "idletime":
        return idle_seconds(space, key, now_ms)
    if command.subcommand == "freq":
        return replies.NO_FREQUENCY
    if isinstance(key, StreamKey):
        return b"stream"
    if isinstance(key, CollectionKey):
        return key.items.encoding.encode()
    if key.size > _EMBEDDED_BYTES_MAX:
        return b"raw"
    return b"embstr" if parse_integer(key.value) is None else b"int"


def idle_seconds(space: BaseKeyspace, key: Key, now_ms: int) -> int:
    """Returns for how long a key has not been used. The crate appends to a stream without touching its key."""
    idle_s = int(space.uses.idle_s(key))
    channel = space.store.get(key.log_name) if isinstance(key, StreamKey) else None
    if channel is None or channel.last_ms > now_ms:
        return idle_s
    return min(idle_s, (now_ms - channel.last_ms) // 1000)


def memory_usage(space: BaseKeyspace, command: commands.MemoryUsage, now_ms: int) -> int | None:
    key = space.see(command.key, now_ms)
    if key is None:
        return None
    channel = space.store.get(key.log_name) if isinstance(key, StreamKey) else None
    return key.memory + (channel.memory() + channel.stored() if channel is not None else 0)


def ttl(space: BaseKeyspace, command: commands.Ttl, now_ms: int) -> Reply:
    key = space.inspect(command.key, now_ms)
    if key is None:
        return -2
    if key.expire_ms == NO_EXPIRY:
        return -1
    left_ms = max(0, key.expire_ms - (space.store.clock.ahead_ms if command.is_absolute else now_ms))
    return (left_ms + 500) // 1000 if command.in_seconds else left_ms


def get(space: BaseKeyspace, command: commands.GetString, now_ms: int) -> Reply:
    key = space.use(command.key, now_ms)
    if type(key) is not StringKey:
        return None if key is None else replies.WRONG_TYPE
    return key.value if key.appended else key.first


def strlen(space: BaseKeyspace, command: commands.StrLen, now_ms: int) -> Reply:
    key = space.use(command.key, now_ms)
    if key is None:
        return 0
    return key.size if isinstance(key, StringKey) else replies.WRONG_TYPE


def getrange(space: BaseKeyspace, command: commands.GetRange, now_ms: int) -> Reply:
    key = space.use(command.key, now_ms)
    if not isinstance(key, StringKey):
        return b"" if key is None else replies.WRONG_TYPE
    start, end = (max(0, at + key.size) if at < 0 else at for at in (command.start, command.end))
    return key.part(start, end + 1)


# --- keys of any type -------------------------------------------------------------------------------------------------


def _delete(space: BaseKeyspace, key: Key) -> None:
    space.remove(key)
    if space.entry.wants_events:
        space.event("g", "del", key.name)


def delete_if_there(space: BaseKeyspace, name: bytes) -> None:
    """Deletes the key of a name, if it has one."""
    if (key := space.take(name)) is not None:
        _delete(space, key)


def del_(space: BaseKeyspace, command: commands.Del) -> Reply:
    space.work += len(command.keys)
    count = 0
    for name in command.keys:
        key = space.take(name)
        if key is not None:
            _delete(space, key)
            count += 1
    return count


def flushall(space: BaseKeyspace, command: commands.FlushAll) -> Reply:
    space.work += argument_work((command,))
    space.flush()
    if command.command == "flushall" and space.level >= DATABASES_AND_SCRIPTS:
        space.store.forget_messages()
    return OK


def flush_database(space: BaseKeyspace, command: commands.FlushDatabase) -> Reply:
    """Carries out FLUSHDB, or one part of it. If the shard has keys of this database alone, all go at once."""
    space.work += argument_work((command,))
    size = space.sizes(command.database)[0]
    cursor = 0
    if size and size == space.count:
        space.flush()
    elif size and command.is_whole and space.level >= LAZY_FLUSHDB and not space.is_small:
        flushing.flush_lazily(space, command.database)
    elif size:
        cursor = _remove_keys(space, command)
    return OK if command.is_whole else cursor


def _remove_keys(space: BaseKeyspace, command: commands.FlushDatabase) -> int:
    """Deletes a database's keys from the cursor on, by whole partitions. Returns the next cursor."""
    number, examined = command.cursor, 0
    while number < PARTITIONS and (command.is_whole or examined < WRITE_ITEMS_MAX):
        partition = space.partition(number)
        examined += 1 + len(partition)
        for name in sorted(key.name for key in space.of(command.database, partition)):
            if (key := space.find(name)) is not None:
                space.remove(key)
                space.entry.changes.append(("g", "del", name))
        number += 1
    return number if number < PARTITIONS else 0


def rename(space: BaseKeyspace, command: commands.Rename) -> Reply:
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


def to_database(space: BaseKeyspace, command: commands.Move) -> Reply:
    """Carries out MOVE, which gives a key to another database."""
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


def copy(space: BaseKeyspace, command: commands.CopyKey) -> Reply:
    """Carries out COPY. That takes one step, because the keys share their contents until one is changed."""
    name, new_name = commands.touched_by(command)
    if name == new_name:
        return replies.SAME_OBJECT
    key = space.take(name)
    there = space.take(new_name)
    if key is None or (there is not None and not command.replaces):
        return 0
    if isinstance(key, StreamKey):
        return replies.STREAM_NOT_COPIED
    twin = replace(key.frozen(), name=new_name, epoch=space.store.epoch, version=space.entry.index, queued_ms=NO_EXPIRY)
    growth = twin.memory - (0 if there is None or isinstance(there, StreamKey) else there.memory)
    if growth > 0 and not space.admits(new_name, growth):
        return space.store.refusal
    if there is not None:
        space.remove(there)
    space.event("n", "new", new_name)
    space.adopt(twin)
    if isinstance(twin, CollectionKey):
        space.entry.changes.append(("", CREATED, new_name))
    space.event("g", "copy_to", new_name)
    return 1


def _rename(space: BaseKeyspace, key: Key, new_name: bytes) -> None:
    """Moves a key to a name that has none.

    If a stream takes over a channel, its messages go, and its ids are not reused.
    """
    space.event("n", "new", new_name)
    if not isinstance(key, StreamKey):
        space.leave(key)
        space.adopt(replace(key, name=new_name, epoch=space.store.epoch, version=space.entry.index))
        if isinstance(key, CollectionKey):
            space.entry.changes.append(("", CREATED, new_name))
        return
    store = space.store
    source = store.get(key.log_name)
    log_name = store.log_name(new_name)
    assert source is not None
    space.leave(key)
    target = empty_like(store, log_name, source, space.entry.time_ms)
    former = target.last_id
    floor = max(key.floor, former)
    memory = key.memory - len(key.name) + len(new_name)
    renamed = replace(key, name=new_name, version=space.entry.index, memory=memory, floor=floor)
    mixed_logs.on_moving(store, renamed, log_name)
    renamed.log_name = log_name
    renamed.created = space.entry.index if store.level >= HTTP_STREAMS else 0
    store.set_explicit(target, True)
    store.set_key(target, renamed)
    move(store, source, target)
    make_implicit(store, source, space.entry.time_ms)
    space.adopt(renamed)
    stream_generations.on_renamed(space, renamed, target, former)
    space.entry.changes.append(("g", "rename_to", new_name))


def expire(space: BaseKeyspace, command: commands.Expire) -> Reply:
    name, ms, is_absolute, condition, verb = command
    now_ms = space.entry.time_ms - space.entry.lag_ms
    at_ms = ms if is_absolute else now_ms + ms
    if at_ms > I64_MAX:
        return replies.invalid_expire(verb)
    if is_absolute:
        at_ms += space.store.clock.ahead_ms
    key = space.take(name)
    if key is None or (condition and not _may_expire(key, at_ms, condition)):
        return 0
    if at_ms <= now_ms:
        _delete(space, key)
        return 1
    space.set_deadline(key, at_ms, is_absolute)
    if type(key) is StreamKey:
        if key.http is not None:
            _end_sliding(space, key, key.http)
        space.expiry_event("expire", key)
    elif space.entry.wants_events:
        space.event("g", "expire", name)
    return 1


def _end_sliding(space: BaseKeyspace, key: StreamKey, state: HttpState) -> None:
    """Removes a stream's sliding TTL, which EXPIRE and PERSIST replace."""
    if state.ttl_s is not None:
        space.set_http(key, replace(state, ttl_s=None, is_default_ttl=False))


def _may_expire(key: Key, at_ms: int, condition: str) -> bool:
    """True if the condition of EXPIRE (NX, XX, GT or LT) allows the new time."""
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


def persist(space: BaseKeyspace, command: commands.Persist) -> Reply:
    key = space.take(command.key)
    if key is None or key.expire_ms == NO_EXPIRY:
        return 0
    space.set_expiry(key, NO_EXPIRY)
    if type(key) is StreamKey:
        if key.http is not None:
            _end_sliding(space, key, key.http)
        space.expiry_event("persist", key)
    else:
        space.event("g", "persist", key.name)
    return 1


# --- strings ----------------------------------------------------------------------------------------------------------


def set_(space: BaseKeyspace, command: commands.SetString) -> Reply:
    name, value, ms, is_absolute, keep_ttl, nx, xx, wants_old, verb = command
    expire_ms = NO_EXPIRY
    if ms is not None:
        expire_ms = ms if is_absolute else space.entry.time_ms - space.entry.lag_ms + ms
        if ms <= 0 or expire_ms > I64_MAX:
            return replies.invalid_expire(verb)
        if is_absolute:
            expire_ms += space.store.clock.ahead_ms
    key = space.take(name)
    old = None
    if wants_old and space.counts_reads:
        space.uses.count(name, key)
    if wants_old and key is not None:
        if not isinstance(key, StringKey):
            return replies.WRONG_TYPE
        old = key.value
    fails_condition = xx if key is None else nx
    if fails_condition:
        return 0 if verb == "setnx" else old
    if keep_ttl and key is not None:
        expire_ms, is_absolute = key.expire_ms, key.is_dated
    if (key := space.put_string(name, key, value, "set", KEY_COST + len(name) + len(value))) is None:
        return space.store.refusal
    if expire_ms != key.expire_ms or is_absolute != key.is_dated:
        space.set_deadline(key, expire_ms, is_absolute)
    if space.entry.wants_events and ms is not None:
        space.event("g", "expire", name)
    return 1 if verb == "setnx" else old if wants_old else OK


def getdel(space: BaseKeyspace, command: commands.GetDel) -> Reply:
    key = space.take(command.key)
    if space.counts_reads:
        space.uses.count(command.key, key)
    if not isinstance(key, StringKey):
        return None if key is None else replies.WRONG_TYPE
    _delete(space, key)
    return key.value


def getex(space: BaseKeyspace, command: commands.GetEx) -> Reply:
    ms = command.expire_ms
    from_ms = 0 if command.is_absolute else space.entry.time_ms - space.entry.lag_ms
    if ms is not None and (ms <= 0 or from_ms + ms > I64_MAX):
        return replies.invalid_expire("getex")
    key = space.take(command.key)
    if space.counts_reads:
        space.uses.count(command.key, key)
    if not isinstance(key, StringKey):
        return None if key is None else replies.WRONG_TYPE
    if ms is not None:
        expire(space, commands.Expire(command.key, ms, command.is_absolute))
    elif command.persist:
        persist(space, commands.Persist(command.key))
    return key.value


# --- several strings at once, and strings as numbers and as texts that grow -------------------------------------------


def mget(space: BaseKeyspace, command: commands.MGet, now_ms: int) -> Reply:
    keys = [space.use(name, now_ms) for name in command.keys]
    values: list[Reply] = [key.value if isinstance(key, StringKey) else None for key in keys]
    return commands.Pairs(tuple(zip(command.keys, values, strict=True))) if command.is_part else values


def mset(space: BaseKeyspace, command: commands.MSet) -> Reply:
    if command.command == "msetnx" and any(space.take(name) is not None for name in command.keys):
        return 0
    memory = sum(map(len, (*command.keys, *command.values))) + KEY_COST * len(command.keys)
    if memory > space.store.room or space.store.accounts.has_caps:
        replaced = map(space.see, command.keys, repeat(space.entry.time_ms - space.entry.lag_ms))
        adds_nothing = all(map(space.fits_in_place, replaced, command.values))
        if not (adds_nothing and len(set(command.keys)) == len(command.keys)) and not _admits_all(space, command):
            return space.store.refusal
    space.work += len(command.keys)
    for name, value in zip(command.keys, command.values, strict=False):
        set_(space, commands.SetString(name, value))
    return 1 if command.command == "msetnx" else OK


def _admits_all(space: BaseKeyspace, command: commands.MSet) -> bool:
    """True if each tenant may take the memory of its own keys and of the earlier tenants' keys."""
    by_tenant: dict[int, tuple[bytes, int]] = {}
    for name, value in zip(command.keys, command.values, strict=False):
        first, size = by_tenant.get(tenant := space.store.accounts.number_of(name), (name, 0))
        by_tenant[tenant] = first, size + KEY_COST + len(name) + len(value)
    names, sizes = zip(*by_tenant.values(), strict=True)
    return all(map(space.admits, names, accumulate(sizes)))


def increase(space: BaseKeyspace, command: commands.Increase) -> Reply:
    key = space.take(command.key)
    if key is not None and type(key) is not StringKey:
        return replies.WRONG_TYPE
    value: int | None = 0
    if key is not None:
        value = None if key.appended else parse_integer(key.first)  # a string in pieces is too long for a number
    if value is None:
        return replies.NOT_AN_INTEGER
    value += command.by
    if not I64_MIN <= value <= I64_MAX:
        return replies.OVERFLOW
    return value if space.put_string(command.key, key, b"%d" % value, "incrby") else space.store.refusal


def increase_float(space: BaseKeyspace, command: commands.IncreaseFloat) -> Reply:
    key = space.take(command.key)
    if key is not None and not isinstance(key, StringKey):
        return replies.WRONG_TYPE
    terms = (b"0" if key is None else key.part(0, FLOAT_BYTES_MAX + 1), command.by)
    if not all(map(is_float, terms)) or (value := float_sum(*terms)) is None:
        return replies.NOT_A_FLOAT
    return value if space.put_string(command.key, key, value, "incrbyfloat") else space.store.refusal


def is_too_long(space: BaseKeyspace, size: int) -> bool:
    """True if a string may not grow to this size."""
    return size > value_bytes_max(space.level)


def append(space: BaseKeyspace, command: commands.Append) -> Reply:
    key = space.take(command.key)
    if key is not None and not isinstance(key, StringKey):
        return replies.WRONG_TYPE
    size = len(command.value) + (0 if key is None else key.size)
    if is_too_long(space, size):
        return replies.TOO_LONG
    if key is None:
        return size if space.put_string(command.key, None, command.value, "append") else space.store.refusal
    if not space.admits(command.key, len(command.value)):
        return space.store.refusal
    space.changed(key)
    space.store.charge_keys(command.key, len(command.value))
    key.append(command.value)
    space.event("$", "append", command.key)
    return size


# --- numbers that are stored as text, in strings and in the fields of hashes ------------------------------------------


def parse_integer(text: bytes) -> int | None:
    """Parses a signed 64-bit integer in canonical form. Returns None for any other text."""
    return number if _INTEGER.fullmatch(text) and I64_MIN <= (number := int(text)) <= I64_MAX else None


def is_float(text: bytes) -> bool:
    return len(text) <= FLOAT_BYTES_MAX and _FLOAT.fullmatch(text) is not None


def float_sum(left: bytes, right: bytes) -> bytes | None:
    """Adds two decimal numbers, and returns the sum as text, or None if it is too large."""
    total = _FLOATS.add(Decimal(left.decode()), Decimal(right.decode()))
    if abs(total) > _FLOAT_MAX:
        return None
    text = f"{total:.17f}".rstrip("0").rstrip(".").encode()
    return b"0" if text == b"-0" else text

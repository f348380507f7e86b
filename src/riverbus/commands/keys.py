"""Keys of any type, and strings."""

from __future__ import annotations

from typing import Annotated, Literal, NamedTuple

from msgspec import Meta

from riverbus.commands.bounds import I64, Condition, Count, Name, ObjectFact, Pattern, Value, Word
from riverbus.commands.facts import EXISTS, READ, WRITE, Order, Reach, Subjects, command, moved
from riverbus.features import DATABASES_AND_SCRIPTS, EVICTION, ISOLATED_LISTINGS, KEY_COPIES, SCRIPT_CLOCKS
from riverbus.limits import DATABASES

_TTL_NAMES = {(True, False): "ttl", (False, False): "pttl", (True, True): "expiretime", (False, True): "pexpiretime"}


@command(order=Order.WRITE, keys=WRITE, log=20, is_plain=lambda it: len(it.keys) == 1, frees_space=True)
class Del(NamedTuple):
    """DEL and UNLINK (`command`). Reply: how many there were."""

    keys: tuple[Name, ...]
    command: Word = "del"


@command(order=Order.READ, keys=EXISTS, log=70)
class Exists(NamedTuple):
    """EXISTS and TOUCH (`command`): counts the keys that exist. One that is named twice counts twice."""

    keys: tuple[Name, ...]
    command: Word = "exists"


@command("type", Order.READ, keys=EXISTS, log=71)
class Type(NamedTuple):
    """TYPE: asks for a key's type. Reply: Status none | string | stream | hash | set | zset | list."""

    key: Name


@command("keys", Order.READ, log=72)
class Keys(NamedTuple):
    """KEYS: lists all keys of a shard that match the pattern."""

    pattern: Pattern
    database: Count = 0


@command("scan", Order.READ, log=73)
class Scan(NamedTuple):
    """SCAN: lists some keys of one shard. `cursor` 0 begins. Reply: [next cursor as an int, 0 at the end; keys].

    Every key that is there all the time is returned at least once, whichever node answers which step. `limit` is a
    hint. `type` (lower case) None: any.
    """

    cursor: Count
    pattern: Pattern | None = None
    limit: Count = 10
    type: Pattern | None = None
    database: Count = 0


@command("randomkey", Order.READ, log=74)
class RandomKey(NamedTuple):
    """RANDOMKEY of one shard. `choice` picks the key, modulo the number of keys. Reply: a key or null."""

    choice: Count
    database: Count = 0


@command("dbsize", Order.READ, log=75)
class DbSize(NamedTuple):
    """DBSIZE: counts a database's keys in one shard."""

    database: Count = 0


@command(order=Order.READ, log=78, level=ISOLATED_LISTINGS)
class ListKeys(NamedTuple):
    """KEYS, SCAN, RANDOMKEY or DBSIZE (`command`) in a transaction or a script. Its reply is the client's.

    For RANDOMKEY, `cursor` is a random number.
    """

    command: Literal["keys", "scan", "randomkey", "dbsize"]
    database: Annotated[int, Meta(ge=0, lt=DATABASES)] = 0
    pattern: Pattern = b"*"
    cursor: Count = 0
    limit: Count = 0
    type: Pattern | None = None


@command("", log=79, level=SCRIPT_CLOCKS, frees_space=True)
class HoldExpiry(NamedTuple):
    """Keeps expired keys in memory for a script (core/state/keys/holds.py).

    It begins a hold, or else renews or ends the one that began at `since_ms`. Reply: the hold's time and the
    entry's index, or null if there is no such hold now.
    """

    since_ms: Count = 0
    ends: bool = False


@command("", log=249, level=EVICTION, frees_space=True)
class Evict(NamedTuple):
    """Deletes the keys that a leader chose to evict when it had applied the entry `chosen_at`. Reply: their number."""

    names: tuple[Name, ...]
    chosen_at: Count


_FLUSH_WORK = 32  # it visits every partition, even of an empty shard


@command(order=Order.WRITE, log=21, frees_space=True, work=lambda _: _FLUSH_WORK)
class FlushAll(NamedTuple):
    """FLUSHALL of one shard: every key, and what PUBLISH has left in channels.

    Before there were several databases it was FLUSHDB, too (`command`), which leaves the channels alone.
    """

    command: Word = "flushall"


@command("flushdb", Order.WRITE, log=101, level=DATABASES_AND_SCRIPTS, frees_space=True, work=lambda _: _FLUSH_WORK)
class FlushDatabase(NamedTuple):
    """FLUSHDB of one shard. If it `is_whole`, it takes one step and is answered by OK.

    Only logs below level 10 have it in steps like those of SCAN. Their reply is the next cursor, and 0 at the end.
    """

    database: Count = 0
    cursor: Count = 0
    is_whole: bool = False


@command(
    lambda it: "renamenx" if it.nx else "rename", Order.WRITE, subjects=moved, log=22, one_shard=True, reach=Reach.LOG
)
class Rename(NamedTuple):
    """Renames a key. RENAME: Status OK; RENAMENX (`nx`): 1, or 0 if the new key is there."""

    key: Name
    new_key: Name
    nx: bool = False


def _copied(it: CopyKey) -> Subjects:
    return Subjects(((it.key, READ), (it.new_key, WRITE)))


@command("copy", Order.WRITE, subjects=_copied, log=38, level=KEY_COPIES, one_shard=True, is_expanding=True)
class CopyKey(NamedTuple):
    """Copies a string or a collection, perhaps into the database `to`. Reply: 1, or 0 if nothing was copied."""

    key: Name
    new_key: Name
    replaces: bool = False
    to: Annotated[int, Meta(ge=0, lt=DATABASES)] | None = None


@command("move", Order.WRITE, keys=READ | WRITE, log=130, level=DATABASES_AND_SCRIPTS, reach=Reach.LOG)
class Move(NamedTuple):
    """Moves a key to the database `to`. Reply: 1, or 0 if the key is not here, or exists there already."""

    key: Name
    to: Count


@command(lambda it: f"object|{it.subcommand}", Order.READ, keys=EXISTS, log=76)
class Object(NamedTuple):
    subcommand: ObjectFact
    key: Name


@command(order=Order.WRITE, keys=WRITE, log=23, is_plain=True, frees_space=True)
class Expire(NamedTuple):
    """EXPIRE, PEXPIRE, EXPIREAT, PEXPIREAT. `ms` may be negative.

    `command` is the name for the error text of a time that does not fit.
    """

    key: Name
    ms: I64
    is_absolute: bool
    condition: Condition = ""
    command: Word = "expire"


@command(lambda it: _TTL_NAMES[it.in_seconds, it.is_absolute], Order.READ, keys=READ, log=77, reach=Reach.NONE)
class Ttl(NamedTuple):
    """Asks when a key expires: TTL (in_seconds), PTTL, EXPIRETIME (is_absolute, in_seconds), PEXPIRETIME."""

    key: Name
    in_seconds: bool
    is_absolute: bool = False


@command("persist", Order.WRITE, keys=WRITE, log=24, is_plain=True)
class Persist(NamedTuple):
    key: Name


@command(
    order=Order.WRITE,
    subjects=lambda it: Subjects(((it.key, READ | WRITE if it.get else WRITE),)),
    log=30,
    is_plain=lambda it: not it.get,
)
class SetString(NamedTuple):
    """SET, SETEX, PSETEX, SETNX, GETSET. `expire_ms` None: no expiry is given; `is_absolute`: it is Unix time.

    Reply: Status OK, or null if NX or XX held it back; with `get` the old value or null. `command` is for errors.
    """

    key: Name
    value: Value
    expire_ms: I64 | None = None
    is_absolute: bool = False
    keep_ttl: bool = False
    nx: bool = False
    xx: bool = False
    get: bool = False
    command: Word = "set"


def _read(it: GetString) -> Subjects:
    """Returns the key of a GET or GETEX, with the access that it needs.

    GETEX counts as a write to Redis, with options or without.
    """
    return Subjects(((it.key, READ | WRITE if it.command == "getex" else READ),))


@command(order=Order.READ, subjects=_read, log=80, reach=Reach.NONE)
class GetString(NamedTuple):
    """Reads a string: GET, or GETEX without an option (`command`)."""

    key: Name
    command: Word = "get"


@command("strlen", Order.READ, keys=EXISTS, log=81)
class StrLen(NamedTuple):
    key: Name


@command("getrange", Order.READ, keys=READ, log=132, level=DATABASES_AND_SCRIPTS, reach=Reach.NONE)
class GetRange(NamedTuple):
    """GETRANGE: reads a part of a string. Both ends are inclusive; below 0 they count from the string's end."""

    key: Name
    start: I64
    end: I64


@command("mget", Order.READ, keys=READ, log=110, level=DATABASES_AND_SCRIPTS, reach=Reach.NONE)
class MGet(NamedTuple):
    """MGET: reads several strings.

    A key that is not a string gives null. With `is_part` the reply is Pairs of keys and values.
    """

    keys: tuple[Name, ...]
    is_part: bool = False


@command(
    order=Order.WRITE, keys=WRITE, log=111, level=DATABASES_AND_SCRIPTS, one_shard=lambda it: it.command == "msetnx"
)
class MSet(NamedTuple):
    """MSET, and MSETNX (`command`), which sets all keys or none. `values` are in the order of `keys`."""

    keys: tuple[Name, ...]
    values: tuple[Value, ...]
    command: Word = "mset"


@command(order=Order.WRITE, keys=READ | WRITE, log=112, level=DATABASES_AND_SCRIPTS, is_plain=True, reach=Reach.NONE)
class Increase(NamedTuple):
    """INCR, INCRBY, DECR, DECRBY (`command`)."""

    key: Name
    by: I64
    command: Word = "incr"


@command(
    "incrbyfloat", Order.WRITE, keys=READ | WRITE, log=133, level=DATABASES_AND_SCRIPTS, is_plain=True, reach=Reach.NONE
)
class IncreaseFloat(NamedTuple):
    """INCRBYFLOAT: adds to a key's number.

    `by` is a decimal number, as text. Reply: the new value, in the same form.
    """

    key: Name
    by: Value


@command(
    "append",
    Order.WRITE,
    keys=WRITE,
    log=113,
    level=DATABASES_AND_SCRIPTS,
    is_plain=True,
    has_limit=True,
    reach=Reach.NONE,
)
class Append(NamedTuple):
    """APPEND: adds bytes to the end of a string. Reply: the string's length."""

    key: Name
    value: Value


@command("getdel", Order.WRITE, keys=READ | WRITE, log=31, frees_space=True, reach=Reach.NONE)
class GetDel(NamedTuple):
    key: Name


@command("getex", Order.WRITE, keys=READ | WRITE, log=32, frees_space=True, reach=Reach.NONE)
class GetEx(NamedTuple):
    """GETEX: reads a string, and changes its expiry. Without `expire_ms` or `persist`, `GetString` is used instead."""

    key: Name
    expire_ms: I64 | None = None
    is_absolute: bool = False
    persist: bool = False


LISTINGS = (DbSize, Keys, RandomKey, Scan)  # a transaction, a script or a sequence has a `ListKeys` for each

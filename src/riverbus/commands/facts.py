"""The facts of each command are stated once, beside its type.

    @command("xack", Order.WRITE, keys=WRITE, log=14)
    class XAck(NamedTuple): ...

`FACTS` has them by type. Much else follows from them: names in errors and counters (`name_of`), the keys of a
transaction (`keys_of`), what an ACL judges (`subjects_of`), codes in the log (core/state/operations.py).

A command or option that Redis lacks states what it does in Redis's terms, as `acts_as`, because the author of an ACL
may not know of it. For example, `-publish` also denies BUS.PUBLISH, although `+@pubsub` includes both commands.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from enum import IntEnum
from functools import partial
from operator import attrgetter, itemgetter
from types import UnionType
from typing import Any, NamedTuple, TypeAlias, TypeVar, get_type_hints

from riverbus.features import BITS_AND_ALGEBRA, COLLECTIONS
from riverbus.limits import ELEMENTS_PER_WRITE

Command: TypeAlias = NamedTuple
CommandType = TypeVar("CommandType", bound=type)
ShardOf: TypeAlias = Callable[[bytes], int]

EXISTS, READ, WRITE = 0, 1, 2  # access to a key, as in Redis' key specifications; EXISTS: any grant of the key will do
SUBSCRIBING = "subscribe", "ssubscribe"  # a channel's history has the messages of both PUBLISH and SPUBLISH


class Order(IntEnum):
    """Which earlier commands of its connection a command has to wait for before it may start."""

    FREE = 0  # nothing: it reads and changes nothing that is in flight
    WRITE = 1  # earlier reads, which must not see it
    READ = 2  # earlier writes, which it must see
    ALONE = 3  # everything: for example, SUBSCRIBE must neither receive earlier publishes nor precede earlier reads


class Reach(IntEnum):
    """Which log of messages a command can read or change through a name. Permissions depend on what that log holds."""

    NONE = 0  # none, for example because the command fails on a stream
    STREAM = 1  # the log of the key, if the key is a stream
    LOG = 2  # also the history of the channel with that name, if a new stream would share that history
    HISTORY = 3  # the log of the channel, which a stream may share


class Subjects(NamedTuple):
    """What a command touches, for ACLs. Keys come with READ, WRITE, both, or EXISTS."""

    keys: tuple[tuple[bytes, int], ...] = ()
    channels: tuple[bytes, ...] = ()
    patterns: tuple[bytes, ...] = ()


@dataclass(frozen=True, slots=True)
class Facts:
    """What the node knows of a type of command: its name, keys, order, work and code in the log."""

    name: str | Callable[[Any], str]  # in full and lower case, as in `client|list`
    order: Order
    keys_of: Callable[[Any], tuple[bytes, ...]]
    subjects_of: Callable[[Any], Subjects]
    work: Callable[[Any], int] | None  # to apply it, in small writes (core/state/work.py). None: one
    order_of: Callable[[Any, ShardOf], Order] | None = None  # replaces `order` where that depends on the arguments
    log: int | None = None  # its code in the log, for ever
    level: int | Callable[[Any], int] = 1  # the lowest level whose log may hold it
    one_shard: bool | Callable[[Any], bool] = False  # it is refused if its keys are of several shards
    is_plain: bool | Callable[[Any], bool] = False  # see `is_plain`
    frees_space: bool | Callable[[Any], bool] = False  # it removes or ends data, so a full disk does not refuse it
    has_limit: bool = False  # stored data may take it over a limit of its own, which refuses its whole transaction
    is_expanding: bool = False  # it may add far more than its arguments hold, so its transaction is rehearsed
    changes_elements: bool = False  # it writes to a collection, a bitmap or a HyperLogLog
    reach: Reach = Reach.STREAM
    acts_as: tuple[str, ...] | Callable[[Any], tuple[str, ...]] = ()  # see `acts_as`
    needs_no_auth: bool = False
    is_for_subscribers: bool = False  # may be sent by a RESP2 connection that has subscriptions
    is_immediate: bool = False  # is not queued by MULTI
    is_followed: bool = False  # every node acts on it once it is applied (core/sessions/applied_entries.py)
    cost_us: int = 5  # what it is charged to the turn's budget (core/loop/run_queue.py)


FACTS: dict[type, Facts] = {}
_COMMAND_FIELD = attrgetter("command")


def command(
    name: str | Callable[[Any], str] = _COMMAND_FIELD,
    order: Order = Order.FREE,
    *,
    keys: int | None = None,
    subjects: Callable[[Any], Subjects] | None = None,
    work: Callable[[Any], int] | None = None,
    **facts: Any,
) -> Callable[[CommandType], CommandType]:
    """Returns a decorator that enters a type of command in FACTS. `facts` are the fields of `Facts` with a default.

    `name` is a function where it depends on the arguments; by default the field `command` has it. `keys` is the
    access to the keys that the command names. Give `subjects` instead if it touches more, or if the access varies.
    Without `work`, each of its `keys` or `ids` counts as one small write, and the elements of a collection count by
    `work_of_elements`. A field `seed` gets a random number from the node that takes the command.
    """

    def state(kind: CommandType) -> CommandType:
        keys_of = _keys_of(kind)
        if subjects is not None:
            subjects_of = subjects
        elif keys is not None:
            subjects_of = lambda it: Subjects(tuple([(key, keys) for key in keys_of(it)]))  # noqa: E731
        else:
            assert keys_of is _no_keys, f"{kind.__name__} names keys, so it must declare how it touches them"
            subjects_of = nothing
        FACTS[kind] = Facts(name, order, keys_of, subjects_of, work or _work_by_items(kind), **facts)
        return kind

    return state


def moved(it: Any) -> Subjects:
    """Returns the subjects of a command that takes something from `key` and puts it into `new_key`."""
    return Subjects(((it.key, READ | WRITE), (it.new_key, WRITE)))


def stored(it: Any) -> Subjects:
    """Returns the subjects of a command that writes the first of its `keys`, and reads the others."""
    return Subjects(tuple([(key, READ if at else WRITE) for at, key in enumerate(it.keys)]))


storing = partial(
    command, order=Order.WRITE, level=BITS_AND_ALGEBRA, one_shard=True, is_expanding=True, changes_elements=True
)


stream_command = partial(command, reach=Reach.LOG)


def nothing(_: Any) -> Subjects:
    return Subjects()


def _no_keys(_: Any) -> tuple[bytes, ...]:
    return ()


def _keys_of(kind: Any) -> Callable[[Any], tuple[bytes, ...]]:
    """Returns a function that gets the keys and channels from a command of this type, by the names of its fields."""
    fields = kind._fields
    if "new_key" in fields:
        return attrgetter("key", "new_key")
    for field in ("key", "channel"):
        if field in fields:
            return itemgetter(slice(fields.index(field), fields.index(field) + 1))
    for field in ("keys", "channels"):
        if field in fields:
            return attrgetter(field)
    return _no_keys


def _work_by_items(kind: Any) -> Callable[[Any], int] | None:
    """Returns a function that counts a command's work by its elements, keys or ids. None if the type has none."""
    if any(each in kind._fields for each in ("pairs", "fields", "members", "elements")):
        return work_of_elements
    field = next((each for each in ("keys", "ids") if each in kind._fields), None)
    return None if field is None else lambda it: len(getattr(it, field)) or 1


def names_keys(kind: type) -> bool:
    return FACTS[kind].keys_of is not _no_keys


def keys_of(command: Command) -> tuple[bytes, ...]:
    """Returns the keys and channels that a command names."""
    return FACTS[type(command)].keys_of(command)


def is_plain(command: Command) -> bool:
    """True for a write of one name whose work and reply are small, whatever is stored. It is logged as it is."""
    test = FACTS[type(command)].is_plain
    return test if isinstance(test, bool) else test(command)


def acts_as(command: Command) -> tuple[str, ...]:
    """Returns the Redis commands whose permission an extension needs, in addition to its own.

    For a read or a plain write, the result may depend only on the type and the name, because verdicts are cached.
    """
    names = FACTS[type(command)].acts_as
    return names if isinstance(names, tuple) else names(command)


def may_block(command: Command) -> bool:
    return getattr(command, "timeout_ms", None) is not None or getattr(command, "block_ms", None) is not None


def needs_one_shard(command: Command) -> bool:
    test = FACTS[type(command)].one_shard
    return test if isinstance(test, bool) else test(command)


def name_of(command: Command) -> str:
    """Returns the command's full name, as in `client|list`."""
    name = FACTS[type(command)].name
    return name if isinstance(name, str) else name(command)


def types_taken_by(function: Callable[..., Any]) -> tuple[Any, ...]:
    """Returns the types that a function's second parameter is annotated with.

    Tables of functions by command are made from these.
    """
    hint = get_type_hints(function)[function.__code__.co_varnames[1]]
    return hint.__args__ if isinstance(hint, UnionType) else (hint,)


# --- what hashes, sets, sorted sets and lists share -------------------------------------------------------------------

collection_write = partial(command, order=Order.WRITE, level=COLLECTIONS, changes_elements=True, reach=Reach.NONE)
collection_read = partial(command, order=Order.READ, level=COLLECTIONS, reach=Reach.NONE)


def has_few_elements(command: Any) -> bool:
    """True if a command has few enough elements, in its second field, to be a plain write."""
    return len(command[1]) <= 2 * ELEMENTS_PER_WRITE


def work_of_elements(command: Any) -> int:
    return 1 + len(command[1]) // ELEMENTS_PER_WRITE

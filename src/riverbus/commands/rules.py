"""BUS.RULE, which sets the rules for channels, and the operations that copy these rules from shard to shard.

The log stores RuleChange, RuleSet, RuleDel, RulesCopy and MemoryShare, so their fields follow the rules in
`__init__.py`.
"""

from __future__ import annotations

from functools import partial
from typing import Annotated, Literal, NamedTuple, get_args

from riverbus.commands.bounds import Count, Durability, Name, Pattern
from riverbus.commands.facts import Order, command, name_of
from riverbus.features import ON_DISK, PARTIAL_RULES, STREAMS_APART

DURABILITIES = get_args(Durability)
_StreamMode = Literal["shared", "apart"]
_StorageClass = Literal["memory", "disk"]
STREAM_MODES = get_args(_StreamMode)
STORAGE_CLASSES = get_args(_StorageClass)

# Rules are administration, because they decide the durability and the retention of other users' channels.
_reading = partial(command, acts_as=("config|get",))
_changing = partial(command, acts_as=("config|set",))


@_reading("bus.rule|get", Order.READ)
class BusRuleGet(NamedTuple):
    """BUS.RULE GET: the rule that was commanded for this very pattern."""

    pattern: bytes
    app: bytes | None = None


@_reading("bus.rule|list", Order.READ)
class BusRuleList(NamedTuple): ...


@_changing(lambda it: name_of(it.rule), Order.WRITE)
class BusRuleOfApp(NamedTuple):
    """BUS.RULE SET or DEL with APP: the same command, with the app's prefix before its pattern."""

    rule: RuleChange | RuleDel
    app: bytes


# --- replicated -------------------------------------------------------------------------------------------------------


@_changing("bus.rule|set", Order.WRITE, log=89, level=PARTIAL_RULES, frees_space=True)
class RuleChange(NamedTuple):
    """BUS.RULE SET, on shard 0. A field that is None keeps its value (model/rule_changes.py). Reply: Status OK."""

    pattern: Pattern
    messages: Count | None = None
    age_ms: Count | None = None
    size: Count | None = None  # bytes of the window
    durability: Durability | None = None
    window_ms: Count | None = None
    payload: Count | None = None
    streams: _StreamMode | None = None
    storage: _StorageClass | None = None


@_changing("bus.rule|set", Order.WRITE, log=90, frees_space=True)
class RuleSet(NamedTuple):
    """Replaces a whole rule, as BUS.RULE SET did below PARTIAL_RULES. None: as in [history], or the default."""

    pattern: Pattern
    messages: Count | None = None
    age_ms: Count | None = None
    size: Count | None = None  # bytes of the window
    durability: Durability = "quorum"
    window_ms: Count | None = None
    payload: Count | None = None


@_changing("bus.rule|set", Order.WRITE, log=205, level=STREAMS_APART, frees_space=True)
class RuleSetStreams(NamedTuple):
    """BUS.RULE SET with STREAMS. Another field in `RuleSet` would change the bytes of every rule."""

    rule: RuleSet
    streams: Annotated[str, STREAM_MODES]


@_changing("bus.rule|set", Order.WRITE, log=209, level=ON_DISK, frees_space=True)
class RuleSetStorage(NamedTuple):
    """BUS.RULE SET with STORAGE. `streams` is empty if that option was not given."""

    rule: RuleSet
    streams: Annotated[str, ("", *STREAM_MODES)]
    storage: Annotated[str, STORAGE_CLASSES]


@_changing("bus.rule|del", Order.WRITE, log=91, frees_space=True)
class RuleDel(NamedTuple):
    """BUS.RULE DEL, on shard 0. Reply: 1, or 0 if there was no rule with this pattern."""

    pattern: Pattern


@command("", log=92, frees_space=True)
class RulesCopy(NamedTuple):
    """Copies shard 0's commanded rules (rules.py `commanded_to_bytes`) to a shard, unless that has a newer version."""

    version: Count
    commanded: bytes


@command("", log=93)
class MemoryShare(NamedTuple):
    """Sets how much of the node's memory a shard may take from now on (core/storage/retention.py), in bytes."""

    size: Count


@command("", log=207, level=ON_DISK, frees_space=True)
class StoredShare(NamedTuple):
    """Sets how much a shard may keep on disk from now on, in bytes. Before the first one, all history is in memory."""

    size: Count
    budget: Count = 0  # of all shards together; 0: the same as `size`
    is_first: bool = False  # it has no effect if the shard has a share: a new leader may not have applied that yet


@command("", log=208, level=ON_DISK, frees_space=True)
class Sweep(NamedTuple):
    """Applies their rules to these channels (core/state/sweeping.py)."""

    names: tuple[Name, ...] = ()
    cut_ms: Count = 0  # while room is short, those that are no streams also lose messages up to this time
    scanned_ms: Count = 0  # if not 0, a scan of all channels has ended that began at this time

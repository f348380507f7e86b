"""Defines the channel rules, which set retention and durability, and the memory limit of a shard.

The first rule whose pattern matches a channel's name applies to the channel, and all limits of that rule apply
together. Rules are replicated so that all replicas drop the same messages. They come from two sources, which are
searched in this order:

- *Commanded* rules are set with BUS.RULE. They are changed in shard 0, and the other shards copy them whenever their
  `version` increases.
- *Configured* rules come from the configuration, and enter the log as an operation in a batch.

A channel with durability `none` retains nothing, and its messages never enter the log. Durability `memory` changes when
a publish is acknowledged and applied, but not the effect of applying it.

Rules are serialized as canonical JSON, because they are included in the running hash that replicas compare. `UNLIMITED`
is an ordinary large number, so that comparisons need no special case.
"""

from __future__ import annotations

import builtins
from collections.abc import Sequence
from itertools import chain, repeat
from typing import NamedTuple

import msgspec

from riverbus import limits
from riverbus.core.model.levels import APART_BY_DEFAULT

UNLIMITED = 2**62
RULES_SHARD = 0  # where BUS.RULE changes the commanded rules
QUORUM, MEMORY, NONE = "quorum", "memory", "none"
DURABILITIES = (QUORUM, MEMORY, NONE)  # the safest comes first
SHARED, APART = "shared", "apart"
DISK = "disk"
COMMANDED, CONFIGURED, DEFAULT = "command", "configuration", "default"  # where a rule comes from
CACHE_AGE_MS = 30 * 60 * 1000  # as Pusher keeps the event of a cache channel
# One rule serves all added apps: each entry examines every rule, and each new rule moves all channels.
_OF_ADDED_APPS = "?*:"
_OF_CACHES = "*cache-*"
LIMITS = ("count", "age_ms", "bytes")  # the fields of a rule for which an app can have its own defaults
_HEADROOM_PARTS = 8  # a budget that stored data holds up is an eighth above it, so that the next write drops nothing


class ChannelRule(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """The retention, durability and limits of the channels that match a pattern.

    Channels that match the glob keep their newest `count` messages, up to an age of `age_ms`, and up to `bytes`.

    The key of a publish is known for `window_ms`. A message may have `payload` bytes. `streams` says whether a stream
    shares the log of the channel of its name. If unset, the default rule decides, and the field is not stored. The same
    holds for `storage`. If the default rule does not decide either, `streams_at` gives the mode, and streams are on
    disk and other channels in memory.
    """

    match: str = "*"
    count: int = limits.HISTORY_COUNT_DEFAULT
    age_ms: int = limits.HISTORY_AGE_MS_DEFAULT
    bytes: int = limits.HISTORY_BYTES_DEFAULT
    durability: str = QUORUM
    window_ms: int = limits.PUBLISH_KEYS_MS
    payload: int = limits.MESSAGE_BYTES_MAX
    streams: str | msgspec.UnsetType = msgspec.UNSET
    storage: str | msgspec.UnsetType = msgspec.UNSET
    omitted: tuple[str, ...] | msgspec.UnsetType = msgspec.UNSET  # the LIMITS that nobody has stated (rule_index.py)

    def __post_init__(self) -> None:
        if self.durability not in DURABILITIES:
            raise ValueError(f"durability of {self.match!r} must be one of {', '.join(DURABILITIES)}")
        if self.streams not in (SHARED, APART, msgspec.UNSET):
            raise ValueError(f"streams of {self.match!r} must be {SHARED} or {APART}")
        if self.storage not in (MEMORY, DISK, msgspec.UNSET):
            raise ValueError(f"storage of {self.match!r} must be {MEMORY} or {DISK}")
        if not limits.PUBLISH_WINDOW_MS_MIN <= self.window_ms <= limits.PUBLISH_WINDOW_MS_MAX:
            raise ValueError(
                f"window of {self.match!r} must be {limits.PUBLISH_WINDOW_MS_MIN} to {limits.PUBLISH_WINDOW_MS_MAX} ms"
            )
        if not 0 <= self.payload <= limits.MESSAGE_BYTES_MAX:
            raise ValueError(f"payload of {self.match!r} must be 0 to {limits.MESSAGE_BYTES_MAX} bytes")
        if not all(0 <= limit <= UNLIMITED for limit in (self.count, self.age_ms, self.bytes)):
            raise ValueError(f"limits of {self.match!r} must be from 0 to {UNLIMITED}")

    def streams_at(self, level: int) -> str:
        """Returns the mode of streams under this completed rule, at a format version."""
        return self.streams or (APART if level >= APART_BY_DEFAULT else SHARED)


def cache_rule(prefix: str, default: ChannelRule) -> ChannelRule:
    """Returns the rule for an app's cache channels. `prefix` is a pattern."""
    age_ms = max(default.age_ms, CACHE_AGE_MS)
    return ChannelRule(match=prefix + _OF_CACHES, count=default.count, age_ms=age_ms, bytes=default.bytes)


def is_cache_rule(rule: ChannelRule, default: ChannelRule) -> bool:
    return rule == cache_rule(rule.match.removesuffix(_OF_CACHES), default)


class AppHistory(msgspec.Struct, frozen=True, array_like=True):
    """An app's own defaults for the LIMITS of its channels."""

    prefix: builtins.bytes
    count: int | None = None
    age_ms: int | None = None
    bytes: int | None = None


class Rules(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """A shard's channel rules and memory limit. The first match in `commanded`, `channels`, `default` holds.

    `shard_bytes_max` is memory, including the bookkeeping. `version` rises with each change of `commanded`.
    """

    channels: tuple[ChannelRule, ...] = ()
    default: ChannelRule = ChannelRule()
    shard_bytes_max: int = limits.NODE_RETAINED_BYTES_DEFAULT // 8  # until the configuration's rules are in the log
    commanded: tuple[ChannelRule, ...] = ()
    version: int = 0
    has_apps: bool | msgspec.UnsetType = msgspec.UNSET  # an app was added, so there is a rule for cache channels
    of_apps: tuple[AppHistory, ...] | msgspec.UnsetType = msgspec.UNSET  # it follows the shard's tenants

    def __post_init__(self) -> None:
        if not 0 < self.shard_bytes_max <= UNLIMITED:
            raise ValueError("shard_bytes_max must be above 0")
        if len(self.commanded) > limits.RULES_MAX or not 0 <= self.version <= UNLIMITED:
            raise ValueError(f"there may be {limits.RULES_MAX} commanded rules")

    @property
    def uncommanded(self) -> tuple[ChannelRule, ...]:
        """Returns the channel rules that no command has set: the configured ones, then the cache rule of added apps."""
        return (*self.channels, cache_rule(_OF_ADDED_APPS, self.default)) if self.has_apps else self.channels

    @property
    def in_order(self) -> tuple[ChannelRule, ...]:
        """Returns all rules, with what they inherit, in the order in which they are tried.

        The last matches any name.
        """
        return (*map(self.completed, (*self.commanded, *self.uncommanded)), self.default)

    def completed(self, rule: ChannelRule) -> ChannelRule:
        """Returns the rule with what it inherits from the default one."""
        streams, storage = rule.streams or self.default.streams, rule.storage or self.default.storage
        return msgspec.structs.replace(rule, streams=streams, storage=storage)

    def stated(self, rule: ChannelRule) -> tuple[ChannelRule, str]:
        """Returns the rule of this pattern with its limits, but without what else it inherits, and its source."""
        sources = (COMMANDED, self.commanded), (CONFIGURED, self.uncommanded)
        same = ((each, source) for source, rules in sources for each in rules if each.match == rule.match)
        found, source = next(same, (self.default, DEFAULT))
        own = {name: getattr(rule, name) for name in LIMITS}
        return msgspec.structs.replace(found, omitted=msgspec.UNSET, **own), source

    def is_configured_as(self, other: Rules) -> bool:
        """True if both are equal, apart from what commands have set."""
        return self.with_commands_of(other) == other

    def with_memory(self, shard_bytes_max: int) -> Rules:
        return msgspec.structs.replace(self, shard_bytes_max=shard_bytes_max)

    def with_default_streams(self, streams: str | msgspec.UnsetType) -> Rules:
        return msgspec.structs.replace(self, default=msgspec.structs.replace(self.default, streams=streams))

    def with_commands_of(self, other: Rules) -> Rules:
        apps = {"has_apps": other.has_apps, "of_apps": other.of_apps}
        return msgspec.structs.replace(self, commanded=other.commanded, version=other.version, **apps)

    def with_omitted(self, omitted: Sequence[tuple[str, ...]] = ()) -> Rules:
        """Returns a copy in which the first configured rules omit these limits, and the others none."""
        pairs = zip(self.channels, chain(omitted, repeat(())), strict=False)
        channels = tuple(msgspec.structs.replace(rule, omitted=names or msgspec.UNSET) for rule, names in pairs)
        return msgspec.structs.replace(self, channels=channels)

    def spelled_out(self) -> Rules:
        """Returns a copy that lists the cache rule of added apps in place of `has_apps`, which older gateways lack."""
        return msgspec.structs.replace(self, channels=self.uncommanded, has_apps=msgspec.UNSET)


rules_to_bytes = msgspec.json.Encoder(order="deterministic").encode
rules_from_bytes = msgspec.json.Decoder(Rules).decode  # raises ValueError
commanded_from_bytes = msgspec.json.Decoder(tuple[ChannelRule, ...]).decode  # likewise


def commanded_to_bytes(rules: Rules) -> bytes:
    return rules_to_bytes(rules.commanded)


class Capacity(NamedTuple):
    """What a node says about its memory."""

    retained: int  # the bytes that it can retain
    is_followed: bool  # its configuration sets no budget


class DiskCapacity(NamedTuple):
    """What a node says about its disk."""

    fitting: int  # the bytes that it can store
    setting: int  # its `limits.stored`


def fitted_budget(current: int, stored: int | None, capacities: Sequence[int | None]) -> int:
    """Returns the next budget for memory or disk: what the smallest voter can hold, unless more is stored.

    It is used without `limits.retained` or `limits.stored`. The budget is replicated state, so it outlasts restarts and
    changes of leader. Nobody chose it, so it never falls below what is stored: after an upgrade, a restore, or a move
    to smaller machines, it follows the data down.

    None stands for what is not known yet: the stored bytes, or the capacity of a voter.
    """
    fitting = min(current if each is None else each for each in capacities)
    if fitting >= current or (stored is not None and stored <= fitting):
        return fitting
    if stored is None:
        return current
    needed = stored + stored // _HEADROOM_PARTS
    return needed if needed < current - current // _HEADROOM_PARTS else current  # new rules cost work: few steps

"""Decides which settings a running node can change: users, apps, rules, limits, durable names, backups, the log.

Other settings, such as addresses and the data directory, need a restart, and the node says so. If the new configuration
has an error, the node changes nothing.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import NamedTuple

from riverbus.runtime.config.config import Config, ConfigError, edge_problems, node_problems
from riverbus.runtime.config.users import DoubtableSection, Section

_SECTIONS = ("history", "channel", "user", "acl", "app", "durable", "eviction", "backup", "log")
_FIXED_LIMITS = frozenset(("memory", "cache", "snapshot_log", "snapshot_age"))  # they need a restart


class Reloaded(NamedTuple):
    """Names of changed settings."""

    taken: list[str]
    needs_restart: list[str]


def merged(old: Config, new: Config, shards: int) -> Config:
    """`old` with those settings of `new` that a running node can change. `shards` are those that the node has.

    Raises ConfigError if they don't fit.
    """
    keys = {
        "limits": type(old.limits).model_fields.keys() - _FIXED_LIMITS,
        "node": {"lease_reads"},
        "resp": {"publish_count", "password"},
        "http": {"public_url"},
        "sentinel": {"user", "password"},
        "gateway": {"secret", "secret_file"},
    }
    config = _taking(old, new, _SECTIONS, keys)
    # A new file without users is right if it listens on loopback only. But this node keeps its old addresses.
    problems = node_problems(config)
    if new.node.data == old.node.data:
        for name, was in (("id", old.node.id), ("shards", shards)):
            if getattr(new.node, name) not in (was, None):
                problems.append(f"node.{name}: must stay {was}, or the node won't start again with its data directory")
    if old.user and not new.user:  # perhaps somebody is still writing the file
        problems.append("[[user]]: without users everybody may connect: restart the node if you want that")
    has_only_password = new.resp.password is not None and len(new.user) == 1
    if old.user and old.resp.password is None and has_only_password:
        problems.append("[[user]]: one password would replace all users: restart the node if you want that")
    if old.sentinel.password and not new.sentinel.password:
        problems.append("sentinel.password: without it everybody may connect: restart the node if you want that")
    if old.app and not new.app and not old.http.listen.is_loopback:
        problems.append("[[app]]: without apps all browsers are disconnected: restart the node if you want that")
    if problems:
        raise ConfigError(problems)
    return config


def merged_at_edge(old: Config, new: Config) -> Config:
    """Like `merged`, for a running edge."""
    config = _taking(old, new, ("limits", "log"), {"gateway": {"secret", "secret_file", "homes"}})
    if problems := edge_problems(config):
        raise ConfigError(problems)
    return config


def _taking(old: Config, new: Config, whole: Iterable[str], keys: Mapping[str, Iterable[str]]) -> Config:
    """`old` with some whole sections of `new`, and some keys of others."""
    sections = {name: getattr(new, name) for name in whole}
    for name, some in keys.items():
        sections[name] = _with_keys(getattr(old, name), getattr(new, name), set(some))
    return old.model_copy(update=sections)


def _with_keys(old: Section, new: Section, keys: set[str]) -> Section:
    """Returns `old` with some keys of `new`. A default stays one: some warnings are only for a stated value."""
    values = dict(old) | {key: getattr(new, key) for key in keys}
    stated = (old.model_fields_set - keys) | (new.model_fields_set & keys)
    return old.model_construct(stated, **values)


def changed(old: Config, new: Config) -> list[str]:
    """The settings in which two configurations differ."""
    found = []
    for name in type(old).model_fields:
        before, after = getattr(old, name), getattr(new, name)
        if isinstance(before, Section):
            keys = type(before).model_fields
            found += [f"{name}.{key}" for key in keys if getattr(before, key) != getattr(after, key)]
            if isinstance(before, DoubtableSection) and before.doubts != after.doubts:
                found.append(f"the doubts about [{name}]")
        elif before != after:
            found.append(f"[[{name}]]")
    return found

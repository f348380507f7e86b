"""The settings that CONFIG SET can change.

These settings apply to the whole cluster. They are replicated through shard 0, so they survive restarts. All other
settings are in each node's configuration file (runtime/config/config.py).

The flags of `notify-keyspace-events` are stored as a set of letters, and are displayed in the same order as in Redis.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress

from riverbus.core.model.eviction import POLICIES, Eviction, Policy
from riverbus.limits import SLOWLOG_ENTRIES_MAX, STREAM_NODE_ENTRIES_MAX

SETTINGS_SHARD = 0  # the shard whose state has the settings
POLICY = "maxmemory-policy"
EVENT_CLASSES = "g$lshzxetd"  # the classes that `A` stands for, in the order in which Redis shows them
_FLAGS = EVENT_CLASSES + "nKEm"  # all flags, in that order
# Redis' thresholds for packing collections, with their defaults. Tools set them, so they are kept, but have no effect.
_PACKING = {
    "hash-max-listpack-entries": 512,
    "hash-max-listpack-value": 64,
    "list-compress-depth": 0,
    "list-max-listpack-size": -2,
    "set-max-intset-entries": 512,
    "set-max-listpack-entries": 128,
    "set-max-listpack-value": 64,
    "zset-max-listpack-entries": 128,
    "zset-max-listpack-value": 64,
}
ALIASES = {name.replace("listpack", "ziplist"): name for name in _PACKING if not name.startswith("set")}


class BadSetting(ValueError):
    """The value is not valid for this setting. The text is the reason."""


class NodeSettings:
    def __init__(self) -> None:
        self.stream_node_entries = 100
        self.event_flags: frozenset[str] = frozenset()
        self.masters: tuple[str, ...] = ("mymaster",)  # names that SENTINEL MASTERS lists
        self.slow_usec = 100_000  # SLOWLOG has the commands that take so long; below 0: none
        self.slowlog_entries = 128
        self.packing = dict(_PACKING)
        self.configured_eviction = Eviction()
        self.policy: Policy | None = None  # it overrides the configured one
        self.is_eviction_in_doubt = False  # then neither holds
        self.on_changed: Callable[[], None] = lambda: None

    @property
    def eviction(self) -> Eviction:
        if self.is_eviction_in_doubt:
            return Eviction()
        configured = self.configured_eviction
        return configured if self.policy is None else configured._replace(policy=self.policy)

    @property
    def shown(self) -> dict[str, str]:
        return {
            **{name: str(self.packing[ALIASES.get(name, name)]) for name in (*_PACKING, *ALIASES)},
            POLICY: self.eviction.policy,
            "notify-keyspace-events": show_flags(self.event_flags),
            "sentinel-masters": " ".join(self.masters),
            "slowlog-log-slower-than": str(self.slow_usec),
            "slowlog-max-len": str(self.slowlog_entries),
            "stream-node-max-entries": str(self.stream_node_entries),
        }

    def check(self, name: str, value: str) -> None:
        """Raises BadSetting unless the value is valid for this setting."""
        _SETTINGS[name][1](value)

    def change(self, settings: Sequence[tuple[str, str]]) -> None:
        """Stores new values of settings, which have passed `check`."""
        for name, value in settings:
            attribute, read = _SETTINGS[name]
            if name in _PACKING:
                self.packing[name] = int(value)
            else:
                setattr(self, attribute, read(value))
        self.on_changed()

    def follow(self, replicated: Mapping[bytes, bytes]) -> None:
        """Takes over the cluster's replicated settings. It skips those that only a newer node knows."""
        for name, value in replicated.items():
            with suppress(BadSetting, KeyError, UnicodeDecodeError):
                self.change([(name.decode(), value.decode())])


def _read_policy(text: str) -> str | None:
    """Parses maxmemory-policy. An empty text stands for the configured policy."""
    if text and text.lower() not in POLICIES:
        raise BadSetting(f"argument(s) must be one of the following: {', '.join(POLICIES)}")
    return text.lower() or None


def _read_names(text: str) -> tuple[str, ...]:
    if not text.isprintable() or not text.split():
        raise BadSetting("argument must be one or more names")
    return tuple(text.split())


def _integer(least: int, most: int) -> Callable[[str], int]:
    """Returns a parser for a setting that is an integer within these bounds."""

    def read(text: str) -> int:
        digits = text.removeprefix("-")
        if not digits.isascii() or not digits.isdigit() or len(digits) > 19:
            raise BadSetting("argument couldn't be parsed into an integer")
        if not least <= int(text) <= most:
            raise BadSetting(f"argument must be between {least} and {most} inclusive")
        return int(text)

    return read


def read_flags(text: str) -> frozenset[str]:
    """Parses the letters of notify-keyspace-events. Raises BadSetting."""
    flags = frozenset(text.replace("A", EVENT_CLASSES))
    if not flags.issubset(_FLAGS):
        raise BadSetting("Invalid event class character. Use 'Ag$lshzxeKEtmdn'.")
    return flags


def show_flags(flags: frozenset[str]) -> str:
    is_all = flags.issuperset(EVENT_CLASSES)
    rest = _FLAGS if not is_all else _FLAGS[len(EVENT_CLASSES) + 1 :]
    return "A" * is_all + "".join(letter for letter in rest if letter in flags)


_SETTINGS: Mapping[str, tuple[str, Callable[[str], object]]] = {
    **{name: ("packing", _integer(-(2**31) if usual < 0 else 0, 2**63 - 1)) for name, usual in _PACKING.items()},
    POLICY: ("policy", _read_policy),
    "notify-keyspace-events": ("event_flags", read_flags),
    "sentinel-masters": ("masters", _read_names),
    "slowlog-log-slower-than": ("slow_usec", _integer(-1, 2**63 - 1)),
    "slowlog-max-len": ("slowlog_entries", _integer(0, SLOWLOG_ENTRIES_MAX)),
    "stream-node-max-entries": ("stream_node_entries", _integer(0, STREAM_NODE_ENTRIES_MAX)),
}

"""Warns of a configuration that is valid, but probably not what its author meant."""

from __future__ import annotations

import os
from collections.abc import Iterator, Mapping

from riverbus.limits import KIB
from riverbus.runtime.config.app_rules import without_app
from riverbus.runtime.config.config import Config
from riverbus.runtime.config.machine import memory_warnings
from riverbus.runtime.config.variables import ignored_in
from riverbus.runtime.reload import changed

_NODE_BYTES_MIN = 64 * KIB  # less is useless for a node, and plausible as a number of megabytes
_CHANNEL_BYTES_MIN = 4 * KIB
_OF_NODES = ("[[", "node.", "peer.", "sentinel.", "acl.", "history.", "durable.", "limits.failed_logins")
_OF_EDGES = ("node.leave", "node.relative_to", "node.data")  # the image sets the last one for every command


def doubts(config: Config, environ: Mapping[str, str] = os.environ) -> list[str]:
    """One line for each warning."""
    of_apps = [*_missing_app(config), *without_app(config)]
    return [*_small_sizes(config), *memory_warnings(config).values(), *of_apps, *_ignored(environ)]


def edge_doubts(config: Config, environ: Mapping[str, str] = os.environ) -> list[str]:
    """The same for an edge."""
    of_nodes = [name for name in changed(Config(), config) if name.startswith(_OF_NODES) and name not in _OF_EDGES]
    unused = [f"{name}: is a setting of nodes, and an edge ignores it" for name in of_nodes]
    return [*_small_sizes(config), *unused, *_ignored(environ)]


def _ignored(environ: Mapping[str, str]) -> list[str]:
    return [f"{variable}: is not a setting, and is ignored" for variable in ignored_in(environ, Config)]


def _small_sizes(config: Config) -> Iterator[str]:
    sizes = [
        ("limits.retained", config.limits.retained, _NODE_BYTES_MIN),
        ("limits.stored", config.limits.stored, _NODE_BYTES_MIN),
        ("limits.cache", config.limits.cache, _NODE_BYTES_MIN),
        ("limits.client_memory", config.limits.client_memory, _NODE_BYTES_MIN),
        ("limits.disk_reserve", config.limits.disk_reserve, _NODE_BYTES_MIN),
        ("limits.snapshot_log", config.limits.snapshot_log, _NODE_BYTES_MIN),
        ("limits.bytes_per_second", config.limits.bytes_per_second, KIB),
        ("limits.user_bytes_per_second", config.limits.user_bytes_per_second, KIB),
        ("journal.size", config.journal.size, _NODE_BYTES_MIN),
        ("history.bytes", config.history.bytes, _CHANNEL_BYTES_MIN),
        *(
            (f"channel.{n}.history.bytes", rule.history.bytes, _CHANNEL_BYTES_MIN)
            for n, rule in enumerate(config.channel)
        ),
    ]
    for name, size, least in sizes:
        if size and size < least:
            yield f'{name}: is only {size} bytes; for more, write a unit, such as "{size}MiB"'


def _missing_app(config: Config) -> Iterator[str]:
    if not config.app and not config.http.listen.is_loopback:
        yield f"http.listen: {config.http.listen} admits no browsers: add an [[app]] with an id, a key and a secret"

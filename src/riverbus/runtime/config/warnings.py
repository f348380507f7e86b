"""Warns of a configuration that is valid, but probably not what its author meant.

These warnings fail no check. A slip that would cost data does: see suspect_settings.py.

A rule may seem meant for an app's channels, and miss them because those begin with the app's prefix. A configuration
shows only the rule's pattern. A running node goes by the channels that get messages (runtime/admin/periodic_checks.py),
and so it also finds the rules of BUS.RULE.
"""

from __future__ import annotations

import os
import re
from collections.abc import Callable, Iterator, Mapping
from string import ascii_lowercase, digits

from riverbus.core.model.glob import Glob, literal
from riverbus.core.model.rules import ChannelRule
from riverbus.core.ports.view import ClusterView
from riverbus.limits import KIB
from riverbus.messages.credentials import trim_secret
from riverbus.messages.pusher import CHANNEL_NAME, App
from riverbus.quoting import echoed, redis_word
from riverbus.runtime.config.channel_rules import rules_of
from riverbus.runtime.config.config import Config
from riverbus.runtime.config.container import is_on_volume
from riverbus.runtime.config.machine import memory_warnings
from riverbus.runtime.config.variables import LOGIN_PASSWORD, RESP_PASSWORD
from riverbus.runtime.reload import changed

_NODE_BYTES_MIN = 64 * KIB  # less is useless for a node, and plausible as a number of megabytes
_CHANNEL_BYTES_MIN = 4 * KIB
_MINUTE_MS = 60_000
_SHORT_AGE_MINUTES_MAX = 12  # a longer age is more likely meant as minutes
# No wildcard, as in a prefix; the start of a regular expression or of a negation; or several globs in one.
_NO_GLOB = re.compile(r"^[^*?\[]*$|^[!^]|\*[, ]")
_OF_NODES = ("[[", "node.", "peer.", "sentinel.", "acl.", "history.", "durable.", "limits.failed_logins")
_OF_EDGES = ("node.leave", "node.relative_to", "node.data", "node.container")  # the image sets the last two
RuleOf = Callable[[bytes], ChannelRule]
_LIKELY = (ascii_lowercase + digits).encode()


def node_warnings(config: Config, environ: Mapping[str, str] = os.environ) -> list[str]:
    """Returns a line of warning for each setting of a node that is valid, but probably not meant."""
    of_apps = [*without_app(config), *_of_apps(config)]
    if not config.app and not (listen := config.http.listen).is_loopback:
        of_apps.insert(
            0, f"http.listen: {listen} admits no browsers until you configure an [[app]] or run `riverbus app add`"
        )
    return [
        *_small_sizes(config),
        *memory_warnings(config).values(),
        *of_apps,
        *_of_patterns(config),
        *_short_ages(config),
        *_of_destination(config),
        *_of_container(config, environ),
    ]


def edge_warnings(config: Config) -> list[str]:
    """Returns a line of warning for each setting of an edge that is ignored, or probably not meant."""
    of_nodes = [name for name in changed(Config(), config) if name.startswith(_OF_NODES) and name not in _OF_EDGES]
    unused = [f"{name}: applies only to nodes, so an edge ignores it" for name in of_nodes]
    return [*_small_sizes(config), *unused]


def _of_patterns(config: Config) -> Iterator[str]:
    """Warns of patterns that probably match no key. They cost no data, but a full cache then refuses writes."""
    for pattern in config.eviction.patterns:
        if _NO_GLOB.search(pattern):
            yield f"eviction.patterns: {echoed(pattern)} is read as one glob for whole keys, such as cache:*"


def _short_ages(config: Config) -> Iterator[str]:
    """Warns of history on disk that lasts a few minutes, since `3m` may have been meant as months."""
    for number, rule in enumerate(config.channel):
        minutes, rest_ms = divmod(rule.history.age or 0, _MINUTE_MS)
        is_on_disk = (rule.storage or config.history.storage) == "disk"
        if is_on_disk and not rest_ms and 0 < minutes <= _SHORT_AGE_MINUTES_MAX:
            yield f"channel.{number}.history.age: is only {minutes} min; for months, write {30 * minutes}d"


def _of_destination(config: Config) -> Iterator[str]:
    to = config.backup.to or ""
    has_list_or_comment = to.count("://") > 1 or " #" in to
    if has_list_or_comment:
        yield f"backup.to: {echoed(to)} is read as one destination, because lists and comments are not supported"


def _of_container(config: Config, environ: Mapping[str, str]) -> Iterator[str]:
    if not config.node.container:
        return
    if not is_on_volume(config.node.data):
        yield f"node.data: {config.node.data} is on no volume, so the data is lost with this container: mount one there"
    if environ.get(LOGIN_PASSWORD) and not config.user:
        yield f"{LOGIN_PASSWORD}: is used only by client commands here: to require a password, set {RESP_PASSWORD}"


def _of_apps(config: Config) -> Iterator[str]:
    for number, app in enumerate(config.apps):
        if trim_secret(app.secret) != app.secret:
            yield (
                f"app.{number}.secret: begins or ends with a space or an invisible character. Backends may omit that "
                "character, but the first attempt to deliver a webhook is signed with it"
            )
        for origin in app.origins:
            if origin.lower().startswith(("ws://", "wss://")):
                yield f"app.{number}.origins: {origin} matches no browser, because browsers send the page's origin: https://..."


def _small_sizes(config: Config) -> Iterator[str]:
    sizes = [
        ("limits.memory", config.limits.memory, _NODE_BYTES_MIN),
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
        *((f"app.{n}.history_bytes", app.history_bytes, _CHANNEL_BYTES_MIN) for n, app in enumerate(config.app)),
    ]
    for name, size, least in sizes:
        if size and size < least:
            yield f'{name}: is only {size} bytes; for more, write a unit, such as "{size}MiB"'


def missed_rule(rule_of: RuleOf, app: App, name: bytes) -> str | None:
    """The pattern of the rule that would hold for the app's channel `name`, if the app had no prefix.

    None if it holds anyway, or if somebody has given the channel a rule with the prefix.
    """
    if CHANNEL_NAME.fullmatch(name.decode(errors="replace")) is None:
        return None
    meant, holding = rule_of(name).match, rule_of(app.prefix + name).match
    is_missed = meant not in (holding, "*") and not holding.encode().startswith(literal(app.prefix))
    return meant if is_missed else None


def advice(pattern: str, app: App, name: bytes) -> str:
    """Returns the warning about a rule that misses an app's channel.

    It advises a copy of the rule, because the rule itself may hold for channels of Redis clients.
    """
    return (
        f"the rule for {redis_word(pattern.encode())} does not apply to app {app.id}, whose channel {name.decode()} is "
        f'{redis_word(app.prefix + name)} on the bus: if the rule is only for Redis clients, give it app = "". To '
        f'limit the app to what the rule retains, add a copy after the other rules, with app = "{app.id}" (in '
        f"BUS.RULE, APP {app.id})"
    )


def without_app(config: Config) -> Iterator[str]:
    """A warning for each rule that does not say whom it is for, and misses the channels of all apps."""
    view, apps = ClusterView(1, lambda _: 0), config.apps
    view.set_rules(0, rules_of(config, 1))
    for number, channel in enumerate(config.channel):
        name = Glob(channel.match.encode()).example(_LIKELY, b"1")
        if apps and channel.app is None and all(missed_rule(view.rule_of, app, name) == channel.match for app in apps):
            yield f"channel.{number}: {advice(channel.match, apps[0], name)}"

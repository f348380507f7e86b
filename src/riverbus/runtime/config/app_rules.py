"""Finds rules that seem meant for an app's channels, and miss them because those begin with the app's prefix.

In a configuration it can only go by a rule's pattern. A running node goes by the channels that get messages
(runtime/admin/patrol.py), and so it also finds the rules of BUS.RULE.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from string import ascii_lowercase, digits

from riverbus.core.model.glob import Glob, bytes_allowed, literal
from riverbus.core.model.rules import ChannelRule
from riverbus.core.ports.view import ClusterView
from riverbus.messages.pusher import CHANNEL_NAME, App
from riverbus.quoting import redis_word
from riverbus.runtime.config.apps import apps_of
from riverbus.runtime.config.channel_rules import rules_of
from riverbus.runtime.config.config import Config

RuleOf = Callable[[bytes], ChannelRule]
_LIKELY = (ascii_lowercase + digits).encode()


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
    """A copy, because the rule itself may hold for channels of Redis clients."""
    return (
        f"the rule for {redis_word(pattern.encode())} does not hold for app {app.id}, whose channel {name.decode()} is "
        f'{redis_word(app.prefix + name)} on the bus: if it is only for Redis clients, give it app = "". If the app '
        f'is to keep what it says and no more, add a copy after the other rules, with app = "{app.id}" (in BUS.RULE, '
        f"APP {app.id})"
    )


def without_app(config: Config) -> Iterator[str]:
    """A warning for each rule that does not say whom it is for, and misses the channels of all apps."""
    view, apps = ClusterView(1, lambda _: 0), apps_of(config.app)
    view.set_rules(0, rules_of(config, 1))
    for number, channel in enumerate(config.channel):
        name = _example(channel.match)
        if channel.app is None and all(missed_rule(view.rule_of, app, name) == channel.match for app in apps):
            yield f"channel.{number}: {advice(channel.match, apps[0], name)}"


def _example(pattern: str) -> bytes:
    """A name that the pattern matches."""

    def text(allowed: Iterable[bytes]) -> bytes:
        return bytes(next((byte for byte in _LIKELY if byte in each), each[0]) for each in allowed if each)

    return b"1".join(text(bytes_allowed(segment)) for segment in Glob(pattern.encode()).segments)

"""The parts of a configuration that should be equal on all nodes: the channel rules, and a text for comparison."""

from __future__ import annotations

import hmac

import msgspec
from msgspec import UNSET

from riverbus.core.model.eviction import EVICTION_IN_DOUBT, Eviction
from riverbus.core.model.glob import literal
from riverbus.core.model.rules import APART, LIMITS, ChannelRule, Rules, cache_rule
from riverbus.limits import NODE_RETAINED_BYTES_DEFAULT
from riverbus.runtime.config.apps import AppSection
from riverbus.runtime.config.config import Config
from riverbus.runtime.config.passwords import normalized
from riverbus.runtime.config.sections import ChannelHistory
from riverbus.runtime.config.suspect_settings import Action
from riverbus.runtime.config.text import texts_of
from riverbus.runtime.config.units import format_bytes
from riverbus.runtime.config.users import User


def rules_of(config: Config, shards: int) -> Rules:
    """The configuration's channel rules, completed by [history]. Behind them, each app has one for cache channels."""
    default = config.history
    channels = tuple(
        ChannelRule(
            match=config.pattern_of(channel),
            count=default.count if channel.history.count is None else channel.history.count,
            age_ms=default.age if channel.history.age is None else channel.history.age,
            bytes=default.bytes if channel.history.bytes is None else channel.history.bytes,
            durability=channel.durability,
            window_ms=channel.window,
            payload=channel.payload,
            streams=channel.streams or UNSET,
            storage=channel.storage or UNSET,
            omitted=_omitted(channel.history) or UNSET,
        )
        for channel in config.channel
    )
    rest = ChannelRule(
        count=default.count,
        age_ms=default.age,
        bytes=default.bytes,
        streams=_stated_streams(config) or UNSET,
        storage=default.storage or UNSET,
    )
    cached = tuple(cache_rule(literal(app.app().prefix).decode(), rest) for app in config.app)
    return Rules(channels=channels + cached, default=rest, shard_bytes_max=max(1, _budget_of(config) // shards))


def _omitted(history: ChannelHistory) -> tuple[str, ...]:
    values = history.count, history.age, history.bytes
    return tuple(name for name, value in zip(LIMITS, values, strict=True) if value is None)


def eviction_of(config: Config) -> Eviction:
    section = config.eviction
    return Eviction(section.policy, section.databases, tuple(pattern.encode() for pattern in section.patterns))


def stated_of(config: Config, secret: bytes) -> dict[str, str]:
    """Settings that should be equal on all nodes, by name. `secret` is the cluster's."""
    secret = normalized(secret)
    stated = {**texts_of("history", config.history), **texts_of("durable", config.durable)}
    # An older release does not state the following, and has the same configuration as long as they are not set.
    if _stated_streams(config) != APART:
        del stated["history.streams"]
    if config.history.storage is None:
        del stated["history.storage"]
    if config.limits.stored:
        stated["limits.stored"] = format_bytes(config.limits.stored)
    if eviction_of(config) != Eviction():
        stated |= texts_of("eviction", config.eviction)
    if in_doubt := [doubt.name for doubt in config.doubts if Action.EVICTION in doubt.suspends]:
        stated[EVICTION_IN_DOUBT] = ", ".join(in_doubt)
    stated["limits.retained"] = format_bytes(_budget_of(config))
    for number, channel in enumerate(config.channel, 1):
        rest = channel.model_dump_json(exclude={"match", "app"}, exclude_defaults=True)
        stated[f"[[channel]] {number}"] = f"{config.pattern_of(channel)} {rest}"
    stated |= {f"[[app]] {app.id}": _app_text(app, secret) for app in config.app}
    return stated | {f"[[user]] {user.name}": _user_text(user, secret) for user in config.user}


def _stated_streams(config: Config) -> str | None:
    """Returns `history.streams` if the configuration states it. Otherwise the format version in force decides."""
    return config.history.streams if "streams" in config.history.model_fields_set else None


def _budget_of(config: Config) -> int:
    """Returns the budget for retained data that this node states to the others.

    Without a setting all nodes state the same, whatever their memory: core/model/rules.py lowers it.
    """
    return config.limits.retained or NODE_RETAINED_BYTES_DEFAULT


def _app_text(app: AppSection, secret: bytes) -> str:
    """Like `_user_text`, for an app."""
    secrets = hmac.digest(secret, "\n".join(app.app().stated_secrets).encode(), "sha256")[:4].hex()
    # 0.9 states client_events only if it is off, and equal settings must compare as equal during an upgrade.
    stated = app.model_dump(mode="json", exclude={"id", "secret", "old_secret"}, exclude_defaults=True)
    if not stated.pop("client_events", False):
        stated["client_events"] = False
    rest = msgspec.json.encode({name: stated[name] for name in AppSection.model_fields if name in stated}).decode()
    return f"{rest} secrets #{secrets}"


def _user_text(user: User, secret: bytes) -> str:
    """A user as text. The digest of the passwords needs the secret, so nobody can guess the passwords from it."""
    passwords = "\n".join(sorted([*user.plain(), *user.digests(), str(user.slow())]))
    digest = hmac.digest(secret, passwords.encode(), "sha256")[:4].hex()
    return f"{'on' if user.enabled else 'off'} {user.rules} passwords #{digest}"

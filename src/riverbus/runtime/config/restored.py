"""Keeps an omission in a restored node's configuration from dropping messages, or from letting strangers in.

What the configuration states always holds. History settings that it omits keep the old cluster's values, if those keep
more. Configured passwords are in no backup, so a node that lacks them does not start.
"""

from __future__ import annotations

from pathlib import Path

import structlog

from riverbus.core.model.rules import ChannelRule
from riverbus.runtime.config.channel_rules import rules_of
from riverbus.runtime.config.config import Config, ConfigError
from riverbus.runtime.config.sections import Channel, ChannelHistory
from riverbus.runtime.disk.restore import LEGACY_NAME, Legacy, read_legacy
from riverbus.runtime.reload import changed

log = structlog.get_logger("riverbus.node")

_UNKNOWN_GUARDS = (
    "this data was restored from a cluster that had a configuration, and its backup does not say whether that had "
    "passwords: pass the old file with --config. To admit everybody, pass one with a [[user]] whose rules are "
    '"nopass ~* &* +@all"'
)


def guards_of(config: Config) -> tuple[str, ...]:
    """The settings that keep strangers out. None do if Redis clients need neither a password nor a certificate."""
    is_guarded = config.tls.asks_for_certificates or any(not user.is_nopass for user in config.user)
    return _stated_guards(config) if is_guarded else ()


def _stated_guards(config: Config) -> tuple[str, ...]:
    stated = {
        "[[user]]": config.user,
        "tls.ca": config.tls.ca,
        "admin.token": config.admin.token,
        "[[app]]": config.app,
    }
    return tuple(name for name, value in stated.items() if value)


def completed(config: Config, data: Path) -> Config:
    """The configuration with which a node runs in this directory. Raises ConfigError."""
    way_out = f"To start without the old cluster's settings, delete {data / LEGACY_NAME}"
    try:
        legacy = read_legacy(data)
    except (OSError, ValueError) as error:
        raise ConfigError([f"{LEGACY_NAME} can't be read: {error}. {way_out}"]) from None
    if legacy is None:
        return config
    if lacking := ", ".join(name for name in legacy.guards or () if name not in _stated_guards(config)):
        problem = f"this data was restored from a cluster that had {lacking}, which this configuration lacks"
        raise ConfigError([f"{problem}: pass the old cluster's file with --config, or set its variables. {way_out}"])
    if legacy.guards is None and not _stated_guards(config):
        if _lacks_old_file(config, legacy):
            raise ConfigError([_UNKNOWN_GUARDS])
        log.warning("this restored node has no configured users: if the old cluster had any, pass its --config")
    whole = _with_channels(_with_history(config, legacy), legacy)
    if inherited := changed(config, whole):
        log.warning(
            "omitted settings keep the values of the backup: add them to the configuration",
            settings=inherited,
            file=str(data / LEGACY_NAME),
        )
    return whole


def _lacks_old_file(config: Config, legacy: Legacy) -> bool:
    """True if the old cluster had other history rules, and this configuration states none.

    History rules are the only trace of a configuration in a backup below level 6.
    """
    rules = rules_of(config, 1).with_omitted()
    states_rules = bool(config.channel or config.history.model_fields_set)
    return not states_rules and (legacy.history != rules.default or not set(legacy.channels) <= set(rules.channels))


def _limits_of(rule: ChannelRule) -> dict[str, int]:
    return {"count": rule.count, "age": rule.age_ms, "bytes": rule.bytes}


def _choices_of(rule: ChannelRule | Channel) -> dict[str, str]:
    return {key: word for key, word in (("streams", rule.streams), ("storage", rule.storage)) if word}


def _with_history(config: Config, legacy: Legacy) -> Config:
    history = config.history
    omitted = {key: old for key, old in _limits_of(legacy.history).items() if key not in history.model_fields_set}
    more: dict[str, int | str] = {key: old for key, old in omitted.items() if old > getattr(history, key)}
    more |= {key: old for key, old in _choices_of(legacy.history).items() if key not in history.model_fields_set}
    return config.model_copy(update={"history": history.model_copy(update=more)})


def _with_channels(config: Config, legacy: Legacy) -> Config:
    """Returns the configuration with what it omits of the old cluster's channel rules.

    The first match holds, so an omitted rule goes in front of those that followed it.
    """
    channels, old_default = list(config.channel), _limits_of(legacy.history)
    of_apps = {rule.match for rule in rules_of(config, 1).channels[len(channels) :]}
    at = len(channels)
    for rule in reversed(legacy.channels):
        own = {key: value for key, value in _limits_of(rule).items() if value != old_default[key]}
        more = {key: value for key, value in own.items() if value > getattr(config.history, key)}
        matches = [config.pattern_of(channel) for channel in channels]
        if rule.match in matches:
            index = matches.index(rule.match)
            history = channels[index].history
            history = history.model_copy(update=more | history.model_dump(exclude_none=True))
            kept = {"history": history, **_choices_of(rule), **_choices_of(channels[index])}
            channels[index], at = channels[index].model_copy(update=kept), min(at, index)
        elif rule.match not in of_apps and (more or _choices_of(rule) or at < len(channels)):
            history = ChannelHistory().model_copy(update=more)
            channels.insert(at, Channel(match=rule.match, history=history).model_copy(update=_choices_of(rule)))
    return config.model_copy(update={"channel": tuple(channels)})

"""Computes the rule that results from BUS.RULE SET, in which omitted fields keep their values.

A rule that drops messages cannot be undone, so an omitted field must never make a channel retain less. If the pattern
already has a commanded rule, the omitted fields come from that rule. A new pattern takes its channels from the rules
that applied to them so far, and its omitted fields come from those rules. For example, if `chat.*` is configured with a
count of 50,000, then `BUS.RULE SET chat.eu.* AGE 30d` and `BUS.RULE SET * AGE 30d` both have that count.

A limit that none of those rules states stays `omitted`, so that each app's own default still applies (rule_index.py).
"""

from __future__ import annotations

from msgspec import UNSET
from msgspec.structs import replace

from riverbus.commands import RuleChange
from riverbus.core.model.glob import covers, may_overlap
from riverbus.core.model.levels import TENANTS
from riverbus.core.model.rules import DISK, DURABILITIES, LIMITS, ChannelRule, Rules, is_cache_rule


def changed_rule(rules: Rules, change: RuleChange, level: int) -> ChannelRule:
    """Returns the rule that the pattern has after the change. Raises ValueError."""
    match = change.pattern.decode()
    given = {
        "count": change.messages,
        "age_ms": change.age_ms,
        "bytes": change.size,
        "durability": change.durability,
        "window_ms": change.window_ms,
        "payload": change.payload,
        "streams": change.streams,
        "storage": change.storage,
    }
    before = next((rule for rule in rules.commanded if rule.match == match), None) or _inherited(rules, change.pattern)
    stated = {name: value for name, value in given.items() if value is not None}
    omitted = tuple(name for name in before.omitted or () if name not in stated and level >= TENANTS)
    return replace(before, match=match, omitted=omitted or UNSET, **stated)


def _inherited(rules: Rules, pattern: bytes) -> ChannelRule:
    """Returns the values for a new pattern. If it takes channels from several rules, each is the most generous one.

    A commanded rule loses channels to the new rule only if it covers the new pattern. The rule for an app's cache
    channels overlaps most patterns, and therefore counts only for a pattern that matches nothing else.
    """
    sources = []
    # `streams` and `storage` continue to follow the default rule.
    base = replace(rules.default, streams=UNSET, storage=UNSET, omitted=LIMITS)
    for rule in (*rules.commanded, *rules.uncommanded):
        if covers(rule.match.encode(), pattern):
            is_implicit = rule not in rules.commanded and is_cache_rule(rule, rules.default)
            base = replace(rule, omitted=LIMITS) if is_implicit else rule
            break
        loses_channels = rule not in rules.commanded and may_overlap(rule.match.encode(), pattern)
        if loses_channels and not is_cache_rule(rule, rules.default):
            sources.append(rule)
    sources.append(base)
    return replace(
        base,
        count=max(rule.count for rule in sources),
        age_ms=max(rule.age_ms for rule in sources),
        bytes=max(rule.bytes for rule in sources),
        durability=min((rule.durability for rule in sources), key=DURABILITIES.index),
        window_ms=max(rule.window_ms for rule in sources),
        payload=max(rule.payload for rule in sources),
        omitted=tuple(name for name in LIMITS if all(name in (rule.omitted or ()) for rule in sources)),
        storage=DISK if any(rule.storage == DISK for rule in sources) else base.storage,
    )

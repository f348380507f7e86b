"""Says how to let a channel keep more, in a way that makes no channel keep less.

The advice changes the rule that holds, where that rule is. A new rule could shadow one that keeps more, or be shadowed
itself. It names every field, so that the operator sees the whole rule.
"""

from __future__ import annotations

from math import ceil

from msgspec.structs import replace

from riverbus.core.delivery.reports import name_of_text
from riverbus.core.model.glob import literal
from riverbus.core.model.rules import COMMANDED, CONFIGURED, UNLIMITED, ChannelRule
from riverbus.core.sessions.clients import GapReport
from riverbus.quoting import redis_word
from riverbus.units import format_bytes, format_duration

_UNLESS = "unless a client trimmed or erased the messages, or a warning reports that history is being cut"


def cure_of(gap: GapReport) -> str:
    rule = gap.rule
    if gap.needed_s * 1000 > rule.age_ms:
        raised, longer = "age", replace(rule, age_ms=ceil(gap.needed_s) * 1000)
    else:
        count, size = (min(max(1, 2 * limit), UNLIMITED) for limit in (rule.count, rule.bytes))
        raised, longer = "count and bytes", replace(rule, count=count, bytes=size)
    pattern = rule.match.encode()
    if gap.rule_source == CONFIGURED:
        age, size_text = format_duration(longer.age_ms), format_bytes(longer.bytes)
        history = f'history = {{ count = {longer.count}, age = "{age}", bytes = "{size_text}" }}'
        how = f"on all nodes, set {history} in the [[channel]] rule for {redis_word(pattern)}, and reload"
    else:  # only the default rule matches, unless this one was commanded
        how = _command(pattern if gap.rule_source == COMMANDED else literal(name_of_text(gap.channel)), longer)
    return f"{_UNLESS}, raise the {raised} of the channel's history: {how}"


def _command(pattern: bytes, rule: ChannelRule) -> str:
    options = {
        "COUNT": rule.count,
        "AGE": format_duration(rule.age_ms),
        "BYTES": format_bytes(rule.bytes),
        "DURABILITY": rule.durability,
        "WINDOW": format_duration(rule.window_ms),
        "PAYLOAD": format_bytes(rule.payload),
        **{name: word for name, word in (("STREAMS", rule.streams), ("STORAGE", rule.storage)) if word},
    }
    return f"BUS.RULE SET {redis_word(pattern)} {' '.join(f'{name} {value}' for name, value in options.items())}"

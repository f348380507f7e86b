"""Finds the rule that holds for a channel (rules.py).

The first rule that matches the name decides. A limit that this rule has `omitted` comes from the channel's app instead,
if the app sets it. An omitted age is also never below that of Pusher's cache, for a cache channel. The default rule and
the rules for cache channels omit all limits.
"""

from __future__ import annotations

from msgspec.structs import replace

from riverbus._native import GlobIndex, Owners
from riverbus.core.model.rules import CACHE_AGE_MS, LIMITS, AppHistory, ChannelRule, Rules, is_cache_rule

Key = tuple[int, int, int, int]  # the position of a rule in `Rules.in_order`, and the count, age and bytes that hold


class RuleIndex:
    def __init__(self, rules: Rules) -> None:
        self.in_order = rules.in_order
        self._positions = GlobIndex((rule.match.encode(), at) for at, rule in enumerate(self.in_order[:-1]))
        self._default = len(self.in_order) - 1
        uncommanded = enumerate(rules.uncommanded, len(rules.commanded))
        self._of_caches = {at for at, rule in uncommanded if is_cache_rule(rule, rules.default)}
        self._omitted = [rule.omitted or () for rule in self.in_order]
        for at in (*self._of_caches, self._default) if rules.of_apps else ():
            self._omitted[at] = LIMITS
        self._apps = (AppHistory(b""), *(rules.of_apps or ()))
        self._owners = Owners([(app.prefix, number) for number, app in enumerate(self._apps) if number])
        self.keys: list[Key] = [(at, it.count, it.age_ms, it.bytes) for at, it in enumerate(self.in_order)]

    def key_of(self, name: bytes) -> Key:
        """Returns what identifies the rule of a channel. Apps with equal limits share a key."""
        matching = self._positions.matching(name)
        at = matching[0] if matching else self._default
        if not (omitted := self._omitted[at]):
            return self.keys[at]
        app = self._apps[self._owners.find(name)]
        _, count, age_ms, size = self.keys[at]
        if app.count is not None and "count" in omitted:
            count = app.count
        if app.bytes is not None and "bytes" in omitted:
            size = app.bytes
        if "age_ms" in omitted:
            age_ms = age_ms if app.age_ms is None else app.age_ms
            age_ms = age_ms if self._of_caches.isdisjoint(matching) else max(age_ms, CACHE_AGE_MS)
        return at, count, age_ms, size

    def rule(self, key: Key) -> ChannelRule:
        at, count, age_ms, size = key
        rule = self.in_order[at]
        return rule if key is self.keys[at] else replace(rule, count=count, age_ms=age_ms, bytes=size)

    def find(self, name: bytes) -> ChannelRule:
        return self.rule(self.key_of(name))

    def longest_ages_ms(self) -> list[int]:
        """Returns for each rule the longest age that any of its channels may have."""
        of_caches = CACHE_AGE_MS if self._of_caches else 0
        other_ms = max([of_caches, *(app.age_ms or 0 for app in self._apps)])
        pairs = zip(self.in_order, self._omitted, strict=True)
        return [max(rule.age_ms, other_ms) if "age_ms" in omitted else rule.age_ms for rule, omitted in pairs]

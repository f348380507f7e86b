"""The sessions' copy of the replicated configuration, such as the channel rules and the users.

Sessions consult this data for almost every command. The replicas push each change into the copy, so that reading it
needs no query.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping

from riverbus._native import GlobIndex
from riverbus.core.access.apps import AppTable
from riverbus.core.access.replicated import AclState
from riverbus.core.access.revocations import Revocations
from riverbus.core.model.known_scripts import ScriptTable
from riverbus.core.model.levels import LEVEL_MIN
from riverbus.core.model.long_names import NameCache
from riverbus.core.model.rules import QUORUM, ChannelRule, Rules
from riverbus.limits import MESSAGE_BYTES_MAX, RULE_MEMO_MAX


class ClusterView:
    def __init__(self, shards: int, shard_of: Callable[[bytes], int]) -> None:
        self.shards = range(shards)
        self.levels = [LEVEL_MIN] * shards
        self.level = LEVEL_MIN  # the lowest of them
        self.rules = [Rules()] * shards  # those in force
        self.users = AclState()
        self.revocations = Revocations()
        self.apps = AppTable()  # empty at a gateway
        self.scripts = ScriptTable()  # empty at a gateway
        self.settings: Mapping[bytes, bytes] = {}  # changed by CONFIG SET
        self.has_special_rules = False  # some rule limits payloads, or has a durability other than quorum
        self.full_shards: set[int] = set()  # these take no more writes now (sessions/backpressure.py)
        self._indexes = [_RuleIndex(Rules())] * shards
        self._found = NameCache(lambda channel: self._indexes[shard_of(channel)].find(channel), RULE_MEMO_MAX)
        self.rule_of = self._found.__getitem__

    def set_rules(self, shard: int, rules: Rules) -> None:
        self._indexes[shard] = self._indexes[self.rules.index(rules)] if rules in self.rules else _RuleIndex(rules)
        self.rules[shard] = rules
        self.has_special_rules = any(index.is_special for index in self._indexes)
        self._found.clear()


class _RuleIndex:
    def __init__(self, rules: Rules) -> None:
        *with_pattern, self._default = rules.in_order
        self._rules = GlobIndex((rule.match.encode(), rule) for rule in with_pattern)
        self.is_special = any(rule.durability != QUORUM or rule.payload < MESSAGE_BYTES_MAX for rule in rules.in_order)

    def find(self, channel: bytes) -> ChannelRule:
        matching = self._rules.matching(channel)
        return matching[0] if matching else self._default

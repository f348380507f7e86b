"""The sessions' copy of the replicated configuration, such as the channel rules and the users.

Sessions consult this data for almost every command. The replicas push each change into the copy, so that reading it
needs no query.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping

from riverbus.core.access.apps import AppTable
from riverbus.core.access.replicated import AclState
from riverbus.core.access.revocations import Revocations
from riverbus.core.model.known_scripts import ScriptTable
from riverbus.core.model.levels import LEVEL_MIN
from riverbus.core.model.long_names import NameCache
from riverbus.core.model.rule_index import RuleIndex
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
        self._indexes = [RuleIndex(Rules())] * shards
        self._found = NameCache(lambda channel: self._indexes[shard_of(channel)].find(channel), RULE_MEMO_MAX)
        self.rule_of = self._found.__getitem__

    def set_rules(self, shard: int, rules: Rules) -> None:
        self._indexes[shard] = self._indexes[self.rules.index(rules)] if rules in self.rules else RuleIndex(rules)
        self.rules[shard] = rules
        self.has_special_rules = any(_is_special(rule) for index in set(self._indexes) for rule in index.in_order)
        self._found.clear()


def _is_special(rule: ChannelRule) -> bool:
    return rule.durability != QUORUM or rule.payload < MESSAGE_BYTES_MAX

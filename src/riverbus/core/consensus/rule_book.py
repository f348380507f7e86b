"""Tells a node's publishes which channel rules hold. They ask only while some rule is special.

A special rule sets another durability than `quorum`, or a limit for payloads. The rules are those that this node's
replicas have applied. The rule of a channel is remembered until rules change.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import TYPE_CHECKING

from riverbus.limits import RULE_MEMO_MAX

if TYPE_CHECKING:
    from riverbus.core.state.machine import StateMachine
    from riverbus.core.state.rules import ChannelRule


class RuleBook:
    def __init__(self) -> None:
        self._known: dict[bytes, ChannelRule] = {}

    def renew(self, machines: Iterable[StateMachine]) -> bool:
        """Call it when other rules hold in a shard, or a snapshot has replaced it. True if some rule is special."""
        self._known.clear()
        return any(machine.has_special_rules for machine in machines)

    def rule_of(self, machine: StateMachine, channel: bytes) -> ChannelRule:
        rule = self._known.get(channel)
        if rule is None:
            if len(self._known) >= RULE_MEMO_MAX:
                self._known.clear()
            rule = self._known[channel] = machine.rule_of(channel)
        return rule

"""BUS.RULE: rules for channels, commanded at any node, that hold on all.

SET and DEL are carried out in shard 0 and then, before they are answered, taken over by every other shard. If one of
these has no leader, the answer is an error, and the rule holds there all the same once it has one (upkeep.py): to
repeat the command is safe. GET and LIST are read behind a barrier, so that every node says the same.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from riverbus.commands import BusRuleGet, BusRuleList, RuleDel, RulesCopy, RuleSet, RuleSetStorage, RuleSetStreams
from riverbus.core.handlers.reads import read_shards
from riverbus.core.queries import LatestRules
from riverbus.core.rules import COMMANDED, CONFIGURED, DEFAULT, RULES_SHARD, ChannelRule, commanded_to_bytes
from riverbus.core.sessions.writing import Plan, write_by_plan
from riverbus.core.writes import first_error
from riverbus.messages import Reply

if TYPE_CHECKING:
    from riverbus.core.sessions.session import Session


def change(session: Session, command: RuleSet | RuleSetStreams | RuleSetStorage | RuleDel) -> Reply:
    def plan() -> Plan:
        results = yield {RULES_SHARD: command}
        others = [shard for shard in session.backend.view.shards if shard != RULES_SHARD]
        if first_error(results) or not others:
            return results[0]
        rules = session.backend.query(RULES_SHARD, LatestRules())
        copies = yield dict.fromkeys(others, RulesCopy(rules.version, commanded_to_bytes(rules)))
        return first_error(copies) or results[0]

    return write_by_plan(session, command, plan())


def get(session: Session, command: BusRuleGet) -> Reply:
    def produce() -> Reply:
        rules = session.backend.query(RULES_SHARD, LatestRules())
        found = [rule for rule in rules.commanded if rule.match.encode() == command.pattern]
        return _shown(rules.completed(found[0]), COMMANDED) if found else None

    return read_shards(session, (RULES_SHARD,), produce)


def list_(session: Session, _: BusRuleList) -> Reply:
    """Lists the rules in order of precedence: the first that matches a channel holds for it."""

    def produce() -> Reply:
        rules = session.backend.query(RULES_SHARD, LatestRules())
        shown = [_shown(rules.completed(rule), COMMANDED) for rule in rules.commanded]
        shown += [_shown(rules.completed(rule), CONFIGURED) for rule in rules.channels]
        return [*shown, _shown(rules.default, DEFAULT)]

    return read_shards(session, (RULES_SHARD,), produce)


def _shown(rule: ChannelRule, source: str) -> Reply:
    return {
        b"pattern": rule.match.encode(),
        b"count": rule.count,
        b"age": rule.age_ms,
        b"bytes": rule.bytes,
        b"durability": rule.durability.encode(),
        b"window": rule.window_ms,
        b"payload": rule.payload,
        b"source": source.encode(),
        **({b"streams": rule.streams.encode()} if rule.streams else {}),
        **({b"storage": rule.storage.encode()} if rule.storage else {}),
    }

"""Handles BUS.RULE, which manages channel rules. A rule can be set at any node and applies to the whole cluster.

SET and DEL are first applied in shard 0. The change is then copied to every other shard before the client receives a
reply. If one of the other shards has no leader, the client receives an error, but background maintenance copies the
rule as soon as that shard has a leader again. Repeating the command is safe.

GET and LIST wait for a read index, so every node returns the same answer.
"""

from __future__ import annotations

from riverbus.commands import BusRuleGet, BusRuleList, BusRuleOfApp, RuleChange, RuleDel, RulesCopy
from riverbus.core.handlers.reads import read_shards
from riverbus.core.model.glob import literal
from riverbus.core.model.rules import (
    COMMANDED,
    CONFIGURED,
    DEFAULT,
    RULES_SHARD,
    ChannelRule,
    commanded_to_bytes,
)
from riverbus.core.ports.queries import LatestRules
from riverbus.core.ports.writes import first_error
from riverbus.core.sessions.session import Session
from riverbus.core.sessions.writing import Plan, write_by_plan
from riverbus.limits import PATTERN_BYTES_MAX
from riverbus.messages import ErrorReply, Reply

_NO_APP = ErrorReply("ERR there is no app with this id")
_TOO_LONG = ErrorReply(f"ERR with the app's prefix, the pattern is longer than {PATTERN_BYTES_MAX} bytes")


def change(session: Session, command: RuleChange | RuleDel) -> Reply:
    def plan() -> Plan:
        results = yield {RULES_SHARD: command}
        others = [shard for shard in session.backend.view.shards if shard != RULES_SHARD]
        if first_error(results) or not others:
            return results[0]
        rules = session.backend.query(RULES_SHARD, LatestRules())
        copies = yield dict.fromkeys(others, RulesCopy(rules.version, commanded_to_bytes(rules)))
        return first_error(copies) or results[0]

    return write_by_plan(session, command, plan(), is_alone=True)


def change_for_app(session: Session, command: BusRuleOfApp) -> Reply:
    """Sets or deletes a rule for the channels of an app.

    The log gets the pattern with the app's prefix, so the rule stays with that prefix if the app gets another.
    """
    if isinstance(pattern := _with_prefix(session, command.rule.pattern, command.app), ErrorReply):
        return pattern
    return change(session, command.rule._replace(pattern=pattern))


def get(session: Session, command: BusRuleGet) -> Reply:
    pattern = command.pattern if command.app is None else _with_prefix(session, command.pattern, command.app)
    if isinstance(pattern, ErrorReply):
        return pattern

    def produce() -> Reply:
        rules = session.backend.query(RULES_SHARD, LatestRules())
        found = [rule for rule in rules.commanded if rule.match.encode() == pattern]
        return _shown(session, rules.completed(found[0]), COMMANDED) if found else None

    return read_shards(session, (RULES_SHARD,), produce)


def list_(session: Session, _: BusRuleList) -> Reply:
    """Lists the rules in order of precedence: the first that matches a channel holds for it."""

    def produce() -> Reply:
        rules = session.backend.query(RULES_SHARD, LatestRules())
        shown = [_shown(session, rules.completed(rule), COMMANDED) for rule in rules.commanded]
        shown += [_shown(session, rules.completed(rule), CONFIGURED) for rule in rules.uncommanded]
        return [*shown, _shown(session, rules.default, DEFAULT)]

    return read_shards(session, (RULES_SHARD,), produce)


def _with_prefix(session: Session, pattern: bytes, app_id: bytes) -> bytes | ErrorReply:
    pusher = session.registry.applied.web_clients
    app = pusher.by_id.get(app_id.decode(errors="replace")) if pusher else None
    if app is None:
        return _NO_APP
    whole = literal(app.prefix) + pattern
    return whole if len(whole) <= PATTERN_BYTES_MAX else _TOO_LONG


def _shown(session: Session, rule: ChannelRule, source: str) -> Reply:
    """Returns a rule as the map that BUS.RULE shows."""
    return {
        b"pattern": rule.match.encode(),
        b"count": rule.count,
        b"age": rule.age_ms,
        b"bytes": rule.bytes,
        b"durability": rule.durability.encode(),
        b"window": rule.window_ms,
        b"payload": rule.payload,
        b"source": source.encode(),
        b"streams": rule.streams_at(session.backend.view.level).encode(),
        **({b"storage": rule.storage.encode()} if rule.storage else {}),
    }

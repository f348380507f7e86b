"""Applies the commands that configure the cluster.

These commands change the membership, the format version (`level`), users, settings, channel rules and each shard's
memory quota. They also record restore gaps, the points in a shard's history at which a backup was restored.

Only shard 0 stores the membership, the users and the settings. BUS.RULE also changes the rules in shard 0, and the
other shards then copy those rules. model/rules.py defines what a rule means, and handlers/rules.py distributes the
rules to all shards.
"""

from __future__ import annotations

import msgspec

from riverbus import commands
from riverbus.core.model import membership
from riverbus.core.model.glob import covers
from riverbus.core.model.levels import HISTORY_STARTS, USER_VERSIONS
from riverbus.core.model.rule_changes import changed_rule
from riverbus.core.model.rules import ChannelRule, commanded_from_bytes
from riverbus.core.state.keys.keyspace import Keyspace
from riverbus.limits import RULES_MAX
from riverbus.messages import ID_MIN, OK, START_SEQ, ErrorReply, MessageId, Reply, unreadable

_TOO_MANY_RULES = ErrorReply(f"ERR there are {RULES_MAX} rules already: delete some with BUS.RULE DEL")


def membership_set(space: Keyspace, command: commands.MembershipSet) -> Reply:
    """Replaces the cluster's membership and returns 1, or returns 0 if its version is not the next.

    A compare-and-swap: of two commands based on one version, the first wins. The other must be proposed anew.
    The first membership in a log may succeed the one that the founders stored on disk (runtime/disk/identity.py).
    """
    new = membership.from_bytes(command.table)
    if space.tables.membership is not None and new.version != space.tables.membership.version + 1:
        return 0
    space.tables.membership = new
    return 1


def level_set(space: Keyspace, command: commands.LevelSet) -> Reply:
    """Raises the shard's level, and returns the level in force.

    This is the first proposal in a new shard, so its history starts here: a lower id is of an earlier cluster. An
    upgraded shard does not know its age, and starts at the time 0.
    """
    store = space.store
    if space.level < HISTORY_STARTS <= command.level:
        has_had_messages = store.channels or len(store.tombstones) or store.floor > ID_MIN
        is_new = space.level == 1 and not has_had_messages
        store.start = MessageId(max(0, space.entry.time_ms - 1) if is_new else 0, START_SEQ)
    store.level = max(space.level, command.level)
    return space.level


def unreadable_operation(space: Keyspace, command: commands.Unreadable) -> Reply:
    return ErrorReply(f"ERR {unreadable(command.damage)}")


def mark_restore(space: Keyspace, command: commands.MarkRestore) -> Reply:
    """Records the restore gap of a restored shard and returns 1, or returns 0 if none is due.

    A second leader may propose it again.
    """
    store = space.store
    if not store.restore_gaps.is_due:
        return 0
    store.restore_gaps = store.restore_gaps.with_next(space.entry.time_ms - 1)
    space.tables.cursors.postpone(store.restore_gaps.gaps[-1].pause_ms)
    return 1


def change_users(space: Keyspace, command: commands.AclSetUser | commands.AclDelUser) -> Reply:
    reply = space.tables.users.apply(command, space.entry.index, space.level >= USER_VERSIONS)
    space.tables.recount()
    return reply


def change_settings(space: Keyspace, command: commands.SettingsChange) -> Reply:
    space.tables.settings = {**space.tables.settings, **dict(command.settings)}
    space.entry.wants_events = True  # for the rest of this entry: they may have been turned on
    return OK


# --- rules and memory -------------------------------------------------------------------------------------------------


def rule_change(space: Keyspace, command: commands.RuleChange) -> Reply:
    """Changes the given fields of a channel rule, or adds the rule."""
    try:
        rule = changed_rule(space.store.latest_rules, command, space.level)
    except ValueError as error:
        return _invalid(error)
    commanded = space.store.latest_rules.commanded
    covering = (at for at, each in enumerate(commanded) if covers(each.match.encode(), command.pattern))
    return _put_rule(space, rule, next(covering, len(commanded)))  # behind such a rule, it would never apply


def rule_set(space: Keyspace, command: commands.RuleSet | commands.RuleSetStreams | commands.RuleSetStorage) -> Reply:
    """Adds a channel rule, or replaces all fields of the one with the same pattern."""
    rules = space.store.latest_rules
    streams = storage = ""
    if isinstance(command, commands.RuleSetStorage):
        command, streams, storage = command
    elif isinstance(command, commands.RuleSetStreams):
        command, streams = command
    given = {
        "count": command.messages,
        "age_ms": command.age_ms,
        "bytes": command.size,
        "window_ms": command.window_ms,
        "payload": command.payload,
    }
    changes = {name: value for name, value in given.items() if value is not None}
    try:
        match = command.pattern.decode()
        kept = {"count": rules.default.count, "age_ms": rules.default.age_ms, "bytes": rules.default.bytes}
        rule = ChannelRule(
            match=match,
            durability=command.durability,
            streams=streams or msgspec.UNSET,
            storage=storage or msgspec.UNSET,
            omitted=msgspec.UNSET,
            **{**kept, **changes},
        )
    except ValueError as error:
        return _invalid(error)
    return _put_rule(space, rule, len(rules.commanded))


def _invalid(error: ValueError) -> Reply:
    return ErrorReply(f"ERR {error}".replace("\r", " ").replace("\n", " "))


def _put_rule(space: Keyspace, rule: ChannelRule, position: int) -> Reply:
    """Replaces the commanded rule with the same pattern, or inserts a new commanded rule at `position`."""
    rules = space.store.latest_rules
    known = [each.match for each in rules.commanded]
    if rule.match in known:
        at = known.index(rule.match)
        _change_rules(space, (*rules.commanded[:at], rule, *rules.commanded[at + 1 :]))
    elif len(known) < RULES_MAX:
        _change_rules(space, (*rules.commanded[:position], rule, *rules.commanded[position:]))
    else:
        return _TOO_MANY_RULES
    return OK


def rule_del(space: Keyspace, command: commands.RuleDel) -> Reply:
    commanded = space.store.latest_rules.commanded
    kept = tuple(each for each in commanded if each.match.encode() != command.pattern)
    if len(kept) == len(commanded):
        return 0
    _change_rules(space, kept)
    return 1


def rules_copy(space: Keyspace, command: commands.RulesCopy) -> Reply:
    """Takes the commanded rules of shard 0, if they are newer than this shard's."""
    if command.version > space.store.latest_rules.version:
        _change_rules(space, commanded_from_bytes(command.commanded), command.version)
    return OK


def memory_share(space: Keyspace, command: commands.MemoryShare) -> Reply:
    space.store.take_share(command.size)
    return OK


def _change_rules(space: Keyspace, commanded: tuple[ChannelRule, ...], version: int | None = None) -> None:
    rules = space.store.latest_rules
    version = rules.version + 1 if version is None else version
    space.store.change_rules(msgspec.structs.replace(rules, commanded=commanded, version=version), space.entry.time_ms)

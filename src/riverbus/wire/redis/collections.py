"""Hashes and sets: their parsers and rows. Sorted sets and lists share the parsers of scans, picks and pops."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial

from riverbus import commands
from riverbus.commands import Command
from riverbus.commands.bounds import I64_MAX
from riverbus.limits import REPEATED_PICKS_MAX
from riverbus.wire.redis.grammar import Arguments, at_least
from riverbus.wire.redis.keys import SCAN_OPTIONS, scan_cursor
from riverbus.wire.redis.parsing import (
    SYNTAX_ERROR,
    CommandError,
    LimitError,
    checked_body,
    checked_channel,
    in_range,
    writable_key,
    wrong_arity,
)
from riverbus.wire.redis.row import CommandRow, row

SCAN_USAGE = f"<key> <cursor> {SCAN_OPTIONS.usage}"
pop_count = at_least(0, "ERR value is out of range, must be positive")


def parse_scan_of(command: Callable[..., Command]) -> Arguments:
    return Arguments(command, checked_channel, scan_cursor, options=SCAN_OPTIONS)


def parse_picks(args: list[bytes], option: bytes | None = None) -> tuple[bytes, int | None, bool]:
    """key [count [option]]"""
    if len(args) == 2:
        return checked_channel(args[1]), None, False
    if option is None and len(args) > 3:
        raise CommandError(SYNTAX_ERROR)
    count = in_range(args[2], -I64_MAX, f"ERR value is out of range, value must between {-I64_MAX} and {I64_MAX}")
    has_option = len(args) > 3
    if has_option and (len(args) > 4 or args[3].upper() != option):
        raise CommandError(SYNTAX_ERROR)
    if has_option and abs(count) > I64_MAX // 2:
        raise CommandError("ERR value is out of range")
    if -count > REPEATED_PICKS_MAX:
        raise LimitError(f"ERR value is out of range: the limit of a negative count is {-REPEATED_PICKS_MAX}")
    return checked_channel(args[1]), count, has_option


def parse_hset(args: list[bytes]) -> commands.HSet:
    """HSET | HMSET key field value [field value ...]"""
    name = args[0].lower().decode()
    if len(args) % 2:
        raise wrong_arity(name)
    return commands.HSet(writable_key(args[1]), tuple(map(checked_body, args[2:])), name)


def parse_hrandfield(args: list[bytes]) -> commands.HRandField:
    return commands.HRandField(*parse_picks(args, b"WITHVALUES"))


def parse_srandmember(args: list[bytes]) -> commands.SRandMember:
    return commands.SRandMember(*parse_picks(args)[:2])


# --- the rows of the command table ------------------------------------------------------------------------------------
# fmt: off

_hash = partial(row, group="hash", categories="hash")
_PER_FIELD = "O(log N) for each field"

HASHES: list[CommandRow] = [
    *[
        _hash(parse_hset, "denyoom fast", "2.0.0", _PER_FIELD, summary, "<key> <field> <value> [<field> <value> ...]",
              name=name, key_flags="RW update", layout="key pairs")
        for name, summary in (("hset", "Set fields of a hash."), ("hmset", "HSET that answers OK."))
    ],
    _hash(commands.HSetNx, "denyoom fast", "2.0.0", "O(log N)", "Set a field unless it exists.", key_flags="RW insert"),
    _hash(commands.HDel, "fast", "2.0.0", _PER_FIELD, "Delete fields.", key_flags="RW delete"),
    _hash(commands.HIncrBy, "denyoom fast", "2.0.0", "O(log N)", "Add an integer to a field.",
          key_flags="RW access update"),
    _hash(commands.HIncrByFloat, "denyoom fast", "2.6.0", "O(log N)", "Add a decimal number to a field.",
          key_flags="RW access update"),
    _hash(commands.HGet, "fast", "2.0.0", "O(log N)", "A field's value.", key_flags="RO access"),
    _hash(commands.HMGet, "fast", "2.0.0", _PER_FIELD, "The values of several fields.", key_flags="RO access"),
    *[
        _hash(commands.HGetAll, "", "2.0.0", "O(N)", f"All {what} of a hash.", name=name, key_flags="RO access",
              tips="nondeterministic_output_order")
        for name, what in (("hgetall", "fields and values"), ("hkeys", "fields"), ("hvals", "values"))
    ],
    _hash(commands.HLen, "fast", "2.0.0", "O(1)", "The number of fields.", key_flags="RO"),
    _hash(commands.HExists, "fast", "2.0.0", "O(log N)", "Whether a field exists.", key_flags="RO"),
    _hash(commands.HStrLen, "fast", "3.2.0", "O(log N)", "The length of a field's value.", key_flags="RO"),
    _hash(parse_hrandfield, "", "6.2.0", _PER_FIELD, "Random fields.", "<key> [<count> [WITHVALUES]]",
          key_flags="RO access", tips="nondeterministic_output"),
    _hash(parse_scan_of(commands.HScan), "", "2.8.0", "O(log N + count)", "Iterate over a hash.", SCAN_USAGE,
          key_flags="RO access", tips="nondeterministic_output"),
]

_set = partial(row, group="set", categories="set")
_PER_MEMBER = "O(log N) for each member"

SETS: list[CommandRow] = [
    _set(commands.SAdd, "denyoom fast", "1.0.0", _PER_MEMBER, "Add members to a set.", key_flags="RW insert"),
    _set(commands.SRem, "fast", "1.0.0", _PER_MEMBER, "Remove members.", key_flags="RW delete"),
    _set(Arguments(commands.SPop, checked_channel, optional=pop_count), "fast", "1.0.0", _PER_MEMBER,
         "Remove and return random members.", "<key> [<count>]", key_flags="RW access delete",
         tips="nondeterministic_output"),
    _set(Arguments(commands.SMove, checked_channel, writable_key, checked_body), "fast", "1.0.0", "O(log N)",
         "Move a member to a set of the same shard.", "<source> <destination> <member>", key_flags="RW access delete",
         layout="key key value", later_key_flags="RW insert"),
    _set(commands.SMembers, "", "1.0.0", "O(N)", "All members of a set.", key_flags="RO access",
         tips="nondeterministic_output_order"),
    _set(commands.SCard, "fast", "1.0.0", "O(1)", "The number of members.", key_flags="RO"),
    _set(commands.SIsMember, "fast", "1.0.0", "O(log N)", "Whether a set has a member.", key_flags="RO"),
    _set(commands.SMIsMember, "fast", "6.2.0", _PER_MEMBER, "SISMEMBER for several members.", key_flags="RO access"),
    _set(parse_srandmember, "", "1.0.0", _PER_MEMBER, "Random members.", "<key> [<count>]", key_flags="RO access",
         tips="nondeterministic_output"),
    _set(parse_scan_of(commands.SScan), "", "2.8.0", "O(log N + count)", "Iterate over a set.", SCAN_USAGE,
         key_flags="RO access", tips="nondeterministic_output"),
]

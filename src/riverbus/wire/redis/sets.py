"""The commands on sets: their parsers and their rows."""

from __future__ import annotations

from functools import partial

from riverbus import commands
from riverbus.commands import Command
from riverbus.wire.redis.collections import SCAN_USAGE, parse_picks, parse_scan_of
from riverbus.wire.redis.makers import ONE, row, row_of
from riverbus.wire.redis.parsing import SYNTAX_ERROR, CommandError, checked_body, checked_channel, integer, writable_key
from riverbus.wire.redis.row import CommandRow


def parse_spop(args: list[bytes]) -> Command:
    if len(args) > 3:
        raise CommandError(SYNTAX_ERROR)
    count = integer(args[2], "ERR value is out of range, must be positive", at_least=0) if len(args) > 2 else None
    return commands.SPop(checked_channel(args[1]), count)


def parse_smove(args: list[bytes]) -> Command:
    return commands.SMove(checked_channel(args[1]), writable_key(args[2]), checked_body(args[3]))


def parse_srandmember(args: list[bytes]) -> Command:
    return commands.SRandMember(*parse_picks(args)[:2])


# --- the rows of the command table ------------------------------------------------------------------------------------
# fmt: off

_set = partial(row, group="set", categories="set")
_EACH = "O(log N) for each member"

SETS: list[CommandRow] = [
    row_of(_set, commands.SAdd, "denyoom fast", "1.0.0", _EACH, "Add members to a set.", key_flags="RW insert"),
    row_of(_set, commands.SRem, "fast", "1.0.0", _EACH, "Remove members.", key_flags="RW delete"),
    _set("spop", -2, "write fast", parse_spop, "1.0.0", _EACH, "Remove and return random members.", "<key> [<count>]",
         keys=ONE, key_flags="RW access delete", tips="nondeterministic_output"),
    _set("smove", 4, "write fast", parse_smove, "1.0.0", "O(log N)", "Move a member to a set of the same shard.",
         "<source> <destination> <member>", keys=(1, 2, 1), key_flags="RW access delete", layout="key key value",
         destination_flags="RW insert"),
    row_of(_set, commands.SMembers, "", "1.0.0", "O(N)", "All members of a set.", key_flags="RO access",
           tips="nondeterministic_output_order"),
    row_of(_set, commands.SCard, "fast", "1.0.0", "O(1)", "The number of members.", key_flags="RO"),
    row_of(_set, commands.SIsMember, "fast", "1.0.0", "O(log N)", "Whether a set has a member.", key_flags="RO"),
    row_of(_set, commands.SMIsMember, "fast", "6.2.0", _EACH, "SISMEMBER for several members.", key_flags="RO access"),
    _set("srandmember", -2, "readonly", parse_srandmember, "1.0.0", _EACH, "Random members.", "<key> [<count>]",
         keys=ONE, key_flags="RO access", tips="nondeterministic_output"),
    _set("sscan", -3, "readonly", parse_scan_of(commands.SScan), "2.8.0", "O(log N + count)", "Iterate over a set.",
         SCAN_USAGE, keys=ONE, key_flags="RO access", tips="nondeterministic_output"),
]

"""The commands on hashes: their parsers and their rows."""

from __future__ import annotations

from functools import partial

from riverbus import commands
from riverbus.commands import Command
from riverbus.wire.redis.collections import SCAN_USAGE, parse_picks, parse_scan_of
from riverbus.wire.redis.makers import ONE, row, row_of
from riverbus.wire.redis.parsing import checked_body, writable_key, wrong_arity
from riverbus.wire.redis.row import CommandRow


def parse_hset(args: list[bytes]) -> Command:
    """HSET | HMSET key field value [field value ...]"""
    name = args[0].lower().decode()
    if len(args) % 2:
        raise wrong_arity(name)
    return commands.HSet(writable_key(args[1]), tuple(map(checked_body, args[2:])), name)


def parse_hrandfield(args: list[bytes]) -> Command:
    return commands.HRandField(*parse_picks(args, b"WITHVALUES"))


# --- the rows of the command table ------------------------------------------------------------------------------------
# fmt: off

_hash = partial(row, group="hash", categories="hash")
_EACH = "O(log N) for each field"

HASHES: list[CommandRow] = [
    *[
        _hash(name, -4, "write denyoom fast", parse_hset, "2.0.0", _EACH, summary,
              "<key> <field> <value> [<field> <value> ...]", keys=ONE, key_flags="RW update", layout="key pairs")
        for name, summary in (("hset", "Set fields of a hash."), ("hmset", "HSET that answers OK."))
    ],
    row_of(_hash, commands.HSetNx, "denyoom fast", "2.0.0", "O(log N)", "Set a field unless it exists.",
           key_flags="RW insert"),
    row_of(_hash, commands.HDel, "fast", "2.0.0", _EACH, "Delete fields.", key_flags="RW delete"),
    row_of(_hash, commands.HIncrBy, "denyoom fast", "2.0.0", "O(log N)", "Add an integer to a field.",
           key_flags="RW access update"),
    row_of(_hash, commands.HIncrByFloat, "denyoom fast", "2.6.0", "O(log N)", "Add a decimal number to a field.",
           key_flags="RW access update"),
    row_of(_hash, commands.HGet, "fast", "2.0.0", "O(log N)", "A field's value.", key_flags="RO access"),
    row_of(_hash, commands.HMGet, "fast", "2.0.0", _EACH, "The values of several fields.", key_flags="RO access"),
    *[
        row_of(_hash, commands.HGetAll, "", "2.0.0", "O(N)", f"All {what} of a hash.", fixed={"command": name},
               key_flags="RO access", tips="nondeterministic_output_order")
        for name, what in (("hgetall", "fields and values"), ("hkeys", "fields"), ("hvals", "values"))
    ],
    row_of(_hash, commands.HLen, "fast", "2.0.0", "O(1)", "The number of fields.", key_flags="RO"),
    row_of(_hash, commands.HExists, "fast", "2.0.0", "O(log N)", "Whether a field exists.", key_flags="RO"),
    row_of(_hash, commands.HStrLen, "fast", "3.2.0", "O(log N)", "The length of a field's value.", key_flags="RO"),
    _hash("hrandfield", -2, "readonly", parse_hrandfield, "6.2.0", _EACH, "Random fields.",
          "<key> [<count> [WITHVALUES]]", keys=ONE, key_flags="RO access", tips="nondeterministic_output"),
    _hash("hscan", -3, "readonly", parse_scan_of(commands.HScan), "2.8.0", "O(log N + count)",
          "Iterate over a hash.", SCAN_USAGE, keys=ONE, key_flags="RO access", tips="nondeterministic_output"),
]

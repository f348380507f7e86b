"""The rows of the commands about transactions."""

from __future__ import annotations

from functools import partial

from riverbus import commands
from riverbus.wire.redis.grammar import Arguments
from riverbus.wire.redis.parsing import checked_channel
from riverbus.wire.redis.row import ANY_TIME, CommandRow, row

# fmt: off

_transactions = partial(row, group="transactions", categories="transaction")
_QUICK = f"{ANY_TIME} fast allow_busy"

TRANSACTIONS: list[CommandRow] = [
    _transactions(commands.Multi(), _QUICK, "1.2.0", "O(1)", "Begin to queue commands."),
    _transactions(commands.Exec(), "noscript loading stale skip_slowlog", "1.2.0", "As the queued commands",
                  "Run the queued commands."),
    _transactions(commands.Discard(), _QUICK, "2.0.0", "O(N) over the queued commands", "Forget the queued commands."),
    _transactions(Arguments(commands.Watch, rest=checked_channel), _QUICK, "2.2.0", "O(1) for each key",
                  "Let EXEC fail if a key changes before it.", "<key> [<key> ...]", key_flags="RO"),
    _transactions(commands.Unwatch(), _QUICK, "2.2.0", "O(1)", "Forget the watched keys."),
]

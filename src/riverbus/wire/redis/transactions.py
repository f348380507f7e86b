"""The rows of the commands about transactions."""

from __future__ import annotations

from functools import partial

from riverbus import commands
from riverbus.wire.redis.grammar import Arguments
from riverbus.wire.redis.makers import always, row
from riverbus.wire.redis.parsing import checked_channel
from riverbus.wire.redis.row import CommandRow

# --- the rows of the command table ------------------------------------------------------------------------------------
# fmt: off

_transactions = partial(row, group="transactions", categories="transaction")

TRANSACTIONS: list[CommandRow] = [
    _transactions("multi", 1, "noscript loading stale fast allow_busy", always(commands.Multi()), "1.2.0", "O(1)",
                  "Begin to queue commands."),
    _transactions("exec", 1, "noscript loading stale skip_slowlog", always(commands.Exec()), "1.2.0",
                  "As the queued commands", "Run the queued commands."),
    _transactions("discard", 1, "noscript loading stale fast allow_busy", always(commands.Discard()), "2.0.0",
                  "O(N) over the queued commands", "Forget the queued commands."),
    _transactions("watch", -2, "noscript loading stale fast allow_busy",
                  Arguments(commands.Watch, rest=checked_channel), "2.2.0", "O(1) for each key",
                  "Let EXEC fail if a key changes before it.", keys=(1, -1, 1), key_flags="RO"),
    _transactions("unwatch", 1, "noscript loading stale fast allow_busy", always(commands.Unwatch()), "2.2.0",
                  "O(1)", "Forget the watched keys."),
]

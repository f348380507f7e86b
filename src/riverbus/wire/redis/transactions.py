"""The rows of the commands about transactions."""

from __future__ import annotations

from functools import partial

from riverbus import commands
from riverbus.wire.redis.grammar import Arguments
from riverbus.wire.redis.makers import always, row
from riverbus.wire.redis.parsing import checked_channel
from riverbus.wire.redis.row import CommandRow

# fmt: off

_transactions = partial(row, group="transactions", categories="transaction")

TRANSACTIONS: list[CommandRow] = [
    _transactions("multi", "noscript loading stale fast allow_busy", always(commands.Multi()), "1.2.0", "O(1)",
                  "Begin to queue commands."),
    _transactions("exec", "noscript loading stale skip_slowlog", always(commands.Exec()), "1.2.0",
                  "As the queued commands", "Run the queued commands."),
    _transactions("discard", "noscript loading stale fast allow_busy", always(commands.Discard()), "2.0.0",
                  "O(N) over the queued commands", "Forget the queued commands."),
    _transactions("watch", "noscript loading stale fast allow_busy", Arguments(commands.Watch, rest=checked_channel),
                  "2.2.0", "O(1) for each key", "Let EXEC fail if a key changes before it.", "<key> [<key> ...]",
                  keys=(1, -1, 1), key_flags="RO"),
    _transactions("unwatch", "noscript loading stale fast allow_busy", always(commands.Unwatch()), "2.2.0", "O(1)",
                  "Forget the watched keys."),
]

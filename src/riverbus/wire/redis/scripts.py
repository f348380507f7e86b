"""Scripts: the parsers of EVAL and SCRIPT, and their rows of the table. table.py reads what a script itself calls."""

from __future__ import annotations

from functools import partial

from riverbus import commands
from riverbus.commands import Command
from riverbus.wire.redis.grammar import Arguments
from riverbus.wire.redis.makers import always, container, row
from riverbus.wire.redis.parsing import CommandError, checked_channel, integer
from riverbus.wire.redis.row import CommandRow


def parse_eval(args: list[bytes]) -> Command:
    """EVAL script numkeys [key ...] [argument ...], and its kin"""
    count = integer(args[2])
    if count < 0:
        raise CommandError("ERR Number of keys can't be negative")
    if count > len(args) - 3:
        raise CommandError("ERR Number of keys can't be greater than number of args")
    keys = tuple(map(checked_channel, args[3 : 3 + count]))
    return commands.Eval(args[1], keys, tuple(args[3 + count :]), args[0].lower().decode())


def parse_flush(args: list[bytes]) -> Command:
    """SCRIPT FLUSH [ASYNC | SYNC]"""
    if len(args) > 3 or (len(args) == 3 and args[2].upper() not in (b"ASYNC", b"SYNC")):
        raise CommandError("ERR SCRIPT FLUSH only support SYNC|ASYNC option")
    return commands.ScriptFlush()


# --- the rows of the command table ------------------------------------------------------------------------------------
# fmt: off

_scripting = partial(row, group="scripting", categories="scripting")
_eval = partial(_scripting, key_count_at=2, layout="value numkeys values")
_EVAL = "noscript stale skip_monitor no_mandatory_keys movablekeys"
_KEYS = "RW access update"
_USAGE = "<numkeys> [<key> ...] [<arg> ...]"

SCRIPTS: list[CommandRow] = [
    _eval("eval", _EVAL, parse_eval, "2.6.0", "As the script", "Run a script in Lua.", f"<script> {_USAGE}",
          key_flags=_KEYS),
    _eval("evalsha", _EVAL, parse_eval, "2.6.0", "As the script", "Run a script that the cluster knows.",
          f"<sha1> {_USAGE}", key_flags=_KEYS),
    _eval("eval_ro", f"readonly {_EVAL}", parse_eval, "7.0.0", "As the script", "Run a script that changes nothing.",
          f"<script> {_USAGE}", key_flags="RO access"),
    _eval("evalsha_ro", f"readonly {_EVAL}", parse_eval, "7.0.0", "As the script",
          "Run a script that the cluster knows and that changes nothing.", f"<sha1> {_USAGE}", key_flags="RO access"),
    container(_scripting, "script", "2.6.0", "About the scripts that are known.", [
        _scripting("script|exists", "noscript", Arguments(commands.ScriptExists, rest=bytes), "2.6.0",
                   "O(N) over the digests", "Which scripts the cluster knows.", "<sha1> [<sha1> ...]",
                   tips="request_policy:all_shards response_policy:agg_logical_and"),
        _scripting("script|flush", "noscript", parse_flush, "2.6.0", "O(N) over the scripts",
                   "Let all nodes forget all scripts.", "[ASYNC|SYNC]",
                   tips="request_policy:all_nodes response_policy:all_succeeded"),
        _scripting("script|kill", "noscript allow_busy", always(commands.ScriptKill()), "2.6.0", "O(1)",
                   "Stop the script that this node runs; nothing of it is carried out.",
                   tips="request_policy:all_shards response_policy:one_succeeded"),
        _scripting("script|load", "noscript stale", Arguments(commands.ScriptLoad, bytes), "2.6.0",
                   "O(N) over the script's bytes", "Let all nodes know a script, for EVALSHA.", "<script>",
                   tips="request_policy:all_nodes response_policy:all_succeeded"),
    ]),
]

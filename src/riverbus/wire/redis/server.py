"""Commands about the node: their parsers, which make a command of the arguments, and their rows of the table."""

from __future__ import annotations

from functools import partial

from riverbus import commands
from riverbus.commands import Answered, Command
from riverbus.messages import OK
from riverbus.wire.redis import introspection
from riverbus.wire.redis.grammar import Arguments
from riverbus.wire.redis.makers import always, container, row, with_subcommands
from riverbus.wire.redis.parsing import SYNTAX_ERROR, CommandError, integer, timeout_ms, wrong_subcommand_use
from riverbus.wire.redis.row import CommandRow


def parse_config_set(args: list[bytes]) -> Command:
    """CONFIG SET name value [name value ...]"""
    if len(args) % 2:
        raise CommandError(SYNTAX_ERROR)
    return commands.ConfigSet(tuple(zip(args[2::2], args[3::2], strict=True)))


def parse_function_flush(args: list[bytes]) -> Command:
    """FUNCTION FLUSH [ASYNC | SYNC]: there are no functions, so the answer is OK. Test suites send it."""
    if len(args) > 3:
        raise wrong_subcommand_use("function", args[1])
    if len(args) == 3 and args[2].upper() not in (b"ASYNC", b"SYNC"):
        raise CommandError("ERR FUNCTION FLUSH only supports SYNC|ASYNC option")
    return Answered(OK, "function|flush")


# --- the rows of the command table ------------------------------------------------------------------------------------
# fmt: off

_server = partial(row, group="server")
_scripting = partial(row, group="scripting", categories="scripting")

SERVER: list[CommandRow] = [
    row("wait", "noscript", Arguments(commands.Wait, integer, timeout_ms), "3.0.0", "O(1)",
        "Wait until so many other nodes hold what was written; how many do.", "<numreplicas> <timeout>",
        group="generic", categories="connection", tips="request_policy:all_shards response_policy:agg_min"),
    container(_server, "config", "2.0.0", "About the configuration.", [
        _server("config|resetstat", "admin noscript loading stale", always(commands.ConfigResetStat()), "2.0.0",
                "O(1)", "Let INFO's counts begin anew.", tips="request_policy:all_nodes response_policy:all_succeeded"),
        _server("config|rewrite", "admin noscript loading stale", always(Answered(OK, "config|rewrite")), "2.8.0",
                "O(1)", "Accepted: what CONFIG SET changed is kept already.",
                tips="request_policy:all_nodes response_policy:all_succeeded"),
        _server("config|set", "admin noscript loading stale", parse_config_set, "2.0.0", "O(N) over the parameters",
                "Change parameters, for all nodes and for good.", "<parameter> <value> [<parameter> <value> ...]",
                tips="request_policy:all_nodes response_policy:all_succeeded"),
        _server("config|get", "admin noscript loading stale", Arguments(commands.ConfigGet, rest=bytes), "2.0.0",
                "O(N) over the parameters", "Parameters that match, and their values.", "<pattern> [<pattern> ...]"),
    ]),
    _server("monitor", "admin noscript loading stale", always(commands.Monitor()), "1.0.0", "O(1)",
            "Show every command that arrives at this node."),
    _server("info", "loading stale", Arguments(commands.Info, rest=bytes.lower), "1.0.0", "O(1)",
            "How this node is and what it has done.", "[<section> ...]", categories="dangerous",
            tips="nondeterministic_output request_policy:all_shards response_policy:special"),
    _server("time", "loading stale fast", always(commands.Time()), "2.6.0", "O(1)", "The node's clock.",
            tips="nondeterministic_output"),
    _server("lastsave", "loading stale fast", always(commands.LastSave()), "1.0.0", "O(1)",
            "The present time, because each write is saved as it comes.", categories="admin dangerous",
            tips="nondeterministic_output"),
    container(_scripting, "function", "7.0.0", "There are no functions here.", [
        _scripting("function|flush", "write noscript", parse_function_flush, "7.0.0", "O(1)",
                   "Accepted; there is nothing to flush.", "[ASYNC|SYNC]",
                   tips="request_policy:all_shards response_policy:all_succeeded"),
        _scripting("function|list", "noscript", always(Answered([], "function|list")), "7.0.0", "O(1)",
                   "Always empty.", "[LIBRARYNAME <pattern>] [WITHCODE]", tips="nondeterministic_output_order"),
    ]),
]

def command_rows(rows: introspection.Rows) -> CommandRow:
    """COMMAND and its subcommands. They answer questions about the whole table, which is `rows`."""
    return with_subcommands(_server("command", "loading stale", partial(introspection.parse_command, rows), "2.8.13",
                                    "O(N) over the commands", "Details of all commands.", arity=-1,
                                    categories="connection", tips="nondeterministic_output_order"),
               "connection", [
        _server("command|count", "loading stale", partial(introspection.parse_count, rows), "2.8.13", "O(1)",
                "How many commands there are.", categories="connection"),
        _server("command|docs", "loading stale", partial(introspection.parse_docs, rows), "7.0.0",
                "O(N) over the commands asked for", "What commands are for.", "[<command> ...]",
                categories="connection", tips="nondeterministic_output_order"),
        _server("command|getkeys", "loading stale", partial(introspection.parse_getkeys, rows), "2.8.13",
                "O(N) over the arguments", "The keys in a whole command.", "<command> [<arg> ...]",
                categories="connection"),
        _server("command|getkeysandflags", "loading stale", partial(introspection.parse_getkeysandflags, rows),
                "7.0.0", "O(N) over the arguments", "The keys in a whole command, and how they are used.",
                "<command> [<arg> ...]", categories="connection"),
        _server("command|info", "loading stale", partial(introspection.parse_info, rows), "2.8.13",
                "O(N) over the commands asked for", "Details of commands.", "[<command> ...]", categories="connection",
                tips="nondeterministic_output_order"),
        _server("command|list", "loading stale", partial(introspection.parse_list, rows), "7.0.0",
                "O(N) over the commands", "The commands' names.",
                "[FILTERBY (MODULE <name> | ACLCAT <category> | PATTERN <pattern>)]", categories="connection",
                tips="nondeterministic_output_order"),
    ])

"""Commands about the node: their parsers, which make a command of the arguments, and their rows of the table."""

from __future__ import annotations

from functools import partial

from riverbus import commands
from riverbus.commands import Answered, Described
from riverbus.messages import OK, Verbatim
from riverbus.wire.redis import introspection
from riverbus.wire.redis.grammar import Arguments, Option, Options, at_least, wrong_use
from riverbus.wire.redis.introspection import docs, infos, of_names
from riverbus.wire.redis.parsing import (
    SYNTAX_ERROR,
    CommandError,
    checked_channel,
    integer,
    text_of,
    timeout_ms,
)
from riverbus.wire.redis.row import ADMIN, ALL_NODES, ALL_SHARDS, CommandRow, container, row, with_subcommands


def parse_config_set(args: list[bytes]) -> commands.ConfigSet:
    """CONFIG SET name value [name value ...]"""
    if len(args) % 2:
        raise CommandError(SYNTAX_ERROR)
    return commands.ConfigSet(tuple(zip(args[2::2], args[3::2], strict=True)))


# --- SLOWLOG, LATENCY and MEMORY, which exporters and dashboards ask --------------------------------------------------

# LATENCY's events are empty for good: no command keeps a node for long enough to be one. How long commands took until
# they were answered is in SLOWLOG, LATENCY HISTOGRAM and INFO latencystats.
HEALTH = "`riverbus status` and /readyz say what is wrong with a node."
_slowlog_count = at_least(-1, "ERR count should be greater than or equal to -1")


def parse_latency_graph(args: list[bytes]) -> Answered:
    raise CommandError(f"ERR No samples available for event '{text_of(args[2])}'")


_USAGE = Options(Option("SAMPLES <count>", is_once=True))


def parse_memory_usage(args: list[bytes]) -> commands.MemoryUsage:
    if integer(_USAGE.read(args, 3).get("samples", b"0")) < 0:
        raise CommandError(SYNTAX_ERROR)
    return commands.MemoryUsage(checked_channel(args[2]))


# --- the rows of the command table ------------------------------------------------------------------------------------
# fmt: off

_server = partial(row, group="server")
_NODES = "request_policy:all_nodes response_policy:special"
_ANY_ORDER = "nondeterministic_output_order"

SERVER: list[CommandRow] = [
    row(Arguments(commands.Wait, integer, timeout_ms), "noscript", "3.0.0", "O(1)",
        "Wait until so many other nodes hold what was written; how many do.", "<numreplicas> <timeout>",
        group="generic", categories="connection", tips="request_policy:all_shards response_policy:agg_min"),
    container(_server, "config", "2.0.0", "About the configuration.", [
        _server(commands.ConfigResetStat(), ADMIN, "2.0.0", "O(1)", "Let INFO's counts begin anew.", tips=ALL_NODES),
        _server(Answered(OK, "config|rewrite"), ADMIN, "2.8.0", "O(1)",
                "Accepted: what CONFIG SET changed is kept already.", tips=ALL_NODES),
        _server(parse_config_set, ADMIN, "2.0.0", "O(N) over the parameters",
                "Change parameters, for all nodes and for good.", "<parameter> <value> [<parameter> <value> ...]",
                tips=ALL_NODES),
        _server(Arguments(commands.ConfigGet, rest=bytes), ADMIN, "2.0.0", "O(N) over the parameters",
                "Parameters that match, and their values.", "<pattern> [<pattern> ...]"),
    ]),
    _server(commands.Monitor(), ADMIN, "1.0.0", "O(1)", "Show every command that arrives at this node."),
    _server(Arguments(commands.Info, rest=bytes.lower), "loading stale", "1.0.0", "O(1)",
            "How this node is and what it has done.", "[<section> ...]", categories="dangerous",
            tips="nondeterministic_output request_policy:all_shards response_policy:special"),
    _server(commands.Time(), "loading stale fast", "2.6.0", "O(1)", "The cluster's time.",
            tips="nondeterministic_output"),
    _server(commands.LastSave(), "loading stale fast", "1.0.0", "O(1)",
            "The present time, because each write is saved as it comes.", categories="admin dangerous",
            tips="nondeterministic_output"),
    container(_server, "slowlog", "2.2.12", "Commands that took long.", [
        _server(Arguments(commands.SlowlogGet, optional=_slowlog_count, too_many=wrong_use), "admin loading stale",
                "2.2.12", "O(1)", "Commands of this node that took long to be answered.", "[<count>]", tips=_NODES),
        _server(commands.SlowlogLen(), "admin loading stale", "2.2.12", "O(1)", "How many there are.",
                tips="request_policy:all_nodes response_policy:agg_sum"),
        _server(commands.SlowlogReset(), "admin loading stale", "2.2.12", "O(1)", "Forget them.", tips=ALL_NODES),
    ]),
    container(_server, "latency", "2.8.13", "How long commands take.", [
        _server(Answered(Verbatim(HEALTH), "latency|doctor"), ADMIN, "2.8.13", "O(1)", "Where to look.", tips=_NODES),
        _server(parse_latency_graph, ADMIN, "2.8.13", "O(1)", "No event has samples.", "<event>", name="latency|graph",
                tips=_NODES),
        _server(Arguments(commands.LatencyHistogram, rest=bytes), ADMIN, "7.0.0", "O(N) over the commands",
                "How long commands took until they were answered.", "[<command> ...]", tips=_NODES),
        _server(Answered([], "latency|history"), ADMIN, "2.8.13", "O(1)", "Always empty.", "<event>", tips=_NODES),
        _server(Answered([], "latency|latest"), ADMIN, "2.8.13", "O(1)", "Always empty.", tips=_NODES),
        _server(Answered(0, "latency|reset"), ADMIN, "2.8.13", "O(1)", "Accepted; there is nothing to forget.",
                "[<event> ...]", tips="request_policy:all_nodes response_policy:agg_sum"),
    ]),
    container(_server, "memory", "4.0.0", "What takes this node's memory.", [
        _server(Answered(Verbatim(HEALTH), "memory|doctor"), "", "4.0.0", "O(1)", "Where to look.", tips=_NODES),
        _server(Answered(Verbatim(""), "memory|malloc-stats"), "", "4.0.0", "O(1)", "Always empty.", tips=_NODES),
        _server(Answered(OK, "memory|purge"), "", "4.0.0", "O(1)", "Accepted; memory is given back by itself.",
                tips=ALL_SHARDS),
        _server(commands.MemoryStats(), "", "4.0.0", "O(1)", "What the keys, the history and the clients take.",
                tips=_NODES),
        _server(parse_memory_usage, "", "4.0.0", "O(N) over a stream's chunks", "The bytes that a key takes.",
                f"<key> {_USAGE.usage}", key_flags="RO"),
    ], layout="_ key"),
    container(_server, "module", "4.0.0", "There are no modules.", [
        _server(Answered([], "module|list"), "admin noscript", "4.0.0", "O(1)", "Always empty.", tips=_ANY_ORDER),
    ]),
]


def command_rows(rows: introspection.Rows) -> CommandRow:
    """COMMAND and its subcommands. They answer questions about the whole table, which is `rows`."""
    _command = partial(_server, categories="connection")
    whole = _command(Described(infos, (rows,), "command"), "loading stale", "2.8.13", "O(N) over the commands",
                     "Details of all commands.", arity=-1, tips=_ANY_ORDER)
    return with_subcommands(whole, [
        _command(partial(introspection.parse_count, rows), "loading stale", "2.8.13", "O(1)",
                 "How many commands there are.", name="command|count"),
        _command(of_names(docs, rows, "command|docs"), "loading stale", "7.0.0", "O(N) over the commands asked for",
                 "What commands are for.", "[<command> ...]", tips=_ANY_ORDER),
        _command(partial(introspection.parse_getkeys, rows), "loading stale", "2.8.13", "O(N) over the arguments",
                 "The keys in a whole command.", "<command> [<arg> ...]", name="command|getkeys"),
        _command(partial(introspection.parse_getkeysandflags, rows), "loading stale", "7.0.0",
                 "O(N) over the arguments", "The keys in a whole command, and how they are used.",
                 "<command> [<arg> ...]", name="command|getkeysandflags"),
        _command(of_names(infos, rows, "command|info"), "loading stale", "2.8.13", "O(N) over the commands asked for",
                 "Details of commands.", "[<command> ...]", tips=_ANY_ORDER),
        _command(partial(introspection.parse_list, rows), "loading stale", "7.0.0", "O(N) over the commands",
                 "The commands' names.", "[FILTERBY (MODULE <name> | ACLCAT <category> | PATTERN <pattern>)]",
                 name="command|list", tips=_ANY_ORDER),
    ])

"""SLOWLOG, LATENCY, MEMORY and MODULE, which exporters and dashboards ask: their parsers and rows of the table.

LATENCY's events are empty for good: no command keeps a node for long enough to be one. How long commands took until
they were answered is in SLOWLOG, LATENCY HISTOGRAM and INFO latencystats.
"""

from __future__ import annotations

from functools import partial

from riverbus import commands
from riverbus.commands import Answered, Command
from riverbus.messages import OK, Verbatim
from riverbus.wire.redis.grammar import Arguments, Option, Options
from riverbus.wire.redis.makers import always, container, row
from riverbus.wire.redis.parsing import (
    SYNTAX_ERROR,
    CommandError,
    checked_channel,
    integer,
    text_of,
    wrong_subcommand_use,
)
from riverbus.wire.redis.row import CommandRow

HEALTH = "`riverbus status` and /readyz say what is wrong with a node."


def parse_slowlog_get(args: list[bytes]) -> Command:
    """SLOWLOG GET [count]"""
    if len(args) > 3:
        raise wrong_subcommand_use("slowlog", args[1])
    count = integer(args[2], "ERR count should be greater than or equal to -1", at_least=-1) if len(args) == 3 else 10
    return commands.SlowlogGet(count)


def parse_latency_graph(args: list[bytes]) -> Command:
    raise CommandError(f"ERR No samples available for event '{text_of(args[2])}'")


_USAGE = Options(Option("SAMPLES <count>", is_once=True))


def parse_memory_usage(args: list[bytes]) -> Command:
    if integer(_USAGE.read(args, 3).get("samples", b"0")) < 0:
        raise CommandError(SYNTAX_ERROR)
    return commands.MemoryUsage(checked_channel(args[2]))


# --- the rows of the command table ------------------------------------------------------------------------------------
# fmt: off

_server = partial(row, group="server")
_NODES = "request_policy:all_nodes response_policy:special"

FIGURES: list[CommandRow] = [
    container(_server, "slowlog", "2.2.12", "Commands that took long.", [
        _server("slowlog|get", "admin loading stale", parse_slowlog_get, "2.2.12", "O(1)",
                "Commands of this node that took long to be answered.", "[<count>]", tips=_NODES),
        _server("slowlog|len", "admin loading stale", always(commands.SlowlogLen()), "2.2.12", "O(1)",
                "How many there are.", tips="request_policy:all_nodes response_policy:agg_sum"),
        _server("slowlog|reset", "admin loading stale", always(commands.SlowlogReset()), "2.2.12", "O(1)",
                "Forget them.", tips="request_policy:all_nodes response_policy:all_succeeded"),
    ]),
    container(_server, "latency", "2.8.13", "How long commands take.", [
        _server("latency|doctor", "admin noscript loading stale", always(Answered(Verbatim(HEALTH), "latency|doctor")),
                "2.8.13", "O(1)", "Where to look.", tips=_NODES),
        _server("latency|graph", "admin noscript loading stale", parse_latency_graph, "2.8.13", "O(1)",
                "No event has samples.", "<event>", tips=_NODES),
        _server("latency|histogram", "admin noscript loading stale", Arguments(commands.LatencyHistogram, rest=bytes),
                "7.0.0", "O(N) over the commands", "How long commands took until they were answered.",
                "[<command> ...]", tips=_NODES),
        _server("latency|history", "admin noscript loading stale", always(Answered([], "latency|history")), "2.8.13",
                "O(1)", "Always empty.", "<event>", tips=_NODES),
        _server("latency|latest", "admin noscript loading stale", always(Answered([], "latency|latest")), "2.8.13",
                "O(1)", "Always empty.", tips=_NODES),
        _server("latency|reset", "admin noscript loading stale", always(Answered(0, "latency|reset")), "2.8.13",
                "O(1)", "Accepted; there is nothing to forget.", "[<event> ...]",
                tips="request_policy:all_nodes response_policy:agg_sum"),
    ]),
    container(_server, "memory", "4.0.0", "What takes this node's memory.", [
        _server("memory|doctor", "", always(Answered(Verbatim(HEALTH), "memory|doctor")), "4.0.0", "O(1)",
                "Where to look.", tips=_NODES),
        _server("memory|malloc-stats", "", always(Answered(Verbatim(""), "memory|malloc-stats")), "4.0.0", "O(1)",
                "Always empty.", tips=_NODES),
        _server("memory|purge", "", always(Answered(OK, "memory|purge")), "4.0.0", "O(1)",
                "Accepted; memory is given back by itself.",
                tips="request_policy:all_shards response_policy:all_succeeded"),
        _server("memory|stats", "", always(commands.MemoryStats()), "4.0.0", "O(1)",
                "What the keys, the history and the clients take.", tips=_NODES),
        _server("memory|usage", "readonly", parse_memory_usage, "4.0.0", "O(N) over a stream's chunks",
                "The bytes that a key takes.", f"<key> {_USAGE.usage}", key_flags="RO"),
    ]),
    container(_server, "module", "4.0.0", "There are no modules.", [
        _server("module|list", "admin noscript", always(Answered([], "module|list")), "4.0.0", "O(1)", "Always empty.",
                tips="nondeterministic_output_order"),
    ]),
]

"""Commands about the cluster's nodes: their parsers, and their rows of the table."""

from __future__ import annotations

from functools import partial

from riverbus import commands
from riverbus.commands import Answered
from riverbus.limits import SLOTS
from riverbus.messages import OK
from riverbus.wire.redis.grammar import Arguments, at_least
from riverbus.wire.redis.parsing import CommandError, checked_channel, integer
from riverbus.wire.redis.row import CommandRow, container, row

_key_count = at_least(0, "ERR Invalid number of keys")


def _slot(argument: bytes) -> int:
    slot = integer(argument, "ERR Invalid slot")
    if not 0 <= slot < SLOTS:
        raise CommandError("ERR Invalid slot")
    return slot


# --- the rows of the command table ------------------------------------------------------------------------------------
# fmt: off

_cluster = partial(row, group="cluster")
_ASKS = "loading stale"
_FAST = "loading stale fast"


def _about_nodes(name: str, since: str, summary: str, usage: str = "") -> CommandRow:
    flags = "admin stale" if usage else "stale"
    return _cluster(commands.Cluster(name), flags, since, "O(N) over the nodes", summary, usage,
                    tips="nondeterministic_output")


def _about_master(name: str, since: str, summary: str) -> CommandRow:
    return _cluster(Arguments(partial(commands.Sentinel, name), checked_channel), _ASKS, since, "O(N) over the nodes",
                    summary, "<master>", tips="nondeterministic_output")


TOPOLOGY: list[CommandRow] = [
    container(_cluster, "cluster", "3.0.0", "About the cluster.", [
        _about_nodes("info", "3.0.0", "The state of the cluster."),
        _about_nodes("links", "7.0.0", "Empty: links between nodes are not shown."),
        _about_nodes("myid", "3.0.0", "The node's id."),
        _about_nodes("myshardid", "7.2.0", "The node's id."),
        _about_nodes("nodes", "3.0.0", "The nodes, and the slots that each one leads."),
        _about_nodes("replicas", "5.0.0", "Empty: every node takes writes.", "<node-id>"),
        _about_nodes("shards", "7.0.0", "The nodes, and the slots that each one leads."),
        _about_nodes("slaves", "3.0.0", "Empty: every node takes writes.", "<node-id>"),
        _about_nodes("slots", "3.0.0", "Which node leads which slots."),
        _cluster(Arguments(commands.ClusterKeySlot, checked_channel), "stale", "3.0.0", "O(N) over the name",
                 "The slot of a key.", "<key>"),
        _cluster(Arguments(partial(commands.ClusterKeys, "countkeysinslot"), _slot), "stale", "3.0.0",
                 "O(N) over the shard's keys", "How many keys a slot has.", "<slot>"),
        _cluster(Arguments(partial(commands.ClusterKeys, "getkeysinslot"), _slot, _key_count), "stale", "3.0.0",
                 "O(N) over the shard's keys", "Keys of a slot.", "<slot> <count>"),
    ]),
    *[
        _cluster(command, flags, "3.0.0", "O(1)", summary, categories="connection")
        for flags, command, summary in (
            ("fast", Answered(OK, "asking"), "Accepted; no slot is on its way to another node."),
            (_FAST, commands.ReadOnly(True), "Accepted; every node answers reads and takes writes."),
            (_FAST, commands.ReadOnly(False), "Accepted; every node answers reads and takes writes."),
        )
    ],
    _cluster(commands.Role(), "noscript loading stale fast", "2.8.12", "O(1)", "Master: every node takes writes.",
             categories="admin dangerous"),
    container(_cluster, "sentinel", "2.8.4", "What clients ask Redis Sentinel.", [
        _about_master("ckquorum", "2.8.4", "Whether a majority of the nodes is in reach."),
        _about_master("get-master-addr-by-name", "2.8.4", "The node to use, whatever the name is."),
        _about_master("master", "2.8.4", "The same, with details."),
        _about_master("replicas", "5.0.0", "The other nodes."),
        _about_master("sentinels", "2.8.4", "The other nodes."),
        _about_master("slaves", "2.8.0", "The other nodes."),
        _cluster(commands.Sentinel("masters"), _ASKS, "2.8.4", "O(N) over the names",
                 "The master of each name of CONFIG GET sentinel-masters.", tips="nondeterministic_output"),
        _cluster(commands.Sentinel("myid"), _ASKS, "6.2.0", "O(1)", "The node's id."),
    ]),
]

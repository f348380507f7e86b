"""Applies operations that appear only in log entries of old format versions.

This code must never change, because replaying an old entry must produce the original result.

If a format version changes only one step of a function, the old behavior stays in that function, which compares the
version in force with a named constant from model/levels.py.
"""

from __future__ import annotations

from itertools import accumulate, repeat

from riverbus import commands
from riverbus.commands import PublishRun, PublishRuns, Trim, XAdd, XAddCapped, touched_by
from riverbus.core.state.keys.base import BaseKeyspace
from riverbus.core.state.keys.keyspace import Keyspace
from riverbus.core.state.operations import AnyCommand
from riverbus.core.state.pubsub import id_replies, publish_run
from riverbus.core.state.replies import Deferred, together
from riverbus.core.state.streams.append import append, xadd
from riverbus.messages import PUBLISH, XADD, MessageId, Reply

_WRITE_COST = 4096  # what level 6 assumes for a write, beside its value


# --- commands of level 5, which no node writes any more ---------------------------------------------------------------


def xadd_capped(space: BaseKeyspace, command: XAddCapped) -> Reply:
    return [
        xadd(space, XAdd(name, body, trim=Trim(command.maxlen, None, True, command.limit, node_entries=node)))
        for name, body, node in zip(command.keys, command.bodies, command.nodes, strict=False)
    ]


def publish_runs(space: BaseKeyspace, command: PublishRuns) -> Deferred:
    runs = command.runs[: len(command.channels)]
    *numbers, end = accumulate(map(len, runs), initial=command.sequence)
    count = end - command.sequence
    singles = map(PublishRun, command.channels, repeat(command.producer), numbers, map(tuple, runs))
    if space.tables.sequences.split(command.producer, command.sequence, count) != [(0, count, None)]:
        return together([publish_run(space, each) for each in singles])
    # If all numbers are new, all runs are appended before their numbers take memory.
    parts = [(len(each.payloads), append(space, each.channel, PUBLISH, each.payloads)) for each in singles]
    for channel, number, (count, first) in zip(command.channels, numbers, parts, strict=False):
        if isinstance(first, MessageId):
            space.tables.remember_run(channel, command.producer, number, count, first, space.steady_ms)
    return together([id_replies([part]) for part in parts])


# --- admission at level 6 ---------------------------------------------------------------------------------------------


def growth_at_level_6(space: Keyspace, command: AnyCommand, streams: set[bytes]) -> int:
    """Returns the most memory that a command may take. Adds the names that may become streams to `streams`."""
    match command:
        case commands.SetString() | commands.Append():
            return _WRITE_COST + len(command.value)
        case commands.XAdd():
            streams.add(command.key)
            return _WRITE_COST + len(command.body)
        case commands.Publish() | commands.PublishRun() | commands.PublishOnce():
            if isinstance(command, commands.Publish) and command.kind == XADD:
                streams.add(command.channel)
            elif command.channel not in streams and space.find(command.channel) is None:
                return 0  # the history of a channel without a key makes room by itself
            payloads = (command.payload,) if isinstance(command, commands.PublishOnce) else command.payloads
            return _WRITE_COST + 4 * len(payloads) + sum(map(len, payloads))
        case commands.XAddCapped():
            streams.update(command.keys)
            return _WRITE_COST * len(command.keys) + sum(map(len, command.bodies))
        case commands.MSet():
            return _WRITE_COST * len(command.keys) + sum(map(len, command.values))
        case commands.XGroupCreate() | commands.Rename() | commands.Move():
            streams.add(touched_by(command)[-1])
            return _WRITE_COST
        case commands.Increase() | commands.IncreaseFloat() | commands.XGroupCreateConsumer():
            return _WRITE_COST
        case _:
            return 0

"""Admits a transaction as a whole, before its first write. Scripts are transactions in the log, too.

If memory or a limit of the bus would refuse one of its commands, none is carried out. Other errors, such as WRONGTYPE,
concern only their command, as in Redis.

A cheap estimate shows that most transactions are far from every limit. The others are rehearsed on copies of their
keys, so memory that one command frees counts for the next. Once admitted, no command is refused for memory: an estimate
that is too low lets the shard exceed its memory a little, but never leaves a transaction half done.

The versions of keys don't cover consumer groups, nor channels without a key. So a script that writes to streams is
always rehearsed, and is a conflict unless its writes have the results that it was told (`Transaction.expected`).
"""

from __future__ import annotations

from contextlib import closing

from riverbus import commands, limits
from riverbus.commands import Transaction, touched_by
from riverbus.core.state import execute, replies
from riverbus.core.state.keys.key import StreamKey, StringKey
from riverbus.core.state.keys.keyspace import Keyspace
from riverbus.core.state.operations import Noun
from riverbus.core.state.rehearsal import ANY_RESULT, Rehearsal, digest_of
from riverbus.core.state.replies import Outcome
from riverbus.messages import NULL_ARRAY, XADD, ErrorReply, Reply

LIMIT_ERRORS = (replies.TOO_LONG, replies.TOO_MANY_GROUPS, replies.TOO_MANY_CONSUMERS)

_WRITE_COST = 4096  # more than a write takes beside its value: a name, a key, a channel, a group or a producer
_MAKE_CONSUMERS = (commands.XAutoClaim, commands.XClaim, commands.XGroupCreateConsumer, commands.XReadGroup)
_LIMITED = frozenset((commands.Append, commands.XGroupCreate, *_MAKE_CONSUMERS))


def execute_whole(space: Keyspace, noun: Transaction) -> Outcome:
    """Like `execute`, but all or nothing."""
    if (refusal := refusal_of(space, noun)) is not None:
        return refusal
    space.is_admitted = True
    try:
        return execute.execute(space, noun)
    finally:
        space.is_admitted = False


def refusal_of(space: Keyspace, noun: Transaction) -> Reply:
    """None if it is admitted, NULL_ARRAY for a conflict, or else an error. The replicated state does not change."""
    if not needs_rehearsal(space, noun):
        return None
    if execute.has_conflict(space, noun):
        return NULL_ARRAY
    with closing(Rehearsal(space.store.rules)) as rehearsal:
        writes = [command for command in noun.commands if not execute.is_read(command)]
        for command in writes:
            for name in touched_by(command):
                rehearsal.take(name, space, space.time_ms)
        if not noun.ignores_memory:
            rehearsal.limit_memory(space)
        expected = iter(noun.expected)
        for command in writes:
            outcome, digest = rehearsal.outcome(command), next(expected, None)
            if rehearsal.is_out_of_memory:
                space.store.cut.refuse()
                return replies.OUT_OF_MEMORY
            if type(outcome) is ErrorReply and (outcome in LIMIT_ERRORS or digest == ANY_RESULT):
                return outcome
            if digest not in (None, ANY_RESULT) and digest != digest_of(outcome):
                return NULL_ARRAY
    return None


def needs_rehearsal(space: Keyspace, noun: Transaction) -> bool:
    if noun.expected:
        return True
    store, growth, converted = space.store, 0, set[bytes]()
    for command in noun.commands:
        growth += _growth(space, command, converted)
    for channel in map(store.get, converted):
        if channel is not None and not channel.is_explicit:
            growth += channel.memory()
    if growth and not noun.ignores_memory and store.explicit_bytes + growth > store.memory_max:
        return True
    return not _LIMITED.isdisjoint(map(type, noun.commands)) and _is_near_a_limit(space, noun, growth)


def _growth(space: Keyspace, command: Noun, streams: set[bytes]) -> int:
    """The memory that a command may ask for. Adds the names that may become streams to `streams`."""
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
                return 0  # the history of a plain channel makes room by itself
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


def _is_near_a_limit(space: Keyspace, noun: Transaction, growth: int) -> bool:
    """Might a command get one of `LIMIT_ERRORS`? All keys count, since they may be renamed on the way."""
    keys = [space.find(name) for name in {name for command in noun.commands for name in touched_by(command)}]
    streams = [key.groups for key in keys if isinstance(key, StreamKey)]
    joined = {command.group for command in noun.commands if isinstance(command, _MAKE_CONSUMERS)}
    longest = max((key.size for key in keys if isinstance(key, StringKey)), default=0)
    consumers = max((len(groups[name].consumers) for groups in streams for name in groups.keys() & joined), default=0)
    new_groups = sum(isinstance(command, commands.XGroupCreate) for command in noun.commands)
    return (
        longest + growth > limits.MESSAGE_BYTES_MAX
        or max(map(len, streams), default=0) + new_groups > limits.GROUPS_PER_STREAM_MAX
        or consumers + len(noun.commands) > limits.CONSUMERS_PER_GROUP_MAX
    )

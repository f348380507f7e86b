"""Publishes that are commands, and not runs: those with an idempotency key or numbers, and those of a transaction."""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial

from riverbus.commands import Publish, PublishOnce, PublishRun, Receivers
from riverbus.core.state import replies
from riverbus.core.state.idempotency.keys import PublishKeys
from riverbus.core.state.keys.keyspace import Keyspace
from riverbus.core.state.replies import Deferred
from riverbus.core.state.streams.append import append
from riverbus.messages import PUBLISH, ErrorReply, MessageId, Reply


def publish(space: Keyspace, command: Publish) -> list[Reply]:
    """Returns a reply for each payload."""
    channel, kind, payloads, style = command
    first = append(space, channel, kind, payloads)
    if style == "id" or type(first) is ErrorReply:
        return id_replies([(len(payloads), first)])
    return [tuple.__new__(Receivers, (channel, kind))] * len(payloads)


def publish_once(space: Keyspace, command: PublishOnce) -> Reply:
    digest = PublishKeys.digest(command.channel, command.idempotency_key)
    window_ms = space.store.window_for(command.channel).rule.window_ms
    if (known := space.publish_keys.find(digest, space.time_ms, window_ms)) is not None:
        return known.to_bytes()
    first = append(space, command.channel, command.kind, (command.payload,))
    if isinstance(first, ErrorReply):
        return ErrorReply(first.text)  # a copy: here the running hash covers the present text (see `effect_of`)
    space.remember_publish(digest, first)
    return first.to_bytes()


def publish_run(space: Keyspace, command: PublishRun) -> Deferred:
    channel, producer, sequence, payloads = command
    parts: list[tuple[int, MessageId | ErrorReply]] = []
    effect: list[int] = []
    for offset, count, known in space.sequences.split(producer, sequence, len(payloads)):
        if known is None:
            first = append(space, channel, PUBLISH, payloads[offset : offset + count])
            if type(first) is MessageId:
                space.remember_run(producer, sequence + offset, count, first)
        else:
            first = known if isinstance(known, MessageId) else replies.FORGOTTEN
        parts.append((count, first))
        effect += (count, first.ms, first.seq) if type(first) is MessageId else (count, 0)
    return Deferred(partial(id_replies, parts), tuple(effect))


def id_replies(parts: Sequence[tuple[int, MessageId | ErrorReply]]) -> list[Reply]:
    """Each part is a count, and the first of so many ids or their refusal."""
    ids: list[Reply] = []
    for count, first in parts:
        if isinstance(first, MessageId):
            ms, seq = first
            ids += [b"%d-%d" % (ms, at) for at in range(seq, seq + count)] if count > 1 else [b"%d-%d" % first]
        else:
            ids += [first] * count
    return ids

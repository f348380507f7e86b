"""The operations that save the cursors of subscribers with a durable name (docs/use/durable-subscriptions.md).

They are write commands like the others in `commands/`, but no client can send them: the node that a subscriber is
connected to writes them into the shard of the channel, or for a pattern into all shards. A cursor belongs to (user,
name, target). How long a cursor is kept, `keep_ms`, counts from the entry's time and is in the command, so that
replicas agree whatever their configurations say.

`token` is a number of the connection that writes. It matters only below level DATABASES_AND_SCRIPTS
(core/state/cursors.py).
"""

from __future__ import annotations

from typing import NamedTuple

from riverbus.commands.bounds import Count, Name, Space
from riverbus.commands.facts import command
from riverbus.limits import DURABLE_EXACT_MAX
from riverbus.messages import ID_MIN, SEQ_MAX, MessageId


class DurableTarget(NamedTuple):
    """The channel, pattern or shard channel of a subscription."""

    space: Space
    name: Name


class DurableOffset(NamedTuple):
    """How far a subscriber has come. For a channel, `id` is the last message that it has.

    For a pattern, in one shard: it has all messages up to `id`, whose sequence part is the greatest possible. So it has
    that whole millisecond. For the channels in `exact` it has all up to the id given there. It may have more.
    """

    id: MessageId
    exact: tuple[tuple[Name, MessageId], ...] = ()

    def of(self, channel: bytes) -> MessageId:
        """Returns the id after which to go on in a channel that matches the pattern."""
        for name, id_ in self.exact:
            if name == channel:
                return max(id_, self.id)
        return self.id


@command("", log=47)
class DurableOpen(NamedTuple):
    """Opens a durable name's cursors for a connection.

    Reply: for each target [its DurableOffset, is it an old cursor?].

    A target without a cursor gets one at the shard's current offset. If an earlier cursor has lapsed, and the
    subscriber has had no gap yet, the id of that cursor is a third element (core/state/cursors.py).
    """

    user: Name
    durable: Name
    token: Count
    keep_ms: Count
    targets: tuple[DurableTarget, ...]


class DurableCursor(NamedTuple):
    """How far a connection has come. `offset` None: the name's subscription was ended (UNSUBSCRIBE)."""

    user: Name
    durable: Name
    token: Count
    keep_ms: Count
    target: DurableTarget
    offset: DurableOffset | None


@command("", log=48, is_followed=True)
class DurableSave(NamedTuple):
    """Saves many cursors at once. Reply: how many cursors there are."""

    cursors: tuple[DurableCursor, ...]


def whole_ms(ms: int) -> MessageId:
    """Returns the highest id of a millisecond, or ID_MIN for a negative one."""
    return MessageId(ms, SEQ_MAX) if ms >= 0 else ID_MIN


def earlier(one: DurableOffset, other: DurableOffset) -> DurableOffset:
    """Returns the offset that covers only the messages that both offsets have."""
    id_ = min(one.id, other.id)
    if not one.exact and not other.exact:
        return DurableOffset(id_)
    names = dict.fromkeys([name for name, _ in (*one.exact, *other.exact)])
    both = [(name, min(one.of(name), other.of(name))) for name in names]
    return DurableOffset(id_, tuple([(name, each) for name, each in both if each > id_]))


def further(one: DurableOffset, other: DurableOffset) -> DurableOffset:
    """Returns the offset that covers the messages of both.

    It keeps the newest DURABLE_EXACT_MAX exact offsets of a pattern.
    """
    if other.id > one.id:
        one, other = other, one
    exact = dict(one.exact)
    for name, id_ in other.exact:
        if id_ > exact.get(name, one.id):
            exact[name] = id_
    return DurableOffset(one.id, tuple(list(exact.items())[-DURABLE_EXACT_MAX:]))

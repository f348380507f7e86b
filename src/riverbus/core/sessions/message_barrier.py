"""Delays a command that ends or probes subscriptions until this process has delivered every acknowledged message.

In Redis, a message whose PUBLISH has returned precedes the reply to any later command of the subscriber. Programs rely
on that when they read until the PONG, or until the confirmation of UNSUBSCRIBE. Another node may acknowledge a publish
before this process has applied it, so these commands first wait for a read index, however long that takes.

Two commands that begin subscriptions wait here too, so that they deliver no earlier message: BUS.SUBSCRIBE without
SINCE, and an EXEC that changes subscriptions. A plain SUBSCRIBE runs at once instead (core/delivery/starts.py).

A client that has only used BUS.SUBSCRIBE is answered at once when it sends PING. Such a client knows its position from
the message IDs, and uses PING to detect a frozen node, so an election must not make it reconnect.
"""

from __future__ import annotations

from functools import partial

from riverbus.commands import BusSubscribe, BusUnsubscribe, Command, Exec, Ping, Quit, Reset, Unsubscribe
from riverbus.core.delivery.starts import keep_asking, shards_of
from riverbus.core.delivery.subscriber import Subscriber

AFTER_MESSAGES = frozenset((Ping, Quit, Reset, Unsubscribe, BusUnsubscribe))
MAY_NEED_BARRIER = AFTER_MESSAGES | {BusSubscribe, Exec}


def has_redis_subscriptions(session: Subscriber) -> bool:
    """True if the session has a subscription other than by BUS.SUBSCRIBE."""
    subscribed = session.subscribed
    return bool(subscribed["channel"] or subscribed["pattern"] or subscribed["shard"])


def needs_barrier(session: Subscriber, command: Command, queued_changes: int) -> bool:
    """True if a command, whose type is in MAY_NEED_BARRIER, must wait for a read index.

    `queued_changes` is the number of commands in the open transaction that change subscriptions.
    """
    if type(command) is Exec:
        return queued_changes > 0
    if type(command) is BusSubscribe:
        return command.since is None and bool(shards_of(session.backend, "bus", command.channel))
    if type(command) is Quit and session.durable is not None:  # the name's next connection receives the messages
        return False
    return has_redis_subscriptions(session) if type(command) is Ping else session.is_subscriber


class MessageBarrier:
    """One wait for a read index. It covers the commands that the session had received when the wait began."""

    __slots__ = ("is_passed", "later_commands")

    def __init__(self, session: Subscriber) -> None:
        backend = session.backend
        self.is_passed = False
        self.later_commands = 0  # so many have arrived since, and are not covered
        keep_asking(session, partial(backend.await_read_index, backend.view.shards), partial(self._pass, session))

    def _pass(self, session: Subscriber) -> None:
        self.is_passed = True
        session.want_turn()

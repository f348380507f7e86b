"""Delays a subscriber's PING or UNSUBSCRIBE until this process has delivered every acknowledged message.

In Redis, a message whose PUBLISH has returned precedes the reply to any later command of the subscriber. Programs rely
on that when they read until the PONG, or until the confirmation of UNSUBSCRIBE. Another node may acknowledge a publish
before this process has applied it, so these commands first wait for a read index.

A subscriber must be able to leave, and to check its connection, while there is no quorum. The command therefore starts
after SUBSCRIBER_SYNC_S even if no read index has arrived.
"""

from __future__ import annotations

from riverbus import limits
from riverbus.commands import Ping, Quit, Reset, Unsubscribe
from riverbus.core.delivery.subscriber import Subscriber

AFTER_MESSAGES = frozenset((Ping, Quit, Reset, Unsubscribe))


def is_plain_subscriber(session: Subscriber) -> bool:
    """True if the session has a subscription with neither IDs nor a durable name, as any Redis client has."""
    subscribed = session.subscribed
    return session.durable is None and bool(subscribed["channel"] or subscribed["pattern"] or subscribed["shard"])


class MessageBarrier:
    """One wait for a read index. It covers the commands that the session had received when the wait began."""

    __slots__ = ("_session", "_timer", "is_passed")

    def __init__(self, session: Subscriber) -> None:
        backend = session.backend
        self.is_passed = False
        self._session: Subscriber | None = session
        self._timer = backend.schedule(backend.time() + limits.SUBSCRIBER_SYNC_S, self._pass)
        backend.await_read_index(backend.view.shards, self._pass)

    def _pass(self, _error: object = None) -> None:
        session, self._session = self._session, None
        self.is_passed = True
        self._timer.cancel()
        if session is not None and not session.is_closed:
            session.want_turn()

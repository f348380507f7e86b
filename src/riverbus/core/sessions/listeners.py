"""Disconnects the listeners of a process that cannot deliver messages, so that they reconnect to another node.

A *listener* is a client that waits for the server to speak first: a subscriber of any protocol, a blocked read, a
MONITOR, a client that caches keys, or a live reader of a stream. Other clients stay connected, because the errors of
their commands tell them about the problem. core/observe/fitness.py decides when a node sends its listeners away.

A Redis listener's connection is closed without an error reply. Libraries reconnect and resubscribe after a closed
connection, whereas several of them ignore an error in reply to their own SUBSCRIBE, and stay connected.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from math import ceil

from riverbus import limits
from riverbus.core.delivery.subscriber import Subscriber
from riverbus.core.model.counters import NODE_UNFIT
from riverbus.core.ports.interfaces import Backend

SendAway = Callable[[], None]  # disconnects one listener
_DELAY_S = 0.01  # lets the tick's output leave first, because it may name the new Sentinel master


class ListenerGate:
    """Sends the listeners of one process away while `are_unwanted` is true, and refuses new ones."""

    def __init__(self, backend: Backend, of_redis: Callable[[], Iterable[SendAway]]) -> None:
        self._backend = backend
        self._of_redis = of_redis
        self.are_unwanted = False
        self.of_web: Callable[[], Iterable[SendAway]] = tuple  # set by the Pusher service
        self._per_tick = 0

    def on_tick(self) -> None:
        if self.are_unwanted:
            self._backend.schedule(self._backend.time() + _DELAY_S, self._send_some_away)
        else:
            self._per_tick = 0

    def refuse(self, session: Subscriber) -> bool:
        """Disconnects a client that is about to subscribe and returns True, if listeners are unwanted."""
        if self.are_unwanted:
            session.disconnect(NODE_UNFIT)
        return self.are_unwanted

    def _send_some_away(self) -> None:
        """Disconnects one tick's share, so that the other nodes need not accept a large crowd at the same moment."""
        if not self.are_unwanted:
            return
        listeners = [*self._of_redis(), *self.of_web()]
        share = ceil(len(listeners) * limits.TICK_S / limits.SEND_AWAY_S)
        self._per_tick = max(self._per_tick, share, limits.SEND_AWAY_PER_TICK_MIN)
        for send_away in listeners[: self._per_tick]:
            send_away()

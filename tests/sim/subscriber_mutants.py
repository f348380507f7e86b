"""Planted bugs that make a plain subscriber miss messages while it stays connected, or receive earlier ones."""

from __future__ import annotations

from contextlib import AbstractContextManager
from unittest.mock import patch

from riverbus.core.delivery.subscriber import Subscriber
from riverbus.core.engine import Engine
from riverbus.sim.swarm import Window
from tests.sim.mutants import Mutant

_SLOW = {"has_non_durable_subscribers": True, "window": Window(count=3), "payload_bytes": 1000, "channels": 1}
_BUSY = {"has_non_durable_subscribers": True, "channels": 1, "publishes_per_s": 200.0, "retries": False}


def subscriber_is_not_disconnected() -> AbstractContextManager[None]:
    """A subscriber continues after messages that the history no longer has."""
    return patch.object(Subscriber, "cut_off", lambda _self, _reason: None)


def gap_is_reported_unasked() -> AbstractContextManager[None]:
    """Every subscriber is sent a gap notification, although most libraries discard it."""
    return patch.object(Subscriber, "wants_gaps", lambda _self, _space: True)


def subscription_starts_at_once() -> AbstractContextManager[None]:
    """A subscription starts at its node's position in the log, even if the node lags."""
    return patch.object(Engine, "await_start_point", lambda _self, _shard, done: done(None))


SUBSCRIBER_MUTANTS: dict[str, Mutant] = {
    "a subscription delivers earlier messages": Mutant(subscription_starts_at_once, ("C36",), _BUSY),
    "a subscriber that missed messages stays connected": Mutant(subscriber_is_not_disconnected, ("C35",), _SLOW),
    "a plain subscriber gets a gap notification": Mutant(gap_is_reported_unasked, ("C35",), _SLOW),
}

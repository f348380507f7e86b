"""Finds the webhooks that an app has for each kind of event."""

from __future__ import annotations

from collections.abc import Sequence
from functools import lru_cache

from riverbus.commands import COUNTS, MEMBERS, OCCUPANCY
from riverbus.core.model.glob import Glob
from riverbus.messages.pusher import App, Webhook

EVENTS = (
    "channel_occupied",
    "channel_vacated",
    "member_added",
    "member_removed",
    "client_event",
    "cache_miss",
    "subscription_count",
)


@lru_cache(64)
def hooks_wanted(app: App) -> int:
    """The flags of the hooks that the app wants, for `PresenceMember.hooks`."""
    occupancy = OCCUPANCY if webhooks_of(app, "channel_occupied") or webhooks_of(app, "channel_vacated") else 0
    members = MEMBERS if webhooks_of(app, "member_added") or webhooks_of(app, "member_removed") else 0
    return occupancy | members | (COUNTS if app.has_counts and webhooks_of(app, "subscription_count") else 0)


@lru_cache(256)
def webhooks_of(app: App, name: str) -> tuple[Webhook, ...]:
    """The webhooks that want events of this name, in some channels or in all."""
    return tuple([webhook for webhook in app.webhooks if _matches(webhook.events, name)])


def wants(app: App, name: str, channel: bytes) -> bool:
    return any(is_for(app, webhook, channel) for webhook in webhooks_of(app, name))


def is_for(app: App, webhook: Webhook, channel: bytes) -> bool:
    own = channel[len(app.prefix) :]
    return channel.startswith(app.prefix) and _glob(webhook.channels).matches(own)


@lru_cache(256)
def _glob(pattern: str) -> Glob:
    return Glob(pattern.encode())


def is_event(pattern: str) -> bool:
    """Is there an event that it matches?"""
    return any(_matches([pattern], event) for event in EVENTS)


def _matches(patterns: Sequence[str], name: str) -> bool:
    return any(_glob(pattern).matches(name.encode()) for pattern in patterns)

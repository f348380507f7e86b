"""Lowers the limits in some simulated runs, so that the simulator's light traffic can reach them."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager

from riverbus import limits
from riverbus.sim.swarm import Swarm

_TIGHT_FEEDS = {
    "FEED_RING_BYTES": 150_000,
    "FEED_KEEP_S": 2.0,
    "FEED_BACKLOG_BYTES": 3000,
    "FEED_WORK_PER_TURN": 16,
    "BEHIND_READ_BYTES": 1500,
}
SMALL_TABLE = 24  # members of a shard: in peace all web clients fit
_SMALL_PRESENCE = {
    "PRESENCE_MEMBERS_MAX": SMALL_TABLE,
    "PRESENCE_MEMORY_PERCENT": 0,
    "PRESENCE_READ_MAX": 2,
    "GATEWAY_INTERESTS_PER_TURN": 16,
}
_SMALL_STEPS = {"STEPPED_FROM_WORK": 2, "STEP_WORK": 2}
_SMALL_DRAFTS = {
    "DRAFT_WORK": 8,
    "DRAFT_BYTES": 4000,
    "DRAFT_S": 0.003,
    "DRAFT_WAIT_S": 0.05,
    "DRAFT_FETCHES_MAX": 1,
    "DRAFT_SCRIPT_US": 2000,
    "SCRIPT_TIME_US": 10_000,
    "SEQUENCE_COMMANDS_MAX": 32,
    "SEQUENCE_COMMANDS_MIN": 4,
    "SEQUENCE_COMMAND_BYTES": 400,
    "LOGGED_REPLY_BYTES": 0,
    "DEFERRED_REPLY_BYTES": 400,
    "SEQUENCE_REPLIES_BYTES": 1000,
    "LOGGED_SEQUENCE_WORK": 8,
}


@contextmanager
def lowered_limits(swarm: Swarm) -> Iterator[None]:
    """Gives `limits` the values of this world while it lasts."""
    changed: dict[str, float] = {"SUBSCRIBER_BACKLOG_BYTES": 4000}
    if swarm.has_tight_feeds:
        changed.update(_TIGHT_FEEDS)
    if swarm.has_small_steps:
        changed.update(_SMALL_STEPS)
    if swarm.has_small_drafts:
        changed.update(_SMALL_DRAFTS)
    if swarm.has_small_presence:
        changed.update(_SMALL_PRESENCE)
    usual = {name: getattr(limits, name) for name in changed}
    vars(limits).update(changed)
    try:
        yield
    finally:
        vars(limits).update(usual)

"""Seeded bugs of gateways and their feeds. Most of them show only when a home is lost, or a link is slow."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from contextlib import AbstractContextManager, contextmanager
from typing import Any
from unittest.mock import patch

from msgspec.structs import replace

from riverbus import limits
from riverbus.core.consensus.forwarded_writes import ForwardedWrites
from riverbus.core.delivery.subscriber import Subscriber
from riverbus.core.feeds.cursor import FeedCursor, Watches
from riverbus.core.feeds.feed import Feed
from riverbus.core.feeds.feeds import Liveness
from riverbus.core.gateway import history
from riverbus.core.gateway.follower import Follower
from riverbus.core.gateway.gateway import Gateway
from riverbus.core.gateway.home import HomeLink
from riverbus.core.gateway.route import GatewayRoute
from riverbus.core.gateway.tails import Tails
from riverbus.core.model.counters import WINDOW_PASSED
from riverbus.messages import ID_MIN
from riverbus.messages.feed import Sync
from riverbus.sim.swarm import Weather, Window
from tests.sim.mutants import Mutant

# Nothing happens but what a test adds. Small worlds with much traffic find a bug at almost any seed.
QUIET: dict[str, object] = {
    "nodes": 3, "shards": 1, "gateways": 2, "channels": 3, "streams": 0, "members": 0, "browsers": 0, "producers": 0,
    "transactors": 0, "durable_subscribers": 0, "publishers": 2, "publishes_per_s": 100.0, "in_flight": 64, "burst": 4,
    "payload_bytes": 16, "retries": False, "has_operator": False, "has_upgrade": False, "window": Window(),
    "weather": Weather(), "fault_kinds": ("reset",), "fault_pace_s": 1e6, "snapshot_log_bytes": 10**9,
    "snapshot_log_s": 600.0, "heals_all_at_once": True, "strays": 0, "drift": 0.0,
}  # fmt: skip


def _with(*kinds: str, pace_s: float, **more: object) -> dict[str, object]:
    return {**QUIET, "gateway_fault_kinds": kinds, "gateway_fault_pace_s": pace_s, **more}


_MOVES = _with("reset_feed", pace_s=0.03)
LAG = _with("pause_gateway", pace_s=0.7, has_tight_feeds=True, payload_bytes=4000)


@contextmanager
def feed_resumes_off_by_one() -> Iterator[None]:
    """The new home begins with the entry that the gateway has had last."""
    is_new = FeedCursor._is_new

    def early(cursor: FeedCursor, entry: Any) -> bool:
        at = entry.position
        return (at is not None and at.index == cursor.positions[at.shard].index) | is_new(cursor, entry)

    with patch.object(FeedCursor, "_is_new", early):
        yield


@contextmanager
def number_taken_twice() -> Iterator[None]:
    """The leader takes a batch again that comes by another home."""
    with patch.object(ForwardedWrites, "_is_next", lambda *_: True):
        yield


@contextmanager
def confirmed_before_the_home_watches() -> Iterator[None]:
    request = HomeLink.request

    def hasty(home: HomeLink, asked: Any, kind: Any, done: Any, *more: Any, **options: Any) -> None:
        done(None) if type(asked) is Sync else request(home, asked, kind, done, *more, **options)

    with (
        patch.object(HomeLink, "request", hasty),
        patch.object(Gateway, "await_start_point", lambda _gateway, _shard, done: done(None)),
    ):
        yield


@contextmanager
def stale_page_passes_for_the_end() -> Iterator[None]:
    """What the feed has brought since the home read a page of history is left out."""
    read_tail = history._read_tail
    with patch.object(history, "_read_tail", lambda *asked: read_tail(*asked)._replace(runs=[])):
        yield


@contextmanager
def skipped_entries_are_forgotten() -> Iterator[None]:
    """Subscribers don't read from history what the ring has dropped."""
    on_skipped = Follower.on_skipped
    with patch.object(Follower, "on_skipped", lambda self, skipped: on_skipped(self, replace(skipped, last_ids=[]))):
        yield


@contextmanager
def clients_go_with_the_home() -> Iterator[None]:
    on_link_down = Gateway.on_link_down

    def closing(gateway: Gateway) -> None:
        for session in list(gateway.registry.by_id.values()) if gateway.home else ():
            session.abort()
        on_link_down(gateway)

    with patch.object(Gateway, "on_link_down", closing):
        yield


def _cut_off_at_each_tick(sessions_of: Callable[[Gateway], Iterable[Subscriber]]) -> AbstractContextManager[None]:
    """A gateway claims that clients have missed messages, although they have not."""
    on_tick = Gateway.on_tick

    def cutting(gateway: Gateway) -> None:
        on_tick(gateway)
        for session in [each for each in sessions_of(gateway) if each.is_subscriber]:
            session.cut_off(WINDOW_PASSED)

    return patch.object(Gateway, "on_tick", cutting)


def subscribers_are_cut_off_for_nothing() -> AbstractContextManager[None]:
    return _cut_off_at_each_tick(lambda gateway: gateway.registry.by_id.values())


def browsers_are_cut_off_for_nothing() -> AbstractContextManager[None]:
    return _cut_off_at_each_tick(lambda gateway: gateway.pusher.sessions.values())


@contextmanager
def subscribers_are_cut_off_with_the_home() -> Iterator[None]:
    on_link_down = Gateway.on_link_down

    def cutting(gateway: Gateway) -> None:
        for session in [each for each in gateway.registry.by_id.values() if each.is_subscriber]:
            session.cut_off(WINDOW_PASSED)
        on_link_down(gateway)

    with patch.object(Gateway, "on_link_down", cutting):
        yield


@contextmanager
def batches_are_sent_once() -> Iterator[None]:
    """What was on its way to a lost home runs out of time."""
    with patch.object(GatewayRoute, "send_again", lambda _: None):
        yield


@contextmanager
def fed_channel_by_channel() -> Iterator[None]:
    select = Watches.select
    with patch.object(Watches, "select", lambda self, runs: sorted(select(self, runs), key=lambda run: run[0])):
        yield


@contextmanager
def watched_for_ever() -> Iterator[None]:
    """A channel without subscribers is still fed."""
    with patch.object(Watches, "_remove", lambda watches, space, name: watches.tables[space].__delitem__(name)):
        yield


@contextmanager
def backlog_ignored() -> Iterator[None]:
    with patch.object(Feed, "room_bytes", property(lambda _: limits.FEED_BACKLOG_BYTES)):
        yield


@contextmanager
def former_home_still_counts() -> Iterator[None]:
    with patch.object(Watches, "clear", lambda _: (cost for cost in [1])):
        yield


@contextmanager
def gateways_taken_for_dead() -> Iterator[None]:
    """A leader knows of no gateway's life, and ends its members."""
    with patch.object(Liveness, "origins", lambda _: set()):
        yield


@contextmanager
def results_in_reverse() -> Iterator[None]:
    """The writes to keys of one batch get each other's replies."""
    on_outcome = GatewayRoute.on_outcome

    def swapping(route: GatewayRoute, outcome: Any) -> None:
        ids = [each for each in outcome.results if type(each) is bytes]
        on_outcome(route, replace(outcome, results=[ids.pop() if type(it) is bytes else it for it in outcome.results]))

    with patch.object(GatewayRoute, "on_outcome", swapping):
        yield


@contextmanager
def tails_outlive_their_home() -> Iterator[None]:
    """A gateway believes that its tails are still fed."""
    with patch.object(Tails, "on_lost", lambda *_: None):
        yield


@contextmanager
def trims_are_not_fed() -> Iterator[None]:
    on_fed = Tails.on_fed

    def keeping(tails: Tails, fed: Any) -> None:
        on_fed(tails, replace(fed, runs=[(*run[:3], ID_MIN) for run in fed.runs]))

    with patch.object(Tails, "on_fed", keeping):
        yield


GATEWAY_MUTANTS: dict[str, Mutant] = {
    "feed resumes off by one": Mutant(feed_resumes_off_by_one, ("C5",), _MOVES),
    "gateway's number taken twice": Mutant(number_taken_twice, ("C3",), _MOVES),
    "confirmed before the home watches": Mutant(
        confirmed_before_the_home_watches,
        ("C7",),
        _with("cut_feed", pace_s=0.4, gateways=4, publishes_per_s=50.0),
    ),
    "stale page passes for the end": Mutant(stale_page_passes_for_the_end, ("C6", "C7"), LAG),
    "skipped entries are forgotten": Mutant(skipped_entries_are_forgotten, ("C6", "C7"), LAG),
    "clients go with the home": Mutant(clients_go_with_the_home, ("G1",), _with("kill_home", pace_s=1.0)),
    "subscribers are cut off for nothing": Mutant(subscribers_are_cut_off_for_nothing, ("G1",), QUIET),
    "browsers are cut off for nothing": Mutant(
        browsers_are_cut_off_for_nothing, ("G1",), {**QUIET, "browsers": 3, "publishes_per_s": 5.0}
    ),
    "subscribers are cut off with the home": Mutant(
        subscribers_are_cut_off_with_the_home, ("G1",), _with("kill_home", pace_s=1.0)
    ),
    "batches are sent once": Mutant(
        batches_are_sent_once, ("G2",), _with("reset_feed", pace_s=0.7, gateways=1, publishers=3, turn_s=0.004)
    ),
    "fed channel by channel": Mutant(fed_channel_by_channel, ("G3",), QUIET),
    "watched for ever": Mutant(watched_for_ever, ("G4",), {**QUIET, "publishes_per_s": 5.0}),
    "backlog ignored": Mutant(backlog_ignored, ("G5",), LAG),
    "former home still counts": Mutant(former_home_still_counts, ("G6",), {**_MOVES, "publishes_per_s": 5.0}),
    "results in reverse": Mutant(results_in_reverse, ("G7",), {**QUIET, "publishes_per_s": 5.0}),
    "tails outlive their home": Mutant(
        tails_outlive_their_home, ("G8",), _with("reset_feed", pace_s=0.7, publishes_per_s=5.0)
    ),
    "trims are not fed": Mutant(trims_are_not_fed, ("G8",), {**QUIET, "publishes_per_s": 5.0}),
    "gateways taken for dead": Mutant(
        gateways_taken_for_dead, ("E3",), {**QUIET, "browsers": 6, "publishes_per_s": 5.0}
    ),
}

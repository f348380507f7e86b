"""Delays the subscriptions that write the Raft log, so that a browser in a loop cannot flood it.

A subscription writes the log if it joins a presence channel, if it occupies a channel that webhooks watch, or if its
admission is stored for a client that resumes by name. Such a *join* is never refused for a rate, because pusher-js does
not retry a failed subscription. Instead, an authorized join waits for two limits in turn:

1. **The client's pace.** A connection may subscribe to all its channels at once, and replace them once. After that, it
   may join as often as it may send client events, but use at most a tenth of its app's `events_per_second`. The same
   pace applies to a user who enters one presence channel again and again over new connections.
2. **The app's rate.** A join that adds a member counts toward `events_per_second`. Joins may use half of that rate, so
   a crowd leaves the backend the other half. They get that half even if the backend has exhausted the rate.

A client that returns to a channel where it is still a member, or where it resumes by name, skips the second limit.
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Callable
from functools import partial
from math import ceil

from riverbus.core.loop.steps import Task
from riverbus.core.pusher.session import DelayedJoin, WebSession
from riverbus.core.pusher.shared_limits import Rates
from riverbus.core.sessions.registry import Registry
from riverbus.messages.pusher import App

_POLL_S = 0.05
_START_US = 200
_CLIENT_PART = 10  # of the app's rate


def pace_of(app: App) -> float:
    """Returns how often in a second one client may repeat an action that writes the log."""
    if app.events_per_second:
        return min(app.client_events_per_second, app.events_per_second / _CLIENT_PART)
    return app.client_events_per_second


class JoinPace:
    def __init__(self, registry: Registry, event_rates: Rates) -> None:
        self._registry = registry
        self._backend = registry.backend
        self._event_rates = event_rates
        self._repeats = Rates()  # by what outlasts a connection: a member of a channel, or a client's name
        self._timed: set[WebSession] = set()  # these have a timer for their pace
        self._queues: dict[str, OrderedDict[tuple[WebSession, bytes], None]] = {}  # by app ID, each with a timer

    def delays(self, session: WebSession, channel: bytes, start: Callable[[], None], new_member: bytes = b"") -> bool:
        """Returns False if a join may start now. Otherwise, calls `start` later, unless the client leaves first."""
        if (join := session.delayed.get(channel)) is not None:
            join.start = start
            return True
        join = DelayedJoin(start, new_member)
        if self._passes(session, channel, join):
            return False
        session.delayed[channel] = join
        return True

    def after_pace(self, session: WebSession, name: bytes, start: Callable[[], None]) -> None:
        """Calls `start` as soon as the client of this name has not reconnected too often, unless it leaves first."""
        if session.is_closed:
            return
        if self._is_repeated_too_often(session.app, name):
            self._backend.schedule(self._backend.time() + _POLL_S, partial(self.after_pace, session, name, start))
        else:
            start()

    def _passes(self, session: WebSession, channel: bytes, join: DelayedJoin) -> bool:
        """True if the join is within both limits. Otherwise, it waits for the first limit that it has met."""
        if not self._is_within_pace(session, channel, join):
            if session not in self._timed:
                self._timed.add(session)
                self._later(partial(self._retry, session))
            return False
        join.has_passed_pace = True
        app = session.app
        if not join.new_member or (app.id not in self._queues and self._is_within_rate(app)):
            return True
        if app.id not in self._queues:
            self._queues[app.id] = OrderedDict()
            self._later(partial(self._serve, app.id))
        self._queues[app.id][session, channel] = None
        return False

    def _later(self, work: Callable[[], Task[None]]) -> None:
        self._backend.schedule(self._backend.time() + _POLL_S, lambda: self._registry.spawn(work()))

    # --- the client's pace --------------------------------------------------------------------------------------------

    def _is_within_pace(self, session: WebSession, channel: bytes, join: DelayedJoin) -> bool:
        """Counts a join in the connection's leaky bucket and returns True, unless the bucket is full."""
        now, pace = self._backend.time(), pace_of(session.app)
        held = max(len(session.subscribed["bus"]) + len(session.joining), len(session.member_of)) + len(session.delayed)
        session.channels_peak = max(session.channels_peak, held + (channel not in session.delayed))
        empty_at = max(session.joins_paid_at, now)
        if (empty_at - now) * pace >= pace + 2 * session.channels_peak:
            return False
        if join.new_member and self._is_repeated_too_often(session.app, b"%b %b" % (channel, join.new_member)):
            return False
        session.joins_paid_at = empty_at + 1 / pace
        return True

    def _is_repeated_too_often(self, app: App, name: bytes) -> bool:
        return self._repeats.is_over(name.decode("latin-1"), ceil(pace_of(app)), self._backend.time())

    def _retry(self, session: WebSession) -> Task[None]:
        self._timed.discard(session)
        for channel, join in list(session.delayed.items()):
            is_waiting = session.delayed.get(channel) is join and not join.has_passed_pace
            if is_waiting and self._passes(session, channel, join):
                del session.delayed[channel]
                join.start()
                yield _START_US
            elif is_waiting and not join.has_passed_pace:
                return

    # --- the app's rate -----------------------------------------------------------------------------------------------

    def _is_within_rate(self, app: App) -> bool:
        """Counts a new member toward the app's rate and returns True, unless joins have used up their half."""
        if not app.events_per_second:
            return True
        now = self._backend.time()
        if self._event_rates.is_over(f"{app.id} joins", ceil(app.events_per_second / 2), now):
            return False
        self._event_rates.count(app.id, 1, now)
        return True

    def _serve(self, app_id: str) -> Task[None]:
        """Starts an app's waiting joins in order of arrival, as far as its rate allows."""
        queue = self._queues[app_id]
        while queue:
            session, channel = next(iter(queue))
            join = session.delayed.get(channel)
            is_waiting = join is not None and join.has_passed_pace
            if is_waiting and not self._is_within_rate(session.app):
                self._later(partial(self._serve, app_id))
                return
            del queue[session, channel]
            if is_waiting:
                session.delayed.pop(channel).start()
            yield _START_US if is_waiting else 2
        del self._queues[app_id]

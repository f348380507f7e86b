"""Posts the queued events (`hooks` in the code) to one webhook, and abandons those whose `retry` period has passed.

hook_backlog.py holds the events' numbers, hook_schedule.py chooses the events of each request, and hook_request.py
encodes them. Each webhook has its own sender and request slots, so a slow webhook does not delay the others.

An event's `retry` period counts only the time that the event spends behind failures: its own, those of its channel, or
those of a receiver that accepts nothing. A receiver that is merely slow therefore loses no events.
"""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial
from http import HTTPStatus
from math import inf
from typing import Protocol

from riverbus import limits
from riverbus.commands import Hook
from riverbus.core.model.counters import HOOK_REFUSED
from riverbus.core.model.status import WebhookStatus
from riverbus.core.ports.queries import HooksByNumber
from riverbus.core.pusher.debug_log import DebugLog
from riverbus.core.pusher.hook_backlog import Backlog, Channel, Row, Rows
from riverbus.core.pusher.hook_request import EVENT_BYTES, Events, log_request, signed_request
from riverbus.core.pusher.hook_schedule import Request, Schedule
from riverbus.core.pusher.ports import HookAnswer, Poster
from riverbus.core.pusher.redaction import redacted_url
from riverbus.core.sessions.registry import Registry
from riverbus.messages.pusher import App, Webhook

_STEP = limits.TABLE_ROWS_PER_STEP
STEP_S = 0.002  # between the steps of a long queue
_SWEEP_S = 1.0  # between two searches for overdue events. A last attempt has so long to get a slot
_OVERDUE = HookAnswer(error="its retry ended while it waited behind requests that failed")


class HookSource(Protocol):
    """What a sender needs of `Hooks`."""

    poster: Poster | None

    def on_finished(self, shard: int, events: Sequence[tuple[int, Hook]], sender: HookSender) -> None: ...


class HookSender:
    def __init__(self, source: HookSource, registry: Registry, debug: DebugLog, app: App, webhook: Webhook) -> None:
        self.app = app
        self.webhook = webhook
        self.backlogs: dict[int, Backlog] = {}  # by shard
        self._source = source
        self._backend = registry.backend
        self._counters = registry.counters
        self._debug = debug
        self._schedule = Schedule(webhook)
        self._wakes: set[float] = set()  # the times for which `_pump` is scheduled
        self._unswept: list[Channel] | None = None  # the rest of the current sweep, or None if none is scheduled

    def configure(self, app: App, webhook: Webhook) -> None:
        """Applies new settings to the next requests. Requests in flight continue, and their channels wait for them."""
        if webhook != self.webhook:
            self._schedule.configure(webhook)
            self._wake_at(self._backend.time())
        self.app, self.webhook = app, webhook

    def add(self, shard: int, numbers: list[int]) -> list[int]:
        """Queues the events that were never added before, and returns their numbers. `numbers` must be ascending."""
        if shard not in self.backlogs:
            self.backlogs[shard] = Backlog(shard)
        backlog, now = self.backlogs[shard], self._backend.time()
        new = [number for number in numbers if number > backlog.last_number]
        if new:
            backlog.unread.add_numbers(new, now)
            backlog.last_number = new[-1]
        return new

    def send_soon(self) -> None:
        """Posts the added events, once they have waited for others to join their batch."""
        if self._schedule.fill_s:
            self._wake_at(self._backend.time() + self._schedule.fill_s)
        else:
            self._pump()

    def forget(self, shard: int) -> None:
        """Drops a shard's events. Answers to requests in flight no longer affect them."""
        if self.backlogs.pop(shard, None) is not None:
            self._schedule.forget(shard)

    def status(self) -> WebhookStatus:
        now = self._backend.time()
        oldest_at = min([now, *(backlog.oldest_at() for backlog in self.backlogs.values())])
        is_failing = now - self._schedule.failed_at <= limits.HOOK_RETRY_S_MAX + limits.HOOK_ANSWER_S
        return WebhookStatus(round((now - oldest_at) * 1000), redacted_url(self.webhook.url), is_failing)

    # --- requests -----------------------------------------------------------------------------------------------------

    def _pump(self) -> None:
        """Posts the requests that are due. One call handles a bounded number of events."""
        now, handled = self._backend.time(), 0
        has_more = self._read_ahead()
        while (due_at := self._schedule.next_request_at()) <= now and handled < _STEP:
            request = self._schedule.next_request(now)
            handled += max(request.count, len(request.channels))
            self._post(request)
        if has_more or due_at <= now:
            due_at = now + STEP_S
        self._wake_at(due_at)

    def _wake_at(self, at: float) -> None:
        """Schedules `_pump` for this time, unless it runs sooner anyway."""
        if at < min(self._wakes, default=inf):
            self._wakes.add(at)
            self._backend.schedule(at, partial(self._wake, at))

    def _wake(self, at: float) -> None:
        self._wakes.remove(at)
        self._pump()

    def _read_ahead(self) -> bool:
        """Moves the oldest unread events to their channels, if there is room. Returns whether more may follow."""
        tracked = sum([len(backlog.channels) for backlog in self.backlogs.values()])
        unread = [backlog for backlog in self.backlogs.values() if backlog.unread]
        if not unread or len(self._schedule.fresh) >= limits.HOOK_CHANNELS_AHEAD or tracked >= limits.HOOK_CHANNELS_MAX:
            return False
        backlog = min(unread, key=Backlog.oldest_unread_at)
        queued_at = {number: at for number, at, _ in backlog.unread.first(_STEP)}
        backlog.unread.discard(0, max(queued_at))
        for number, (_, name, more) in self._backend.query(backlog.shard, HooksByNumber(list(queued_at))):
            at = queued_at[number]
            if name not in backlog.channels:
                backlog.channels[name] = Channel(backlog.shard, name, Rows(), at)
                self._schedule.add(backlog.channels[name], at)
            backlog.channels[name].add((number, at, EVENT_BYTES + 2 * len(name) + len(more)))
        return len(unread) > 1 or bool(backlog.unread)

    def _post(self, request: Request) -> None:
        # An event is missing from the replicated queue if an earlier leader has posted it.
        events = {
            shard: self._backend.query(shard, HooksByNumber(sorted(numbers)))
            for shard, numbers in request.numbers.items()
        }
        if not any(events.values()):
            self._schedule.release(request)
            self._continue_after(request)
            return
        tries = request.channels[0].tries
        headers, body = signed_request(self.app, events, self._backend.wall_ms(), tries)
        assert self._source.poster is not None
        self._source.poster.post(self.webhook.url, headers, body, partial(self._on_answer, request, events, tries))

    # --- answers ------------------------------------------------------------------------------------------------------

    def _on_answer(self, request: Request, events: Events, tries: int, answer: HookAnswer) -> None:
        now = self._backend.time()
        self._schedule.release(request)
        if answer.is_taken:
            what = "taken"
            self._schedule.on_accepted(request, now)
            self._continue_after(request)
            for shard, some in events.items():
                self._source.on_finished(shard, some, self)
        else:
            self._schedule.on_failed(request, now, is_too_large=answer.status == HTTPStatus.REQUEST_ENTITY_TOO_LARGE)
            abandoned = [self._retry(channel, request, now) for channel in filter(self._is_current, request.channels)]
            what = "given_up" if any(abandoned) else "failed"
            self._start_sweeping()
        if self._debug.is_watched(self.app):
            took_s = now - request.posted_at
            log_request(self._debug, self.app, self.webhook.url, events, what, answer, took_s, tries + 1)
        self._pump()

    def _is_current(self, channel: Channel) -> bool:
        """Returns False for a channel of a shard whose leadership has changed since the channel was read."""
        return channel.shard in self.backlogs and self.backlogs[channel.shard].channels.get(channel.name) is channel

    def _continue_after(self, request: Request) -> None:
        """Removes a request's events from their channels, and queues the channels that have more."""
        now = self._backend.time()
        for channel in filter(self._is_current, request.channels):
            channel.discard(0, channel.sending_until)
            channel.sending_until = 0
            if channel.rows:
                self._schedule.add(channel, now)
            else:
                del self.backlogs[channel.shard].channels[channel.name]

    def _retry(self, channel: Channel, request: Request, now: float) -> bool:
        """Queues a channel of a failed request again. Returns whether any of its events were abandoned."""
        retry_s = self.webhook.retry_s
        sent = [row for row in channel.rows.first(request.count) if row[0] <= channel.sending_until]
        is_last_chance = request.count == 1 or not retry_s  # in a batch, another event may have caused the failure
        overdue = [row for row in sent if is_last_chance and max(row[1], channel.failing_since) + retry_s <= now]
        channel.sending_until = 0
        if overdue:
            self._abandon(channel.shard, channel, overdue)
        if len(overdue) == len(sent):  # all were abandoned or evicted, so the next event has not failed yet
            channel.tries, channel.pause_s = 0, 0.0
        if channel.rows:
            last_try_at = max(channel.oldest_at, channel.failing_since) + retry_s
            self._schedule.retry(channel, request, max(now, min(now + channel.pause_s, last_try_at)))
        else:
            del self.backlogs[channel.shard].channels[channel.name]
        return bool(overdue)

    def _abandon(self, shard: int, holder: Channel | Rows, rows: list[Row]) -> Sequence[tuple[int, Hook]]:
        """Drops adjacent events of a channel, or unread ones, and returns them."""
        holder.discard(rows[0][0], rows[-1][0])
        events = self._backend.query(shard, HooksByNumber([number for number, _, _ in rows]))
        url = redacted_url(self.webhook.url)
        for _ in events:
            self._counters.drop(HOOK_REFUSED, url)
        self._source.on_finished(shard, events, self)
        return events

    # --- events that get no attempt -----------------------------------------------------------------------------------

    def _start_sweeping(self) -> None:
        if self._unswept is None:
            self._unswept = []
            self._backend.schedule(self._backend.time() + _SWEEP_S, self._begin_sweep)

    def _begin_sweep(self) -> None:
        """Looks for overdue events in hung channels, or everywhere if the receiver accepts nothing."""
        channels = [channel for backlog in self.backlogs.values() for channel in backlog.channels.values()]
        is_down = self._schedule.failing_since < inf
        self._unswept = channels if is_down else [channel for channel in channels if channel.is_hung]
        if self._unswept:
            self._sweep()
        else:
            self._unswept = None

    def _sweep(self) -> None:
        """Abandons one step's worth of the events that have waited behind failures for their whole `retry` period."""
        now, unswept = self._backend.time(), self._unswept
        assert unswept is not None
        cutoff = now - max(self.webhook.retry_s + _SWEEP_S, limits.HOOK_ANSWER_S)
        is_down = self._schedule.failing_since <= cutoff
        work = 0
        for backlog in self.backlogs.values() if is_down else ():
            work += self._abandon_until(cutoff, backlog.shard, backlog.unread, backlog.unread.first(_STEP))
        while unswept and work < _STEP:
            channel, dropped = unswept[-1], 0
            if channel.oldest_at <= cutoff and (is_down or (channel.is_hung and channel.failing_since <= cutoff)):
                rows = channel.rows.first(_STEP, after=channel.sending_until) if self._is_current(channel) else []
                dropped = self._abandon_until(cutoff, channel.shard, channel, rows)
            if not dropped:
                unswept.pop()
            work += 1 + dropped
        is_done = not unswept and work < _STEP
        self._backend.schedule(now + (_SWEEP_S if is_done else STEP_S), self._begin_sweep if is_done else self._sweep)

    def _abandon_until(self, cutoff: float, shard: int, holder: Channel | Rows, rows: list[Row]) -> int:
        """Abandons those of the rows that were queued by `cutoff`, and returns their count."""
        if not (overdue := [row for row in rows if row[1] <= cutoff]):
            return 0
        events = self._abandon(shard, holder, overdue)
        for event in events if self._debug.is_watched(self.app) else ():
            log_request(self._debug, self.app, self.webhook.url, {shard: [event]}, "given_up", _OVERDUE, 0.0, 1)
        return len(overdue)

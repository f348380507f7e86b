"""Posts the queued events (`hooks` in the code) to one webhook, and reports the webhook's failures.

hook_backlog.py holds the events' numbers, hook_schedule.py chooses the events of each request, and hook_request.py
encodes them. Each webhook has its own sender and request slots, so a slow webhook does not delay the others.
"""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial
from hashlib import sha256
from math import inf
from typing import Protocol

from riverbus import limits
from riverbus.commands import Hook
from riverbus.core.model.counters import HOOK_REFUSED
from riverbus.core.model.status import WebhookFailures
from riverbus.core.ports.queries import HookProgress, HooksByNumber
from riverbus.core.pusher.debug_log import DebugLog
from riverbus.core.pusher.hook_backlog import Backlog, Channel, Rows
from riverbus.core.pusher.hook_request import EVENT_BYTES, Events, log_request, signed_request
from riverbus.core.pusher.hook_schedule import Request, Schedule
from riverbus.core.pusher.ports import HookAnswer, Poster
from riverbus.core.pusher.redaction import redacted_answer, redacted_url
from riverbus.core.sessions.registry import Registry
from riverbus.messages.pusher import App, Webhook

_STEP = limits.TABLE_ROWS_PER_STEP
STEP_S = 0.002  # between the steps of a long queue


class HookSource(Protocol):
    """What a sender needs of `Hooks`."""

    poster: Poster | None
    failing: dict[HookSender, None]

    def on_finished(self, shard: int, events: Sequence[tuple[int, Hook]], sender: HookSender) -> None: ...

    def forget_lost_shards(self) -> None: ...


class HookSender:
    def __init__(self, source: HookSource, registry: Registry, debug: DebugLog, app: App, webhook: Webhook) -> None:
        self.app = app
        self.webhook = webhook
        # The log stores this ID. It depends neither on the webhook's filters nor on its position in the app's list.
        self.webhook_id = int.from_bytes(sha256(b"%b %b" % (app.prefix, webhook.url.encode())).digest()[:8])
        self.backlogs: dict[int, Backlog] = {}  # by shard
        self._source = source
        self._backend = registry.backend
        self._counters = registry.counters
        self._debug = debug
        self._schedule = Schedule(webhook)
        self._wakes: set[float] = set()  # the times for which `_pump` is scheduled
        self._secret_index = 0  # during a rotation, a failure switches to the app's other secret
        self._accepted_secret_index = 0
        self._last_failure = HookAnswer()
        self._dropped = 0  # events, since the last HOOK_DROPS_SHOWN_S without a drop
        self._dropped_at = -inf
        self._dropped_channel = ""  # that of the last of these events

    def configure(self, app: App, webhook: Webhook) -> None:
        """Applies new settings to the next requests. Requests in flight continue, and their channels wait for them."""
        if webhook != self.webhook:
            self._schedule.webhook = webhook
            self._wake_at(self._backend.time())
        self.app, self.webhook = app, webhook

    def is_new(self, shard: int, number: int) -> bool:
        """Returns whether an event is newer than all that were added."""
        return shard not in self.backlogs or number > self.backlogs[shard].last_number

    def has(self, shard: int, number: int, channel: bytes) -> bool:
        """Returns whether an event is waiting or in a request."""
        return shard in self.backlogs and self.backlogs[shard].has(number, channel)

    def add(self, shard: int, events: list[tuple[int, float]], logged_outage_ms: int | None) -> None:
        """Queues new events, given as ascending numbers with the times when they were queued."""
        if shard not in self.backlogs:
            self.backlogs[shard] = Backlog(shard)
            if logged_outage_ms is not None:
                self._schedule.continue_outage(self._backend.time() - logged_outage_ms / 1000)
                self._source.failing[self] = None
        self.backlogs[shard].unread.add_numbers(events)
        self.backlogs[shard].last_number = events[-1][0]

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
        if not self.backlogs:  # another leader may end the outage
            self._schedule.failing_since = inf

    def count_dropped(self, channel: bytes) -> None:
        """Notes that an event of this channel was given up or evicted."""
        self._dropped_channel = channel.removeprefix(self.app.prefix).decode(errors="replace")
        self._dropped = self._recently_dropped() + 1
        self._dropped_at = self._backend.time()
        self._counters.last_dropped[HOOK_REFUSED] = redacted_url(self.webhook.url)

    def _recently_dropped(self) -> int:
        return self._dropped if self._backend.time() - self._dropped_at < limits.HOOK_DROPS_SHOWN_S else 0

    def oldest_at(self) -> float:
        """Returns when the oldest waiting event was queued, or infinity."""
        return min(map(Backlog.oldest_at, self.backlogs.values()), default=inf)

    def oldest_ms(self) -> int:
        """Returns the age of the oldest waiting event, or 0."""
        return round(1000 * max(0.0, self._backend.time() - self.oldest_at()))

    def waiting(self) -> int:
        return sum(map(Backlog.waiting, self.backlogs.values()))

    @property
    def has_outage(self) -> bool:
        return self._schedule.failing_since < inf

    def outage_ms(self, shard: int) -> int:
        """Returns for how long the receiver has failed and accepted nothing. It is 0 if no event of the shard waits."""
        backlog = self.backlogs.get(shard)
        if backlog is None or not (backlog.unread or backlog.channels):
            return 0
        return round(1000 * max(0.0, self._backend.time() - self._schedule.failing_since))

    def failures(self) -> WebhookFailures | None:
        has_events = any(backlog.channels for backlog in self.backlogs.values())
        is_failing, dropped, url = has_events and self._schedule.is_failing, self._recently_dropped(), self.webhook.url
        if not is_failing and not dropped:
            return None
        status, _, error = self._last_failure
        last_error = f"it responded with status {status}" if status else redacted_answer(error, self.app, url)
        return WebhookFailures(
            redacted_url(url), last_error, is_failing, dropped, self._dropped_channel, self.waiting(), self.oldest_ms()
        )

    # --- requests -----------------------------------------------------------------------------------------------------

    def _pump(self) -> None:
        """Posts the requests that are due. One call handles a bounded number of events."""
        self._source.forget_lost_shards()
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
        unread, fresh = [backlog for backlog in self.backlogs.values() if backlog.unread], self._schedule.fresh
        if not unread or len(fresh.heap) >= limits.HOOK_CHANNELS_AHEAD or tracked >= limits.HOOK_CHANNELS_MAX:
            return False
        backlog = min(unread, key=Backlog.oldest_unread_at)
        queued_at = {number: at for number, at, _ in backlog.unread.first(_STEP)}
        backlog.unread.discard(0, max(queued_at))
        fill_s = self._schedule.fill_s
        for number, (_, name, more) in self._backend.query(backlog.shard, HooksByNumber(list(queued_at))):
            at = queued_at[number]
            if name not in backlog.channels:
                backlog.channels[name] = Channel(backlog.shard, name, Rows(), at)
                fresh.push(at + fill_s, backlog.channels[name])
            backlog.channels[name].add((number, at, EVENT_BYTES + 2 * len(name) + len(more)))
        return len(unread) > 1 or bool(backlog.unread)

    def _post(self, request: Request) -> None:
        # An earlier leader's last report may have arrived by now, and removed events or marked them as finished.
        found, events = {}, {}
        for shard, numbers in request.numbers.items():
            found[shard] = self._backend.query(shard, HooksByNumber(sorted(numbers)))
            progress = self._backend.query(shard, HookProgress(numbers))
            events[shard] = [row for row in found[shard] if not progress.get(row[0], {}).get(self.webhook_id)]
        if not any(events.values()):
            self._schedule.release(request)
            self._advance(request.channels)
            self._report(found)
            return
        first = request.channels[0]
        # A rejected event precedes these requests, so that failure says nothing about the secret.
        follows_rejection = first.lookahead is not None or first.first_number < first.overtaken_by
        secret_index = self._accepted_secret_index + first.lookaheads if follows_rejection else self._secret_index
        secret = self.app.secrets[secret_index % len(self.app.secrets)]
        headers, body = signed_request(self.app, events, self._backend.wall_ms(), secret)
        tries = 0 if first.lookahead else first.tries
        done = partial(self._on_answer, request, found, events, tries, secret_index)
        assert self._source.poster is not None
        self._source.poster.post(self.webhook.url, headers, body, done)

    # --- answers ------------------------------------------------------------------------------------------------------

    def _on_answer(
        self, request: Request, found: Events, events: Events, tries: int, secret_index: int, answer: HookAnswer
    ) -> None:
        """`found` has all events of the request, and `events` those that were posted."""
        now = self._backend.time()
        self._secret_index = (secret_index + (not answer.is_taken)) % len(self.app.secrets)
        self._schedule.release(request)
        if answer.is_taken:
            what, self._accepted_secret_index = "taken", self._secret_index
            self._schedule.on_accepted(request)
            self._advance(request.channels)
        else:
            self._last_failure = answer
            if self.backlogs:
                self._schedule.on_failed(now)
                self._source.failing[self] = None
            what = "given_up" if self._on_failed(request, now) else "failed"
        if what != "failed":
            self._report(found)
        if self._debug.is_watched(self.app):
            took_s = now - request.posted_at
            log_request(self._debug, self.app, self.webhook.url, events, what, answer, took_s, tries + 1)
        self._pump()

    def _report(self, finished: Events) -> None:
        for shard, some in finished.items():
            self._source.on_finished(shard, some, self)

    def _on_failed(self, request: Request, now: float) -> bool:
        """Queues the channels of a failed request again. Returns whether the request's only event was given up."""
        is_given_up = False
        for channel in filter(self._is_current, request.channels):
            if channel.first_number > channel.sending_until:  # the request's events were evicted meanwhile
                self._advance([channel])
            elif not self._schedule.retry(channel, request, now):
                is_given_up = True
                self._counters.dropped[HOOK_REFUSED] += 1
                self.count_dropped(channel.name)
                self._advance([channel])
        return is_given_up

    def _is_current(self, channel: Channel) -> bool:
        """Returns False for a channel of a shard whose leadership has changed since the channel was read."""
        return channel.shard in self.backlogs and self.backlogs[channel.shard].channels.get(channel.name) is channel

    def _advance(self, channels: list[Channel]) -> None:
        """Removes the events of a finished request from their channels, and queues the channels that have more."""
        now, fill_s = self._backend.time(), self._schedule.fill_s
        for channel in filter(self._is_current, channels):
            channel.discard(channel.sending_from, channel.sending_until)
            channel.sending_from, channel.sending_until, channel.lookahead = 0, 0, None
            if channel.rows:
                self._schedule.fresh.push(max(now, channel.oldest_at + fill_s), channel)
            else:
                del self.backlogs[channel.shard].channels[channel.name]
